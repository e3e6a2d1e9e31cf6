//! The network and disk I/O of cluster bootstrap. The protocol's rules are in [`bootstrap`].

use super::blank::BlankNode;
use super::bootstrap::{
    self, ControlAction, ControlRequest, ControlResponse, ExistingClusterAction, InitialState, LocalState,
};
use super::bootstrap_mark::BootstrapMark;
use super::control::{
    CONTROL_TIMEOUT, ControlCall, RunningCluster, encode, hello, parse_request, send_request,
};
use super::initial_restore;
use super::member::{Member, MemberError, MembershipSettings, RestoredState, member_of};
use crate::data_dir::identity::{Identity, random_id};
use balsa_engine::status::ClusterId;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::mpsc;

/// Delay before retrying a control request to an unreachable initial member.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Delay before retrying a rejected control request. It is longer than for an unreachable peer, because an
/// operator may have to fix a setting.
const REJECTED_INTERVAL: Duration = Duration::from_millis(500);

/// The result of an initial member's attempt to bootstrap a cluster.
pub(super) enum BootstrapOutcome {
    /// The new cluster has started, with this node as a member.
    Started(Member),
    /// A cluster is already running, so this node must join it instead.
    ClusterExists(RunningCluster),
    /// The Kubernetes bootstrap marker shows that a cluster was already bootstrapped. Contains a description
    /// of what the node waits for instead of bootstrapping another.
    AlreadyBootstrapped(String),
}

/// Bootstraps a cluster together with the other initial members, unless a cluster already exists.
pub(super) async fn run_bootstrap(
    blank: &mut BlankNode<'_>,
    slot: u32,
    calls: &mut mpsc::Receiver<ControlCall>,
) -> Result<BootstrapOutcome, MemberError> {
    let settings = blank.settings;
    let waiting = blank.waiting;
    let mark = settings.kubernetes.as_ref().map(|api| BootstrapMark { api, waiting });
    if let Some(mark) = &mark {
        let proposed = blank.identity.as_ref().and_then(|identity| identity.cluster);
        let named = tokio::select! {
            named = mark.names_another(proposed) => named,
            // Joining a running cluster does not need the bootstrap marker, so stop waiting for it. The
            // bootstrap attempt will discover the running cluster again.
            _ = blank.find_running_cluster() => None,
        };
        if let Some(reason) = named {
            return Ok(BootstrapOutcome::AlreadyBootstrapped(reason));
        }
    }

    // The lowest slot proposes.
    if settings.initial_peers.keys().next() == Some(&slot) {
        propose(blank, slot, mark).await
    } else {
        wait_for_proposal(blank, slot, calls).await
    }
}

/// Runs the proposer's side of bootstrap, on the node with the lowest member slot. Starts the cluster once
/// all initial members have agreed, unless a running cluster is discovered first.
async fn propose(
    blank: &mut BlankNode<'_>,
    slot: u32,
    mark: Option<BootstrapMark<'_>>,
) -> Result<BootstrapOutcome, MemberError> {
    // On Kubernetes there is no need to wait for members of an earlier cluster, because the bootstrap marker
    // records any earlier cluster.
    let wait = if mark.is_some() { Duration::ZERO } else { blank.settings.bootstrap_wait };
    let wait_for_callers = tokio::time::sleep(wait);

    // The IDs are durable before any peer hears of them.
    let peers = &blank.settings.initial_peers;
    let proposal = match blank.identity.take() {
        Some(recorded) => bootstrap::propose_again(recorded, slot, peers, random_id),
        None => bootstrap::propose(slot, peers, random_id),
    };
    blank.record(proposal.clone())?;

    let agreeing = async {
        let clients = collect_agreements(blank, slot, &proposal).await?;
        blank.waiting.wait_for("members of an existing cluster to connect, if there are any".to_string());
        wait_for_callers.await;
        if blank.callers.borrow().is_some() {
            // A node has tried to connect to this one. Delay the bootstrap long enough to check whether that
            // node belongs to a running cluster.
            tokio::time::sleep(CONTROL_TIMEOUT).await;
        }
        Ok(clients)
    };
    let agreed = tokio::select! {
        agreed = agreeing => agreed,
        running = blank.find_running_cluster() => Err(running),
    };

    let prepared = async {
        let clients = agreed?;
        let Some(source) = &blank.settings.restore else { return Ok((clients, None)) };
        let restored = initial_restore::run(blank, source).await?;
        // A restore can take long, and a peer may have lost its disk or found an existing cluster meanwhile.
        Ok((collect_agreements(blank, slot, &proposal).await?, restored))
    };
    let (clients, restored) = match prepared.await {
        Ok(prepared) => prepared,
        Err(running) => return Ok(BootstrapOutcome::ClusterExists(running)),
    };

    let cluster = proposal.cluster.unwrap_or(ClusterId(0));
    if let Some(mark) = mark
        && let Some(reason) = mark.write(cluster).await
    {
        return Ok(BootstrapOutcome::AlreadyBootstrapped(reason));
    }

    tracing::info!(%cluster, founders = clients.len(), "all initial members agreed; starting the cluster");
    begin_as_proposer(blank, &proposal, clients, restored).map(BootstrapOutcome::Started)
}

/// Creates the proposer's log, which starts after the `restored` state or else with the cluster's first
/// entries.
fn begin_as_proposer(
    blank: &BlankNode<'_>,
    proposal: &Identity,
    clients: BTreeMap<u32, String>,
    restored: Option<RestoredState>,
) -> Result<Member, MemberError> {
    let member = member_of(proposal, blank.settings)?;
    if let Some(restored) = restored {
        let start = initial_restore::log_start(restored, &proposal.initial_members, &clients);
        blank.begin_after(proposal, &start)?;
        // `Begin` must not carry the client addresses. The other members would create the first entries of an
        // empty cluster from them, and could elect a leader without the restored data.
        return Ok(member);
    }

    let membership = bootstrap::first_membership(&proposal.initial_members, &clients);
    blank.begin(proposal, Some(&InitialState { membership, closed: blank.settings.closed }))?;
    Ok(Member { clients, ..member })
}

/// Sends the bootstrap proposal to the other initial members until all have agreed, and returns their client
/// addresses by member slot. Returns an error if one of them already belongs to a running cluster.
async fn collect_agreements(
    blank: &BlankNode<'_>,
    slot: u32,
    proposal: &Identity,
) -> Result<BTreeMap<u32, String>, RunningCluster> {
    // A peer that agrees discards its previous agreement, so no peer may be a member of a running cluster.
    for (peer, address) in blank.peers_except(Some(slot)) {
        check_is_no_member(blank, peer, &address).await?;
    }

    let mut clients = BTreeMap::from([(slot, blank.settings.client_address.clone())]);
    let mut objection = String::new();
    while let Some(initial_member) =
        proposal.initial_members.iter().find(|initial_member| !clients.contains_key(&initial_member.slot))
    {
        let slot = initial_member.slot;
        let address = &initial_member.peer_address;
        blank
            .waiting
            .wait_for(format!("slot {slot} ({address}) to agree to bootstrap the cluster{objection}"));
        objection.clear();

        let cluster = proposal.cluster.map_or(0, |cluster| cluster.0);
        let request = ControlRequest::Propose {
            cluster,
            initial_members: proposal.initial_members.clone(),
            slot,
            restore: Some(blank.settings.restore_intent()),
        };
        match send_request(address, blank.settings.tls.as_ref(), &request).await {
            Ok(ControlResponse::Agreed { client_address }) => {
                clients.insert(slot, client_address);
            }
            Ok(ControlResponse::Member { cluster, client_address }) => {
                return Err(RunningCluster { cluster: ClusterId(cluster), client_address });
            }
            Ok(ControlResponse::Rejected { why }) => {
                objection = format!(" ({why})");
                tokio::time::sleep(REJECTED_INTERVAL).await;
            }
            Ok(other) => {
                tracing::warn!(slot, answer = ?other, "a peer rejected the bootstrap proposal");
                tokio::time::sleep(REJECTED_INTERVAL).await;
            }
            Err(error) => {
                tracing::debug!(slot, error = error.to_string(), "cannot reach a peer");
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }
    Ok(clients)
}

/// Waits until a peer says that it is no cluster member. Returns an error if it is one.
async fn check_is_no_member(blank: &BlankNode<'_>, slot: u32, address: &str) -> Result<(), RunningCluster> {
    loop {
        blank.waiting.wait_for(format!("slot {slot} ({address}) to say whether it is a member of a cluster"));
        match hello(address, blank.settings.tls.as_ref()).await {
            Ok(ControlResponse::NoMember) => return Ok(()),
            Ok(ControlResponse::Member { cluster, client_address }) => {
                return Err(RunningCluster { cluster: ClusterId(cluster), client_address });
            }
            Ok(other) => tracing::warn!(slot, answer = ?other, "unexpected response from a peer"),
            Err(error) => tracing::debug!(slot, error = error.to_string(), "cannot reach a peer"),
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Runs a non-proposer's side of bootstrap: responds to the proposer until it sends `Begin`, or until a peer
/// turns out to be a cluster member already.
async fn wait_for_proposal(
    blank: &mut BlankNode<'_>,
    slot: u32,
    calls: &mut mpsc::Receiver<ControlCall>,
) -> Result<BootstrapOutcome, MemberError> {
    let waiting = blank.waiting;
    waiting
        .wait_for("the lowest slot to start the bootstrap, or a peer that is already a member".to_string());

    let mut running = std::pin::pin!(blank.find_running_cluster());
    loop {
        let call = tokio::select! {
            call = calls.recv() => call,
            running = &mut running => {
                let action = bootstrap::on_existing_cluster(blank.identity.as_ref(), running.cluster);
                let Some(own) = blank.identity.clone().filter(|_| action == ExistingClusterAction::Begin) else {
                    return Ok(BootstrapOutcome::ClusterExists(running));
                };
                tracing::info!(cluster = %running.cluster, "the cluster has already started; starting as one of its initial members");
                blank.begin(&own, None)?;
                return member_of(&own, blank.settings).map(BootstrapOutcome::Started);
            }
        };

        let Some((request, reply_to)) = call else { return Err(MemberError::Stopped) };
        let request = match parse_request(&request) {
            Ok(request) => request,
            Err(rejection) => {
                let _ = reply_to.send(encode(&rejection));
                continue;
            }
        };

        if let ControlRequest::Propose { restore: Some(proposed), .. } = &request
            && let Some(why) = blank.settings.restore_intent().objection(slot, proposed)
        {
            waiting.wait_for(format!("the initial members to agree ({why})"));
            let _ = reply_to.send(encode(&ControlResponse::Rejected { why }));
            continue;
        }

        // The identity and the log are durable before the response that promises them.
        let client_address = &blank.settings.client_address;
        let local = LocalState { identity: blank.identity.as_ref(), has_log: false, slot, client_address };
        let ControlAction { reply, record, begin } = bootstrap::respond(&local, &request);
        if let Some(record) = record {
            blank.record(record)?;
            waiting.wait_for(match blank.settings.restore_intent().source {
                None => "the other initial members to agree".to_string(),
                Some(_) => "the other initial members to agree, and the lowest slot to restore the backup; its status shows \
                            any error".to_string(),
            });
        }
        let begun = blank.identity.clone().filter(|_| begin);
        if let Some(own) = &begun {
            blank.begin(own, bootstrap::initial_state(own, &request).as_ref())?;
        }
        let _ = reply_to.send(encode(&reply));
        if let Some(own) = begun {
            return member_of(&own, blank.settings).map(BootstrapOutcome::Started);
        }
    }
}

/// Returns the response to a control request, for a node that is already a member.
pub(crate) fn respond_as_member(
    identity: &Identity,
    slot: u32,
    client_address: &str,
    request: &Bytes,
) -> Bytes {
    let local = LocalState { identity: Some(identity), has_log: true, slot, client_address };
    let reply = parse_request(request).map(|request| bootstrap::respond(&local, &request).reply);
    encode(&reply.unwrap_or_else(|rejection| rejection))
}

/// Sends the `Begin` request to each of the other initial members, and retries until all have started.
pub(crate) async fn tell_to_begin(
    cluster: ClusterId,
    initial_members: Vec<(u32, String)>,
    clients: BTreeMap<u32, String>,
    settings: &MembershipSettings,
) {
    let begin = ControlRequest::Begin { cluster: cluster.0, clients, closed: settings.closed };

    for (slot, address) in initial_members {
        let mut has_warned = false;
        loop {
            match send_request(&address, settings.tls.as_ref(), &begin).await {
                // A `Member` response means that the peer is in a cluster already, for example because it
                // lost its disk and joined one.
                Ok(ControlResponse::Begun | ControlResponse::Member { .. }) => break,
                Ok(other) if !std::mem::replace(&mut has_warned, true) => {
                    tracing::warn!(slot, address, answer = ?other, "an initial member rejected the request to start");
                }
                Ok(_) => tokio::time::sleep(REJECTED_INTERVAL).await,
                Err(error) => {
                    tracing::debug!(
                        slot,
                        address,
                        error = error.to_string(),
                        "cannot reach an initial member"
                    )
                }
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}
