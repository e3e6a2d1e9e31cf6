//! How founders carry out a founding, over the peers' control call. [`founding`] decides what each may say, and what it must
//! record first.

use super::ask_peers::{ASK_TIMEOUT, ControlCall, Living, ask, encode, hello, read_question};
use super::blank::Blank;
use super::founding::{self, Answer, Asked, Beside, First, Question, Reply};
use super::founding_mark::FoundingMark;
use super::member::{Member, MemberError, MembershipSettings, member_of};
use crate::data_dir::identity::{Identity, mint_id};
use balsa_engine::status::ClusterId;
use balsa_wire::cluster::ACCESS_LEVEL;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::mpsc;

/// How soon a founder that could not be reached is asked again.
const ASK_INTERVAL: Duration = Duration::from_millis(100);
/// How soon a founder that does not agree is asked again: a person may have to fix something.
const REFUSED_INTERVAL: Duration = Duration::from_millis(500);

/// How a founding ends for one of its founders.
pub(super) enum Founding {
    /// The cluster begins, with this disk.
    Begun(Member),
    /// A cluster exists already, and this disk has no part in it.
    Beside(Living),
    /// A cluster was founded here before. Says what to wait for.
    Before(String),
}

/// Founds a cluster together with the other founders, unless there is one already.
pub(super) async fn found(
    blank: &mut Blank<'_>,
    slot: u32,
    calls: &mut mpsc::Receiver<ControlCall>,
) -> Result<Founding, MemberError> {
    let (settings, waiting) = (blank.settings, blank.waiting);
    let mark = settings.kubernetes.as_ref().map(|api| FoundingMark { api, waiting });
    if let Some(mark) = &mark {
        let proposed = blank.identity.as_ref().and_then(|identity| identity.cluster);
        let named = tokio::select! {
            named = mark.names_another(proposed) => named,
            _ = blank.find_living() => None, // joining it needs no mark, and the code below finds it, too
        };
        if let Some(what) = named {
            return Ok(Founding::Before(what));
        }
    }
    match settings.initial_peers.keys().next() == Some(&slot) {
        true => propose(blank, slot, mark).await,
        false => wait_for_proposal(blank, slot, calls).await,
    }
}

/// The lowest slot: founds once all others have agreed, unless one of them, or this node, belongs to a living cluster.
async fn propose(
    blank: &mut Blank<'_>,
    slot: u32,
    mark: Option<FoundingMark<'_>>,
) -> Result<Founding, MemberError> {
    let MembershipSettings { closed, feature_level, .. } = blank.settings;
    if *closed && *feature_level < ACCESS_LEVEL {
        return Err(MemberError::Settings(format!(
            "feature_level is {feature_level}, but a new cluster that serves only callers with a name needs {ACCESS_LEVEL}: raise it"
        )));
    }
    // On Kubernetes, the mark shows whether a cluster was founded before.
    let wait = if mark.is_some() { Duration::ZERO } else { blank.settings.founding_wait };
    let listened = tokio::time::sleep(wait);
    let peers = &blank.settings.initial_peers;
    let proposal = match blank.identity.take() {
        Some(recorded) => founding::propose_again(recorded, slot, peers, mint_id),
        None => founding::propose(slot, peers, mint_id),
    };
    blank.record(proposal.clone())?;
    let agreeing = async {
        let clients = ask_to_agree(blank, slot, &proposal).await?;
        blank.waiting.wait_for("calls from members of a living cluster, if there are any".to_string());
        listened.await;
        if blank.callers.borrow().is_some() {
            tokio::time::sleep(ASK_TIMEOUT).await; // time to ask the last caller
        }
        Ok(clients)
    };
    let agreed = tokio::select! {
        agreed = agreeing => agreed,
        living = blank.find_living() => Err(living),
    };
    let clients = match agreed {
        Ok(clients) => clients,
        Err(living) => return Ok(Founding::Beside(living)),
    };
    let cluster = proposal.cluster.unwrap_or(ClusterId(0));
    if let Some(mark) = mark
        && let Some(what) = mark.leave(cluster).await
    {
        return Ok(Founding::Before(what));
    }
    let membership = founding::first_membership(&proposal.founders, &clients);
    blank.begin(&proposal, Some(&First { membership, closed: blank.settings.closed }))?;
    tracing::info!(%cluster, founders = clients.len(), "all founders agreed: the cluster begins");
    let member = member_of(&proposal, blank.settings)?;
    Ok(Founding::Begun(Member { clients, ..member }))
}

/// Asks the other founders until all have agreed. Returns their client addresses, or the living cluster that one belongs to.
async fn ask_to_agree(
    blank: &Blank<'_>,
    slot: u32,
    proposal: &Identity,
) -> Result<BTreeMap<u32, String>, Living> {
    for (peer, address) in blank.peers_but(Some(slot)) {
        loop {
            blank
                .waiting
                .wait_for(format!("slot {peer} ({address}) to say whether it is a member of a cluster"));
            match hello(&address, blank.settings.tls.as_ref()).await {
                Ok(Reply::NoMember) => break,
                Ok(Reply::Member { cluster, client_address }) => {
                    return Err(Living { cluster: ClusterId(cluster), client_address });
                }
                Ok(other) => tracing::warn!(slot = peer, answer = ?other, "unexpected answer from a peer"),
                Err(error) => tracing::debug!(slot = peer, error = error.to_string(), "cannot reach a peer"),
            }
            tokio::time::sleep(ASK_INTERVAL).await;
        }
    }
    let mut clients = BTreeMap::from([(slot, blank.settings.client_address.clone())]);
    while let Some(founder) = proposal.founders.iter().find(|founder| !clients.contains_key(&founder.slot)) {
        let (slot, address) = (founder.slot, &founder.peer_address);
        blank.waiting.wait_for(format!("slot {slot} ({address}) to agree to the founding"));
        let cluster = proposal.cluster.map_or(0, |cluster| cluster.0);
        let question = Question::Propose { cluster, founders: proposal.founders.clone(), slot };
        match ask(address, blank.settings.tls.as_ref(), &question).await {
            Ok(Reply::Agreed { client_address }) => {
                clients.insert(slot, client_address);
            }
            Ok(Reply::Member { cluster, client_address }) => {
                return Err(Living { cluster: ClusterId(cluster), client_address });
            }
            Ok(other) => {
                tracing::warn!(slot, answer = ?other, "a peer does not agree to the founding");
                tokio::time::sleep(REFUSED_INTERVAL).await;
            }
            Err(error) => {
                tracing::debug!(slot, error = error.to_string(), "cannot reach a peer");
                tokio::time::sleep(ASK_INTERVAL).await;
            }
        }
    }
    Ok(clients)
}

/// Every other slot: answers the proposer until told to begin, or until a peer turns out to be a member already.
async fn wait_for_proposal(
    blank: &mut Blank<'_>,
    slot: u32,
    calls: &mut mpsc::Receiver<ControlCall>,
) -> Result<Founding, MemberError> {
    let waiting = blank.waiting;
    waiting
        .wait_for("the lowest slot to propose the founding, or a peer that is a member already".to_string());
    let mut living = std::pin::pin!(blank.find_living());
    loop {
        let call = tokio::select! {
            call = calls.recv() => call,
            living = &mut living => {
                let beside = founding::beside(blank.identity.as_ref(), living.cluster);
                let (Beside::Begin, Some(own)) = (beside, blank.identity.clone()) else {
                    return Ok(Founding::Beside(living));
                };
                tracing::info!(cluster = %living.cluster, "the cluster has begun without this founder, which now begins, too");
                blank.begin(&own, None)?;
                return member_of(&own, blank.settings).map(Founding::Begun);
            }
        };
        let Some((question, reply_to)) = call else { return Err(MemberError::Stopped) };
        let question = match read_question(&question) {
            Ok(question) => question,
            Err(refusal) => {
                let _ = reply_to.send(encode(&refusal));
                continue;
            }
        };
        let client_address = &blank.settings.client_address;
        let asked = Asked { identity: blank.identity.as_ref(), has_log: false, slot, client_address };
        let Answer { reply, record, begin } = founding::answer(&asked, &question);
        if let Some(record) = record {
            blank.record(record)?;
            waiting.wait_for("the other founders to agree".to_string());
        }
        let begun = blank.identity.clone().filter(|_| begin);
        if let Some(own) = &begun {
            blank.begin(own, founding::first_of(own, &question).as_ref())?;
        }
        let _ = reply_to.send(encode(&reply));
        if let Some(own) = begun {
            return member_of(&own, blank.settings).map(Founding::Begun);
        }
    }
}

/// Answers a founder's question as a member.
pub(crate) fn answer_as_member(
    identity: &Identity,
    slot: u32,
    client_address: &str,
    question: &Bytes,
) -> Bytes {
    let asked = Asked { identity: Some(identity), has_log: true, slot, client_address };
    let reply = read_question(question).map(|question| founding::answer(&asked, &question).reply);
    encode(&reply.unwrap_or_else(|refusal| refusal))
}

/// Tells the founders to begin, until each of them has.
pub(crate) async fn tell_to_begin(
    cluster: ClusterId,
    founders: Vec<(u32, String)>,
    clients: BTreeMap<u32, String>,
    settings: &MembershipSettings,
) {
    let begin = Question::Begin { cluster: cluster.0, clients, closed: settings.closed };
    for (slot, address) in founders {
        let mut told = false;
        loop {
            match ask(&address, settings.tls.as_ref(), &begin).await {
                Ok(Reply::Begun | Reply::Member { .. }) => break, // or it lost its disk, and has joined since
                Ok(other) if !std::mem::replace(&mut told, true) => {
                    tracing::warn!(slot, address, answer = ?other, "a founder refuses to begin");
                }
                Ok(_) => tokio::time::sleep(REFUSED_INTERVAL).await,
                Err(error) => {
                    tracing::debug!(slot, address, error = error.to_string(), "cannot reach a founder")
                }
            }
            tokio::time::sleep(ASK_INTERVAL).await;
        }
    }
}
