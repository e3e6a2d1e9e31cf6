//! Tests that unsent peer messages are reported to the engine.

use super::*;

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
    let lost =
        [(away, message(1)), (away, message(2)), (away, request(1)), (away, request(2)), (there, request(4))];
    assert_eq!(told.collect::<Vec<_>>(), lost);
}
