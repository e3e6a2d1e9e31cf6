//! The time and the cause of the feature level's last raise, which ends the way back to older releases.

use super::authorized_view::AuthorizedView;
use super::context::RequestContext;
use super::state::Service;
use crate::gossip::{Facts, LevelRaise, Moment};
use balsa_engine::status::Status;
use balsa_store::FIRST_LEVEL;
use balsa_store::command::Operation;
use balsa_wire::cluster::FeatureLevelOrigin;
use balsa_wire::verdict::Finding;

/// How long status has a note about a raise that no administrator has asked for.
const NOTE_MS: u64 = 14 * 86_400_000;
/// The time by which a new cluster has reached its initial level.
const INITIAL_RAISE_MS: u64 = 60_000;

/// The cause of a raise.
pub(super) enum Cause<'a> {
    Administrator,
    Write(&'a Operation),
}

impl Service {
    /// Records the level of a new cluster, which may reach it in several steps. Returns whether there is
    /// nothing left to wait for.
    pub(crate) fn observe_initial_level(&self, status: &Status) -> bool {
        let recorded = self.gossip.state().known.level.as_ref().map_or(FIRST_LEVEL, |raise| raise.level);
        if status.feature_level > recorded {
            let origin = origin_at(Moment::now(status), "the cluster was created at it".to_owned(), false);
            let raise = LevelRaise {
                level: status.feature_level,
                cluster_ms: status.cluster_time_ms,
                caller: None,
                origin,
            };
            self.gossip.observe(Facts { level: Some(raise), ..Facts::default() });
        }
        status.cluster_time_ms > INITIAL_RAISE_MS
    }
}

impl RequestContext {
    /// Returns the present moment if a request that needs `level` is about to raise the cluster to it.
    pub(super) fn foresee_raise(&self, level: u32) -> Option<Moment> {
        let status = self.status();
        (status.caught_up && status.feature_level < level).then(|| Moment::now(&status))
    }

    /// Records that this request, which began `at` that moment, has raised the cluster to `level`.
    pub(super) fn observe_raise(&self, level: u32, at: Moment, cause: Cause<'_>) {
        let caller = self.caller.audit_name();
        let origin = match cause {
            Cause::Administrator => origin_at(at, "an administrator raised it".to_owned(), false),
            Cause::Write(operation) => {
                let write = describe(operation);
                tracing::warn!(
                    level,
                    write,
                    caller,
                    "a write has raised the feature level; releases that do not support it can no longer run this cluster"
                );
                origin_at(at, format!("{write} needed it"), true)
            }
        };
        let raise = LevelRaise { level, cluster_ms: at.cluster_ms, caller: Some(caller), origin };
        self.service.gossip.observe(Facts { level: Some(raise), ..Facts::default() });
    }

    /// Returns the origin of the current level, if it is known. Only an administrator learns the caller.
    pub(super) fn level_origin(
        &self,
        latest: &AuthorizedView<'_>,
        status: &Status,
    ) -> Option<FeatureLevelOrigin> {
        let raise = self.service.gossip.state().known.level.clone();
        let LevelRaise { caller, mut origin, .. } =
            raise.filter(|raise| raise.level == status.feature_level)?;
        origin.caller = caller.filter(|_| latest.caller().rights().is_admin());
        Some(origin)
    }
}

/// Returns the note about a recent raise by a write.
pub(super) fn level_note(level: u32, origin: &FeatureLevelOrigin) -> Option<Finding> {
    let is_recent = crate::recent::now_ms().saturating_sub(origin.since_ms) < NOTE_MS;
    (origin.by_write && is_recent)
        .then(|| Finding::note("BalsaFeatureLevelRaised", origin.describe(level), Vec::new()))
}

fn origin_at(moment: Moment, cause: String, by_write: bool) -> FeatureLevelOrigin {
    let mut origin = FeatureLevelOrigin::default();
    origin.since_ms = moment.unix_ms;
    origin.cause = cause;
    origin.by_write = by_write;
    origin
}

fn describe(operation: &Operation) -> &'static str {
    match operation {
        Operation::Increment(increment) if increment.ttl_ms != 0 => "an increment with a TTL",
        Operation::Increment(_) => "an increment",
        Operation::PutPrefixRule(_) | Operation::CompactKept(_) => "a prefix rule",
        Operation::Bulk(_) => "a bulk write",
        Operation::PutUser(_) => "a change of a user",
        Operation::PutRole(_) => "a change of a role",
        Operation::AddToken(_) | Operation::RevokeTokens(_) => "a change of a token",
        Operation::EtcdTxn(_) => "a write of the etcd API",
        Operation::Txn(_) => "a transaction",
        Operation::GrantLease(_) | Operation::KeepLease(_) | Operation::RevokeLease(_) => "a lease",
        Operation::AcquireLock(_) | Operation::ReleaseLock(_) => "a lock",
        _ => "a write",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::state::tests::service_without_engine;

    #[tokio::test]
    async fn a_new_cluster_records_the_last_step_towards_its_initial_level() {
        let service = service_without_engine();
        let at =
            |cluster_time_ms, feature_level| Status { cluster_time_ms, feature_level, ..Status::default() };

        assert!(!service.observe_initial_level(&at(1_000, 3)));
        assert!(!service.observe_initial_level(&at(2_000, 7)));
        assert!(service.observe_initial_level(&at(INITIAL_RAISE_MS + 1, 7)));

        let raise = service.gossip.state().known.level.clone().unwrap();
        assert_eq!((raise.level, raise.cluster_ms), (7, 2_000));
    }
}
