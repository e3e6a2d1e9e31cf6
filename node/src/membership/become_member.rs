//! The startup decision: resume as an existing member, bootstrap a new cluster with the initial peers, or
//! join a running cluster.

use super::WaitReason;
use super::blank::BlankNode;
use super::bootstrap_driver::{BootstrapOutcome, run_bootstrap};
use super::control::{Callers, ControlCall, reject_bootstrap};
use super::join::join;
use super::member::{Member, MemberError, MembershipSettings, member_of};
use crate::data_dir::identity::{self, Identity, random_id};
use crate::data_dir::repair_work;
use crate::data_dir::set_aside::set_aside;
use balsa_engine::stages::boot::{self, BootError};
use balsa_log::{DiskDir, Log};
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// Interval at which a joining node refreshes its list of the StatefulSet's Pods.
const PEERS_INTERVAL: Duration = Duration::from_secs(60);

/// Makes this node a cluster member, waiting without a timeout. Meanwhile, serves the control requests in
/// `calls`.
pub async fn become_member(
    dir: &DiskDir,
    settings: &MembershipSettings,
    calls: &mut mpsc::Receiver<ControlCall>,
    callers: &Callers,
    waiting: &WaitReason,
) -> Result<Member, MemberError> {
    let under_repair = |command| match settings.kubernetes {
        None => MemberError::UnderRepair(command),
        Some(_) => MemberError::UnderRepairOnKubernetes(command),
    };
    if let Some(command) = repair_work::unfinished_command(dir)? {
        return Err(under_repair(command));
    }

    let has_log = Log::exists(&boot::log_folder(dir)).map_err(BootError::from)?;
    let identity = identity::load(dir)?;
    if identity.is_none() && !has_log && repair_work::has_temporary_files(dir)? {
        // A restore is still reading its input, or was killed while it did. Bootstrapping would serve an
        // empty cluster in place of the restored data.
        return Err(under_repair("restore"));
    }

    // Remove what finished or abandoned restores have left behind.
    if has_log {
        repair_work::end_expected_restore(dir)?;
    }
    repair_work::sweep(dir)?;
    repair_work::end_initial_restore(dir)?;

    // A node with an identity and a log resumes. Any other continues below, without a log.
    let identity = match identity {
        Some(known) if known.removed => Some(set_aside(dir, &known, random_id())?),
        None if has_log => return Err(MemberError::IdentityMissing),
        Some(known) if has_log => {
            let member = member_of(&known, settings)?;
            if !known.begun {
                // The node crashed after creating its log, but before recording the log's creation in its
                // identity file.
                identity::save(dir, &Identity { begun: true, ..known })?;
            }
            return Ok(member);
        }
        Some(known) if known.begun => return Err(MemberError::LogMissing),
        known => known,
    };

    // Without a bootstrap wait, the node ignores the peers that try to connect to it.
    let callers = match settings.bootstrap_wait {
        Duration::ZERO => watch::channel(None).1,
        _ => callers.clone(),
    };
    let more_peers = identity.as_ref().map(|own| own.members.clone()).unwrap_or_default();
    BlankNode { dir, settings, callers, waiting, identity, more_peers }.become_member(calls).await
}

impl BlankNode<'_> {
    async fn become_member(mut self, calls: &mut mpsc::Receiver<ControlCall>) -> Result<Member, MemberError> {
        if let Some(url) = self.settings.join.clone() {
            self.forget_proposal()?;
            return join(self, url).await;
        }

        // An identity that comes from no bootstrap proposal can only join.
        if self.identity.as_ref().is_some_and(|identity| identity.initial_members.is_empty()) {
            if self.settings.initial_peers.is_empty() && self.more_peers.is_empty() {
                return Err(MemberError::Settings(
                    "this data directory has not finished joining a cluster with --join: give --join again"
                        .to_string(),
                ));
            }
            let reason = "a peer that is a member of the cluster to join. This data directory was set aside, or \
                        has joined before, so it does not bootstrap a new one. If no configured peer is a \
                        member, pass a member's URL with --join";
            return self.join_by_peers(reason.to_string(), calls).await;
        }

        // After a failed restore, a bootstrap would serve an empty cluster in place of the restored data.
        if repair_work::is_restore_expected(self.dir)? {
            let failed = MemberError::RestoreExpected(self.dir.path.join(repair_work::EXPECTED));
            if self.settings.initial_peers.len() <= 1 && self.settings.kubernetes.is_none() {
                return Err(failed);
            }
            return self.join_by_peers(format!("a peer that is a member, because {failed}"), calls).await;
        }

        let Some(slot) = self.settings.slot else {
            return Err(MemberError::Settings(
                "setting slot is missing: it is needed to bootstrap a cluster".to_string(),
            ));
        };
        if !self.settings.initial_peers.contains_key(&slot) {
            let reason =
                format!("a peer that is a member: slot {slot} is not an initial member, so it joins");
            return self.join_by_peers(reason, calls).await;
        }

        let outcome = run_bootstrap(&mut self, slot, calls).await?;
        repair_work::end_initial_restore(self.dir)?;
        match outcome {
            BootstrapOutcome::Started(member) => Ok(member),
            BootstrapOutcome::ClusterExists(running) => {
                tracing::warn!(cluster = %running.cluster, "a cluster already exists; joining it as a new member");
                self.forget_proposal()?;
                join(self, running.client_address).await
            }
            BootstrapOutcome::AlreadyBootstrapped(reason) => self.join_by_peers(reason, calls).await,
        }
    }

    /// Waits without a timeout until some peer is a cluster member, and joins its cluster. Never bootstraps a
    /// cluster.
    async fn join_by_peers(
        mut self,
        reason: String,
        calls: &mut mpsc::Receiver<ControlCall>,
    ) -> Result<Member, MemberError> {
        self.waiting.wait_for(reason);
        let running = loop {
            if let (Some(api), Some(slot)) = (&self.settings.kubernetes, self.settings.slot)
                && let Some(peers) = api.peers(&self.settings.peer_address, slot).await
            {
                self.more_peers = peers;
            }
            tokio::select! {
                running = self.find_running_cluster() => break running,
                () = reject_bootstrap(calls) => return Err(MemberError::Stopped),
                // Refresh the peer list: the StatefulSet may have grown, or the API server may be reachable
                // again.
                () = tokio::time::sleep(PEERS_INTERVAL) => {}
            }
        };

        self.forget_proposal()?;
        join(self, running.client_address).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{self, Config};
    use crate::data_dir::identity::InitialMember;
    use crate::membership::bootstrap::{self, ControlRequest, ControlResponse, InitialState};
    use crate::membership::control::encode;
    use balsa_engine::status::ClusterId;
    use balsa_log::{LogConfig, LogIdentity, SimDisk};
    use balsa_raft::NodeId;
    use std::collections::BTreeMap;
    use tokio::sync::oneshot;

    fn blank() -> DiskDir {
        DiskDir { disk: SimDisk::new().shared(), path: "data".into() }
    }

    /// Starts the node in member slot 1 of a cluster with two initial members.
    async fn become_slot_1(
        folder: &DiskDir,
        mut calls: mpsc::Receiver<ControlCall>,
    ) -> Result<Member, MemberError> {
        let initial_peers = "0=a:3300,1=b:3300".parse().ok();
        let settings = config::Settings { slot: Some(1), initial_peers, ..config::Settings::default() };
        let settings = Config::from_settings(settings).membership();
        become_member(folder, &settings, &mut calls, &watch::channel(None).1, &WaitReason::default()).await
    }

    /// If a node could forget in a crash that it agreed to a bootstrap proposal, it could help to bootstrap a
    /// second cluster.
    #[tokio::test]
    async fn an_initial_member_stores_the_proposal_before_it_agrees() {
        let folder = blank();
        let initial_members = (0..2).map(|slot| InitialMember {
            slot,
            node: 10 + u64::from(slot),
            peer_address: String::new(),
        });
        let question = ControlRequest::Propose {
            restore: None,
            cluster: 7,
            initial_members: initial_members.collect(),
            slot: 1,
        };
        let (calls, received) = mpsc::channel(1);
        let (reply_to, reply) = oneshot::channel();
        calls.send((encode(&question), reply_to)).await.unwrap();
        let reply = tokio::select! {
            ended = become_slot_1(&folder, received) => panic!("{ended:?}"),
            reply = reply => reply.unwrap(),
        };
        assert!(
            matches!(serde_json::from_slice(&reply).unwrap(), ControlResponse::Agreed { .. }),
            "{reply:?}"
        );
        let own = identity::load(&folder).unwrap().expect("an identity");
        assert_eq!((own.cluster, own.node), (Some(ClusterId(7)), NodeId(11)));
    }

    /// The node that proposed the bootstrap may lose its disk before it has replicated its log. The other
    /// initial members must still be able to elect a leader.
    #[tokio::test]
    async fn an_initial_member_starts_its_log_with_the_initial_membership() {
        let folder = blank();
        let initial_members: Vec<InitialMember> = (0..2)
            .map(|slot| InitialMember { slot, node: 10 + u64::from(slot), peer_address: String::new() })
            .collect();
        let clients: BTreeMap<u32, String> = [(0, "a:3000".into()), (1, "b:3000".into())].into();
        let questions = [
            ControlRequest::Propose {
                restore: None,
                cluster: 7,
                initial_members: initial_members.clone(),
                slot: 1,
            },
            ControlRequest::Begin { cluster: 7, clients: clients.clone(), closed: false },
        ];
        let (calls, received) = mpsc::channel(2);
        for question in &questions {
            calls.send((encode(question), oneshot::channel().0)).await.unwrap();
        }
        become_slot_1(&folder, received).await.unwrap();
        let names = LogIdentity { cluster: 7, node: 11 };
        let (_, recovered) = Log::open(boot::log_folder(&folder), LogConfig::default(), names).unwrap();
        let first = InitialState {
            membership: bootstrap::first_membership(&initial_members, &clients),
            closed: false,
        };
        assert_eq!(recovered.entries, bootstrap::first_entries(&first, false));
    }

    /// If a joining node kept the cluster ID from its own bootstrap proposal, joining would fail with an
    /// error about the node's removal from a cluster that never existed.
    #[tokio::test]
    async fn a_joining_node_discards_its_own_proposal() {
        let folder = blank();
        let peers = [(0, "a:3300".to_string()), (1, "b:3300".to_string())].into();
        identity::save(&folder, &bootstrap::propose(0, &peers, random_id)).unwrap();
        let settings = config::Settings {
            slot: Some(0),
            join: Some("http://127.0.0.1:1".into()),
            ..config::Settings::default()
        };
        let settings = Config::from_settings(settings).membership();
        let (_asking, mut calls) = mpsc::channel(1);
        let (waiting, callers) = (WaitReason::default(), watch::channel(None).1);
        let mut waits = waiting.subscribe();
        tokio::select! {
            ended = become_member(&folder, &settings, &mut calls, &callers, &waiting) => panic!("{ended:?}"),
            said = waits.wait_for(Option::is_some) => drop(said.unwrap()),
        }
        let own = identity::load(&folder).unwrap().unwrap();
        assert_eq!((own.cluster, own.initial_members), (None, Vec::new()));
    }

    /// A member that lost its log may already have voted. If it rejoined under its old node ID, it could vote
    /// a second time in the same term.
    #[tokio::test]
    async fn a_member_that_lost_its_log_does_not_join_again_under_the_same_identity() {
        let folder = blank();
        let own = Identity::without_bootstrap(Some(ClusterId(7)), NodeId(11), Some(1));
        identity::save(&folder, &own).unwrap();
        let (_, nobody_asks) = mpsc::channel(1);
        let ended = become_slot_1(&folder, nobody_asks).await;
        assert!(matches!(ended, Err(MemberError::LogMissing)), "{ended:?}");
    }
}
