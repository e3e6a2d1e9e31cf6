//! The task that keeps pinned files from stopping writes. While they hold up disk space, it charges the
//! service's pins, which cancels them in time, and names them in every member's status.

use super::notices::Notices;
use balsa_engine::evidence::NoticeKind;
use balsa_engine::status::SpaceReport;
use balsa_service::Service;
use balsa_store::row_store::{PinEffect, RowStore};
use std::sync::Arc;
use std::time::Duration;

/// The interval between checks, which is also that of the disk's measurements.
const INTERVAL: Duration = Duration::from_secs(1);

/// Checks the pinned files until the node stops.
pub(super) async fn run(service: Arc<Service>, row_store: Arc<dyn RowStore>, notices: Notices) {
    let mut reported = None;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let holders = charge_holders(&service, &*row_store);
        if holders != reported {
            reported.clone_from(&holders);
            notices.set(NoticeKind::PinnedFiles, holders).await;
        }
    }
}

/// Charges the pins for one interval if they hold up disk space, and then returns their description.
fn charge_holders(service: &Service, row_store: &dyn RowStore) -> Option<String> {
    let status = service.status();
    let space = status.members.iter().find(|member| Some(member.id) == status.node)?.space?;
    if !holds_up_space(row_store.pin_effect(), &space, row_store.is_full(), service.limits().quota_bytes) {
        return None;
    }

    // The engine decides how long its snapshots may last.
    let mut holders = Vec::from_iter(service.pins().charge(INTERVAL));
    if service.metrics().snapshots_out.get() > 0 {
        holders.push("a snapshot for another member");
    }
    (!holders.is_empty()).then(|| holders.join(" and "))
}

/// Returns whether this node is short of space that it would get back without its pinned files.
fn holds_up_space(
    effect: PinEffect,
    space: &SpaceReport,
    is_store_full: bool,
    quota_bytes: Option<u64>,
) -> bool {
    // A discarded store has made room for a snapshot only once its files are gone.
    let is_disk_short = space.room_bytes == 0 || is_store_full || space.has_discarded_store;
    // Writers are throttled from this size on. It includes garbage, but no pinned files.
    let overruns_quota = quota_bytes.is_some_and(|quota| space.store_bytes > quota.saturating_add(quota / 3));

    match effect {
        PinEffect::Negligible => false,
        PinEffect::TakesSpace => is_disk_short,
        PinEffect::BlocksCompaction => is_disk_short || overruns_quota,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pins_are_charged_only_for_a_shortage_that_they_prolong() {
        use PinEffect::{BlocksCompaction, Negligible, TakesSpace};
        for (effect, room_bytes, store_bytes, expected) in [
            (Negligible, 0, 401, false),
            (TakesSpace, 0, 0, true),
            (TakesSpace, 1, 401, false),
            (BlocksCompaction, 0, 0, true),
            (BlocksCompaction, 1, 400, false),
            (BlocksCompaction, 1, 401, true),
        ] {
            let space = SpaceReport { room_bytes, store_bytes, ..SpaceReport::default() };
            assert_eq!(holds_up_space(effect, &space, false, Some(300)), expected, "{effect:?}, {space:?}");
        }
    }
}
