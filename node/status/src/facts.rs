//! The facts that the engine's status contributes to a diagnosis.

use crate::{describe, diagnostics};
use balsa_diagnosis::notice::{Notice, NoticeKind};
use balsa_diagnosis::{Compaction, Disk, Shortfall, StatusFacts, StoreSpace};
use balsa_engine::evidence::{self, DivergedData};
use balsa_engine::status::{MemberStatus, Status};
use balsa_store::OLDEST_LEVEL;
use balsa_wire::cluster::StoreState;
use balsa_wire::verdict::Tone;

/// Collects the facts about the members, their notices and their space.
pub fn facts(status: &Status, store: StoreState) -> StatusFacts {
    let mut cluster = describe(status, store);
    cluster.diagnostics = diagnostics(status);

    let pinned =
        status.notices.iter().filter(|(_, notice)| notice.kind() == evidence::NoticeKind::PinnedFiles);
    StatusFacts {
        oldest_level: OLDEST_LEVEL,
        notices: status.notices.iter().filter_map(|(slot, notice)| convert_notice(*slot, notice)).collect(),
        pinned_files: pinned.map(|(slot, notice)| (*slot, notice.detail.clone())).collect(),
        store: store_space(status),
        disks: status.members.iter().filter_map(disk).collect(),
        ..StatusFacts::of(cluster)
    }
}

/// Names the members that this node ignores, and says what to do. Returns `None` if there are none.
pub fn describe_outdated(status: &Status) -> Option<String> {
    balsa_diagnosis::describe_outdated(&facts(status, StoreState::default()))
}

/// Returns the number of unresolved problems that this node has found itself.
pub fn count_own_problems(status: &Status) -> usize {
    let own = status.notices.iter().filter(|(slot, _)| *slot == status.slot);
    own.filter_map(|(slot, notice)| problem(*slot, notice)).count()
}

/// Converts a notice if it reports an unresolved problem.
pub(crate) fn problem(slot: u32, notice: &evidence::Notice) -> Option<Notice> {
    convert_notice(slot, notice).filter(|notice| notice.tone() > Tone::Good)
}

/// Returns the share of the tightest limit that the keys take, in percent. The limits are the quota, and the disks
/// of the members that can still hold the keys.
pub fn used_percent(status: &Status) -> u64 {
    let Some(space) = &status.space else { return 0 };
    let key_bytes = space.history.key_bytes;

    let disks = status.members.iter().filter_map(|member| Some(member.space?.recent_capacity_bytes));
    let limit_bytes = disks.filter(|bytes| *bytes > key_bytes).fold(space.capacity_bytes, u64::min);
    key_bytes.saturating_mul(100) / limit_bytes.max(1)
}

fn store_space(status: &Status) -> Option<StoreSpace> {
    let history = &status.space.as_ref()?.history;
    let history_bytes = history.reclaimable_bytes(u64::MAX);
    let half = history.revision_that_frees(history_bytes / 2, u64::MAX);
    Some(StoreSpace {
        key_bytes: history.key_bytes,
        used_percent: used_percent(status),
        history_bytes,
        data_bytes: history.data_bytes(),
        compaction: half
            .map(|revision| Compaction { revision, freed_bytes: history.reclaimable_bytes(revision) }),
    })
}

fn disk(member: &MemberStatus) -> Option<Disk> {
    let space = member.space?;
    let has_store = space.store_bytes > 0 && !space.has_discarded_store;
    let shortfall = space.shortfall.filter(|_| member.impairment.is_some()).map(|shortfall| Shortfall {
        missing_bytes: shortfall.missing_bytes,
        fits_without_store: has_store && !shortfall.is_too_small,
    });
    Some(Disk { slot: member.slot, capacity_bytes: space.capacity_bytes, shortfall })
}

/// Converts a notice from its form in peer messages. Pinned files are a fact of their own.
fn convert_notice(slot: u32, notice: &evidence::Notice) -> Option<Notice> {
    let mut detail = &notice.detail[..];
    let kind = match notice.kind() {
        evidence::NoticeKind::PinnedFiles => return None,
        evidence::NoticeKind::FormerMemberDiverged => {
            let data = DivergedData::parse(detail);
            detail = data.path;
            NoticeKind::FormerMemberDiverged { peer_address: data.peer_address.to_owned() }
        }
        evidence::NoticeKind::LostData => NoticeKind::LostData,
        evidence::NoticeKind::Healed => NoticeKind::Healed,
        evidence::NoticeKind::Contradiction => NoticeKind::Contradiction,
        evidence::NoticeKind::Diverged => NoticeKind::Diverged,
        evidence::NoticeKind::SetAside => NoticeKind::SetAside,
        evidence::NoticeKind::DuplicateId => NoticeKind::DuplicateId,
        evidence::NoticeKind::OtherCluster => NoticeKind::OtherCluster,
        evidence::NoticeKind::UnfinishedJoin => NoticeKind::UnfinishedJoin,
        evidence::NoticeKind::DamagedFiles => NoticeKind::DamagedFiles,
        evidence::NoticeKind::Unknown => NoticeKind::Unknown,
    };
    Some(Notice { slot, kind, detail: detail.to_owned() })
}
