//! How a disk becomes a member: it is one already, it founds a cluster with its peers, or it joins a running cluster.

use super::Waiting;
use super::ask_peers::{Callers, ControlCall, refuse_founding};
use super::blank::Blank;
use super::found_with_peers::{Founding, found};
use super::join::join;
use super::member::{Member, MemberError, MembershipSettings, member_of};
use crate::data_dir::identity::{self, Identity, mint_id};
use crate::data_dir::repair_work;
use crate::data_dir::set_aside::set_aside;
use balsa_engine::boot::{self, BootError};
use balsa_log::{Folder, Log};
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// How often the list of possible peers is refreshed.
const PEERS_INTERVAL: Duration = Duration::from_secs(60);

/// Becomes a member, however long that takes. Meanwhile it answers the questions of other founders, which arrive in `calls`.
pub async fn become_member(
    folder: &Folder,
    settings: &MembershipSettings,
    calls: &mut mpsc::Receiver<ControlCall>,
    callers: &Callers,
    waiting: &Waiting,
) -> Result<Member, MemberError> {
    if let Some(command) = repair_work::under_way(folder)? {
        return Err(match settings.kubernetes {
            None => MemberError::UnderRepair(command),
            Some(_) => MemberError::UnderRepairOnKubernetes(command),
        });
    }
    repair_work::sweep(folder)?;
    let has_log = Log::exists(&boot::log_folder(folder)).map_err(BootError::from)?;
    let identity = match identity::load(folder)? {
        Some(known) if known.removed => Some(set_aside(folder, &known, mint_id())?),
        None if has_log => return Err(MemberError::IdentityMissing),
        Some(known) if has_log => {
            let member = member_of(&known, settings)?;
            if !known.begun {
                identity::save(folder, &Identity { begun: true, ..known })?; // a crash came before this was recorded
            }
            return Ok(member);
        }
        Some(known) if known.begun => return Err(MemberError::LogMissing),
        known => known,
    };
    let callers = match settings.founding_wait {
        Duration::ZERO => watch::channel(None).1,
        _ => callers.clone(),
    };
    let more_peers = identity.as_ref().map(|own| own.members.clone()).unwrap_or_default();
    Blank { folder, settings, callers, waiting, identity, more_peers }.become_member(calls).await
}

impl Blank<'_> {
    async fn become_member(mut self, calls: &mut mpsc::Receiver<ControlCall>) -> Result<Member, MemberError> {
        if let Some(url) = self.settings.join.clone() {
            self.forget_proposal()?;
            return join(self, url).await;
        }
        if self.identity.as_ref().is_some_and(|identity| identity.founders.is_empty()) {
            if self.settings.initial_peers.is_empty() {
                return Err(MemberError::Settings(
                    "this data directory has not finished joining a cluster with --join: give --join again"
                        .to_string(),
                ));
            }
            let what = "a peer that is a member of the cluster to join. This data directory was set aside, or has joined \
                        before, so it does not found one. If no address here leads to a member, give the URL of one with --join";
            return self.join_by_peers(what.to_string(), calls).await;
        }
        let Some(slot) = self.settings.slot else {
            return Err(MemberError::Settings(
                "setting slot is missing: it is needed to found a cluster".to_string(),
            ));
        };
        if !self.settings.initial_peers.contains_key(&slot) {
            let what = format!("a peer that is a member: slot {slot} is not a founder, so it joins");
            return self.join_by_peers(what, calls).await;
        }
        match found(&mut self, slot, calls).await? {
            Founding::Begun(member) => Ok(member),
            Founding::Beside(living) => {
                tracing::warn!(cluster = %living.cluster, "a cluster exists already: this blank disk joins it");
                self.forget_proposal()?;
                join(self, living.client_address).await
            }
            Founding::Before(what) => self.join_by_peers(what, calls).await,
        }
    }

    /// Joins whatever cluster a peer is a member of, and never founds one. Waits for such a peer as long as it takes.
    async fn join_by_peers(
        mut self,
        what: String,
        calls: &mut mpsc::Receiver<ControlCall>,
    ) -> Result<Member, MemberError> {
        self.waiting.wait_for(what);
        let living = loop {
            if let (Some(api), Some(slot)) = (&self.settings.kubernetes, self.settings.slot)
                && let Some(peers) = api.peers(&self.settings.peer_address, slot).await
            {
                self.more_peers = peers;
            }
            tokio::select! {
                living = self.find_living() => break living,
                () = refuse_founding(calls) => return Err(MemberError::Stopped),
                // By now the StatefulSet may have more Pods, or its API server may answer.
                () = tokio::time::sleep(PEERS_INTERVAL) => {}
            }
        };
        self.forget_proposal()?;
        join(self, living.client_address).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{self, Config};
    use crate::data_dir::identity::Founder;
    use crate::membership::ask_peers::encode;
    use crate::membership::founding::{self, First, Question, Reply};
    use balsa_engine::status::ClusterId;
    use balsa_log::{LogConfig, LogIdentity, SimDisk};
    use balsa_raft::NodeId;
    use std::collections::BTreeMap;
    use tokio::sync::oneshot;

    fn blank() -> Folder {
        Folder { disk: SimDisk::new().shared(), path: "data".into() }
    }

    /// Slot 1 of two founders.
    async fn become_slot_1(
        folder: &Folder,
        mut calls: mpsc::Receiver<ControlCall>,
    ) -> Result<Member, MemberError> {
        let initial_peers = "0=a:3300,1=b:3300".parse().ok();
        let settings = config::Settings { slot: Some(1), initial_peers, ..config::Settings::default() };
        let settings = Config::from_settings(settings).membership();
        become_member(folder, &settings, &mut calls, &watch::channel(None).1, &Waiting::default()).await
    }

    /// Hazard 20.
    #[tokio::test]
    async fn a_founder_agrees_once_that_is_on_its_disk() {
        let folder = blank();
        let founders =
            (0..2).map(|slot| Founder { slot, node: 10 + u64::from(slot), peer_address: String::new() });
        let question = Question::Propose { cluster: 7, founders: founders.collect(), slot: 1 };
        let (calls, received) = mpsc::channel(1);
        let (reply_to, reply) = oneshot::channel();
        calls.send((encode(&question), reply_to)).await.unwrap();
        let reply = tokio::select! {
            ended = become_slot_1(&folder, received) => panic!("{ended:?}"),
            reply = reply => reply.unwrap(),
        };
        assert!(matches!(serde_json::from_slice(&reply).unwrap(), Reply::Agreed { .. }), "{reply:?}");
        let own = identity::load(&folder).unwrap().expect("an identity");
        assert_eq!((own.cluster, own.node), (Some(ClusterId(7)), NodeId(11)));
    }

    /// The proposer's disk may be lost before its log exists anywhere else: the others must be able to elect a leader.
    #[tokio::test]
    async fn a_founder_begins_with_the_first_membership() {
        let folder = blank();
        let founders: Vec<Founder> = (0..2)
            .map(|slot| Founder { slot, node: 10 + u64::from(slot), peer_address: String::new() })
            .collect();
        let clients: BTreeMap<u32, String> = [(0, "a:3000".into()), (1, "b:3000".into())].into();
        let questions = [
            Question::Propose { cluster: 7, founders: founders.clone(), slot: 1 },
            Question::Begin { cluster: 7, clients: clients.clone(), closed: false },
        ];
        let (calls, received) = mpsc::channel(2);
        for question in &questions {
            calls.send((encode(question), oneshot::channel().0)).await.unwrap();
        }
        become_slot_1(&folder, received).await.unwrap();
        let names = LogIdentity { cluster: 7, node: 11 };
        let (_, recovered) = Log::open(boot::log_folder(&folder), LogConfig::default(), names).unwrap();
        let first = First { membership: founding::first_membership(&founders, &clients), closed: false };
        assert_eq!(recovered.entries, founding::first_entries(&first, false));
    }

    /// Otherwise it would be told that it was removed from a cluster that never existed.
    #[tokio::test]
    async fn a_disk_that_is_to_join_forgets_what_it_proposed() {
        let folder = blank();
        let peers = [(0, "a:3300".to_string()), (1, "b:3300".to_string())].into();
        identity::save(&folder, &founding::propose(0, &peers, mint_id)).unwrap();
        let settings = config::Settings {
            slot: Some(0),
            join: Some("http://127.0.0.1:1".into()),
            ..config::Settings::default()
        };
        let settings = Config::from_settings(settings).membership();
        let (_asking, mut calls) = mpsc::channel(1);
        let (waiting, callers) = (Waiting::default(), watch::channel(None).1);
        let mut waits = waiting.subscribe();
        tokio::select! {
            ended = become_member(&folder, &settings, &mut calls, &callers, &waiting) => panic!("{ended:?}"),
            said = waits.wait_for(Option::is_some) => drop(said.unwrap()),
        }
        let own = identity::load(&folder).unwrap().unwrap();
        assert_eq!((own.cluster, own.founders), (None, Vec::new()));
    }

    /// Hazard 19: it may have voted, and would be mistaken for the member that did.
    #[tokio::test]
    async fn a_member_that_lost_its_log_does_not_join_again_under_the_same_identity() {
        let folder = blank();
        let own = Identity::without_founding(Some(ClusterId(7)), NodeId(11), Some(1));
        identity::save(&folder, &own).unwrap();
        let (_, nobody_asks) = mpsc::channel(1);
        let ended = become_slot_1(&folder, nobody_asks).await;
        assert!(matches!(ended, Err(MemberError::LogMissing)), "{ended:?}");
    }
}
