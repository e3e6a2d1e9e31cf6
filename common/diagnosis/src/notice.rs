//! Notices: a member's reports about its data and its identity. Status and the node's log word them alike.

use crate::rules::FindingCode;
use balsa_wire::verdict::{Finding, Tone};

/// The words for a member that runs, but waits to recover its data.
const LOST_DATA: &str = "has lost data that it had acknowledged";

/// A member's report.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Notice {
    /// The slot of the reporting member.
    pub slot: u32,
    /// The problem.
    pub kind: NoticeKind,
    /// The path, the members or the error that the kind refers to.
    pub detail: String,
}

/// The problems that a member can report.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NoticeKind {
    /// The member has lost data, and waits for the members in the detail.
    LostData,
    /// The member has recently recovered lost data.
    Healed,
    /// The member's committed data differs from that of the members in the detail.
    Contradiction,
    /// The member has diverged from the majority.
    Diverged,
    /// The member keeps its diverged data at the path in the detail.
    SetAside,
    /// A former member keeps its diverged data at the path in the detail.
    FormerMemberDiverged {
        /// The former member's address.
        peer_address: String,
    },
    /// Two processes have the identity in the detail.
    DuplicateId,
    /// The member's settings name another cluster.
    OtherCluster,
    /// The member has not finished joining.
    UnfinishedJoin,
    /// The scrub has found damaged files.
    DamagedFiles,
    /// The kind is that of a newer release.
    Unknown,
}

impl Notice {
    /// Returns the severity of the notice.
    pub fn tone(&self) -> Tone {
        match self.kind {
            NoticeKind::Healed => Tone::Good,
            NoticeKind::Contradiction => Tone::Bad,
            _ => Tone::Warning,
        }
    }

    /// Describes the problem, and what happens next.
    pub fn sentence(&self) -> String {
        let detail = &self.detail;
        let explanation = match &self.kind {
            NoticeKind::LostData => format!("It is running, and recovers the data if another member has it. It is waiting for {detail}. If a voter is gone for good \
                 and there is a leader, remove that voter with `balsa members remove`."),
            NoticeKind::Healed => {
                "If nobody has restored its disk, check whether the disk honours fsync.".to_owned()
            }
            NoticeKind::Contradiction => format!(
                "Its committed data differs from that of {detail}. Start every voter, so that a majority can decide, and delete \
                 nothing: each side may have writes that the other lacks."
            ),
            NoticeKind::Diverged => {
                "It sets its data aside and rejoins, once it has free space and any earlier diverged data is deleted.".to_owned()
            }
            NoticeKind::SetAside => format!("{detail} may hold acknowledged writes that the cluster lacks."),
            NoticeKind::FormerMemberDiverged { peer_address } => {
                format!("On the node at {peer_address}, {detail} may hold acknowledged writes that the cluster lacks.")
            }
            NoticeKind::DuplicateId => format!(
                "Both connect as {detail}. One data directory is a copy of the other: stop the copy, and do not start it again."
            ),
            NoticeKind::OtherCluster => format!(
                "The two clusters do not share their writes: {detail}. If the setting is outdated, correct it."
            ),
            NoticeKind::UnfinishedJoin => format!("It keeps trying, but {detail}."),
            NoticeKind::DamagedFiles => format!(
                "Do not restart it before it has repaired them, which needs free disk space and a leader. The scrub found: {detail}."
            ),
            NoticeKind::Unknown => "See its log.".to_owned(),
        };
        format!("{} {explanation}", self.headline())
    }

    /// Describes the problem in one sentence.
    pub(crate) fn headline(&self) -> String {
        let problem = match self.kind {
            NoticeKind::LostData => LOST_DATA,
            NoticeKind::Healed => {
                "lost data within the last hour, and has recovered it from the other members"
            }
            NoticeKind::Contradiction => "has found that the members have diverged",
            NoticeKind::Diverged => "has diverged from the majority, and serves no requests",
            NoticeKind::SetAside => "had diverged from the majority, and has set its old data aside",
            NoticeKind::FormerMemberDiverged { .. } => {
                "has heard from a former member that had diverged from the cluster"
            }
            NoticeKind::DuplicateId => "sees two processes with the identity of one member",
            NoticeKind::OtherCluster => "is configured for another cluster",
            NoticeKind::UnfinishedJoin => "has not finished joining the cluster",
            NoticeKind::DamagedFiles => "has damaged files, and could not start again",
            NoticeKind::Unknown => "has a problem that this version does not know",
        };
        format!("Slot {} {problem}.", self.slot)
    }

    /// Returns whether the notice explains why its member takes no part in the cluster although it is running.
    pub(crate) fn explains_silence(&self) -> bool {
        matches!(self.kind, NoticeKind::LostData | NoticeKind::Diverged)
    }
}

/// Returns whether a finding says that the member in `slot` waits to heal. Its health is `unreachable` meanwhile.
pub fn is_healing(finding: &Finding, slot: u32) -> bool {
    finding.code == FindingCode::IntegrityProblem
        && finding.slots == [slot]
        && finding.sentence.contains(LOST_DATA)
}
