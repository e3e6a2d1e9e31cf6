//! Queues outgoing peer messages. Forwarded client requests have their own queue, so that they cannot crowd
//! out Raft.

use super::arrival::Live;
use balsa_engine::Event;
use balsa_engine::message::{self, PeerMessage};
use balsa_peer::PeerHub;
use balsa_raft::NodeId;
use bytes::Bytes;
use std::collections::BTreeMap;

/// Queues each peer's protocol messages as one batch, and as many forwarded client requests as fit. Returns a
/// `NotSent` event for each message that was not queued.
pub(super) fn send_all(hub: &PeerHub, outgoing: BTreeMap<NodeId, Vec<PeerMessage>>) -> Vec<Event<Live>> {
    send(outgoing, |to, frames| hub.send(to, frames), |to, frames| hub.send_requests(to, frames))
}

/// Implements [`send_all`] on top of two functions. `queue` takes all of its frames or none, and
/// `queue_requests` returns how many it took.
fn send(
    outgoing: BTreeMap<NodeId, Vec<PeerMessage>>,
    queue: impl Fn(NodeId, Vec<Bytes>) -> bool,
    queue_requests: impl Fn(NodeId, Vec<Bytes>) -> usize,
) -> Vec<Event<Live>> {
    let mut not_sent = Vec::new();
    for (to, messages) in outgoing {
        let (mut requests, messages): (Vec<_>, Vec<_>) =
            messages.into_iter().partition(PeerMessage::is_request);
        let encoded = |messages: &[PeerMessage]| messages.iter().map(message::encode).collect();

        let mut lost = Vec::new();
        if !messages.is_empty() && !queue(to, encoded(&messages)) {
            lost = messages;
        }

        if !requests.is_empty() {
            let taken = queue_requests(to, encoded(&requests));

            // Requests with priority, such as lease renewals, use the protocol's queue if their own is full.
            let (with_priority, others): (Vec<_>, Vec<_>) =
                requests.drain(taken..).partition(PeerMessage::has_priority);
            if !with_priority.is_empty() && !queue(to, encoded(&with_priority)) {
                lost.extend(with_priority);
            }
            lost.extend(others);
        }

        not_sent.extend(lost.into_iter().map(|message| Event::NotSent { to, message }));
    }
    not_sent
}

#[cfg(test)]
mod tests {
    use super::*;
    use balsa_store::command::{self, Command, KeepLease, Operation, Put};

    #[test]
    fn each_unsent_message_is_reported_to_the_engine() {
        let message = |id| PeerMessage::ReadIndex { id, term: balsa_raft::Term(1) };
        let request = |id| PeerMessage::Forward { id, command: Bytes::new() };
        let (away, there) = (NodeId(2), NodeId(3));
        let all = |first| vec![request(first), message(first), request(first + 1), message(first + 1)];
        let outgoing = BTreeMap::from([(away, all(1)), (there, all(3))]);
        let told = send(outgoing, |to, _| to == there, |to, _| usize::from(to == there));
        let told = told.into_iter().map(|event| match event {
            Event::NotSent { to, message } => (to, message),
            other => panic!("{other:?}"),
        });
        let lost = [
            (away, message(1)),
            (away, message(2)),
            (away, request(1)),
            (away, request(2)),
            (there, request(4)),
        ];
        assert_eq!(told.collect::<Vec<_>>(), lost);
    }

    #[test]
    fn a_renewal_passes_a_full_queue_of_requests() {
        let forward =
            |operation| PeerMessage::Forward { id: 1, command: command::encode(&Command::of(operation)) };
        let (put, renewal) =
            (forward(Operation::Put(Put::default())), forward(Operation::KeepLease(KeepLease { lease: 1 })));
        let unsent = send([(NodeId(2), vec![put.clone(), renewal])].into(), |_, _| true, |_, _| 0);
        assert!(matches!(&unsent[..], [Event::NotSent { message, .. }] if *message == put));
    }
}
