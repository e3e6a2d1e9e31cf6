//! The state reports: their contents, their timing, and how long a node remembers them.

use super::*;

fn count_reports(effects: Vec<Effect<Numbers>>) -> usize {
    let is_report = |effect: &&Effect<Numbers>| {
        matches!(effect, Effect::Send { message: PeerMessage::Introduce { .. }, .. })
    };
    effects.iter().filter(is_report).count()
}

fn keeping(kept: u64) -> StateReport {
    StateReport { kept, ..report(2, 2, 2) }
}

fn kept_by(node: &Node, peer: NodeId) -> u64 {
    node.engine.state_report(peer).kept_by_receiver
}

#[test]
fn a_report_describes_the_log_the_mark_and_the_store() {
    let raft = core(3, None, &[2, 2, 2]);
    let mark = Mark::of(&raft, history(&[2]), false);
    let mut node = Node::start(raft, Some(mark));
    let mut digests = Digests::default();
    digests.add(Index(2), 77);
    node.give(Event::Digests(digests.clone()));
    node.give(Event::Notice(NoticeKind::SetAside, Some("old".into())));

    let notices = vec![notice(NoticeKind::SetAside, "old")];
    let expected = StateReport { history: history(&[2]), digests, kept: 2, notices, ..report(3, 2, 4) };
    assert_eq!(node.engine.state_report(OTHER), expected);
}

#[test]
fn reports_are_sent_every_second_and_after_the_first_commit_of_a_term() {
    let mut node = Node::start(core(2, None, &[2]), None);
    node.give(Event::Connected(OTHER));
    node.wait(1); // The new connection changes the health report, which is sent at once.
    for (wait_ms, expected) in [(998, 0), (1, 1), (999, 0), (1, 1)] {
        assert_eq!(count_reports(node.wait(wait_ms)), expected, "at {} ms", node.now_ms);
    }

    node.wait(WAIT_MS);
    node.step(LEADER, 3, append(&noop(2, 2), vec![noop(3, 3)], 3));
    assert_eq!(count_reports(node.wait(1)), 1);
    assert_eq!(count_reports(node.wait(1)), 0);
}

#[test]
fn a_notice_is_published_only_when_it_changes() {
    let mut node = Node::start(core(2, None, &[2]), None);
    node.give(Event::Connected(OTHER));
    node.engine.take_status();
    for (detail, has_changed) in
        [(None, false), (Some("a"), true), (Some("a"), false), (Some("b"), true), (None, true)]
    {
        let effects = node.give(Event::Notice(NoticeKind::SetAside, detail.map(str::to_owned)));
        assert_eq!(count_reports(effects), usize::from(has_changed), "{detail:?}");
        assert_eq!(node.engine.take_status().is_some(), has_changed, "{detail:?}");

        let expected = Vec::from_iter(detail.map(|detail| (0, notice(NoticeKind::SetAside, detail))));
        assert_eq!(node.engine.status().notices, expected);
    }
}

#[test]
fn status_shows_the_notices_of_members_for_ten_seconds() {
    let mut node = Node::settled();
    let damage = notice(NoticeKind::DamagedFiles, "log");
    for peer in [OTHER, NON_MEMBER] {
        node.hear(peer, StateReport { notices: vec![damage.clone()], ..report(2, 2, 2) });
    }
    node.wait(9_999);
    assert_eq!(node.engine.status().notices, [(2, damage)]);
    node.wait(1);
    assert_eq!(node.notices(), []);
}

#[test]
fn a_peer_is_held_to_its_highest_mark_until_it_admits_a_loss() {
    let with_notice = |kind| Some(StateReport { notices: vec![notice(kind, "")], ..keeping(4) });
    let mut node = Node::settled();
    for (state, expected) in [
        (Some(keeping(5)), 5),
        (Some(keeping(3)), 5),
        (None, 5),
        (with_notice(NoticeKind::Healed), 5),
        (with_notice(NoticeKind::LostData), 0),
        (Some(keeping(2)), 2),
    ] {
        node.hear(OTHER, state);
        assert_eq!((kept_by(&node, OTHER), kept_by(&node, LEADER)), (expected, 0));
    }
}

#[test]
fn a_member_that_sends_only_reports_of_a_loss_counts_as_heard() {
    for (kind, heard_ms_ago) in [(NoticeKind::LostData, 200), (NoticeKind::Healed, 700)] {
        let mut node = Node::settled();
        node.give(Event::Connected(OTHER));
        for wait_ms in [500, 200] {
            node.hear(OTHER, StateReport { notices: vec![notice(kind, "")], ..report(2, 2, 2) });
            node.wait(wait_ms);
        }
        assert_eq!(node.engine.status().members[2].heard_ms_ago, Some(heard_ms_ago));
    }
}

#[test]
fn beyond_the_limit_only_the_reports_of_members_are_remembered() {
    let mut node = Node::start(core(2, None, &[2]), None);
    for id in 101..=165 {
        node.hear(NodeId(id), keeping(5));
    }
    node.hear(OTHER, keeping(5));
    assert_eq!([NodeId(164), NodeId(165), OTHER].map(|peer| kept_by(&node, peer)), [5, 0, 5]);
}

#[test]
fn a_silent_non_member_is_forgotten_unless_the_roll_call_may_need_it() {
    for (mut node, wait_ms, expected) in [
        (Node::settled(), 9_999, 5),
        (Node::settled(), 10_000, 0),
        (Node::lost(core(2, None, &[2])), LONG_MS, 5),
    ] {
        node.hear(NON_MEMBER, keeping(5));
        node.hear(OTHER, keeping(5));
        node.wait(wait_ms);
        assert_eq!((kept_by(&node, NON_MEMBER), kept_by(&node, OTHER)), (expected, 5), "{wait_ms} ms");
    }
}

#[test]
fn a_removed_member_is_forgotten_even_during_the_roll_call() {
    let mut directory = Directory::from_context(&membership().context).unwrap();
    directory.removed.push(NON_MEMBER.0);
    let membership = Membership { context: directory.to_context(), ..membership() };
    let mut node = Node::start(core_of(&membership, 2, None, &[2]), None);
    node.hear(NON_MEMBER, keeping(5));
    node.wait(1_000);
    assert_eq!(kept_by(&node, NON_MEMBER), 0);
}

#[test]
fn a_non_member_is_dialled_only_after_a_loss_or_a_contradiction() {
    let forked = StateReport { history: history(&[2, 3]), ..report(3, 3, 3) };
    for (mut node, state, is_dialled) in [
        (Node::committed(), report(2, 2, 2), false),
        (Node::committed(), forked, true),
        (Node::lost(core(2, None, &[2])), report(2, 2, 2), true),
    ] {
        let effects = node.hear_at(NON_MEMBER, "new:3300", Some(state));
        assert_eq!(effects.iter().any(|effect| matches!(effect, Effect::SetPeers(_))), is_dialled);
    }
}
