use super::*;
use proptest::prelude::*;

const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// A token of `web`, and the times at which clients present it.
struct Life {
    created_ms: u64,
    ttl_ms: u64,
    /// The first use, the end of the uses, and their interval.
    uses: Option<(u64, u64, u64)>,
}

impl Life {
    fn at(&self, now_ms: u64) -> Option<Credential> {
        let uses = self.uses.filter(|(first_ms, ..)| *first_ms <= now_ms);
        let last_use_ms = uses.map(|(first, end, every)| first + (now_ms.min(end) - first) / every * every);
        (self.created_ms <= now_ms).then(|| Credential {
            kind: Kind::Token,
            name: "web".into(),
            detail: format!("t{}", self.created_ms),
            slot: None,
            lifetime_ms: Some(self.ttl_ms),
            remaining_ms: (self.created_ms + self.ttl_ms) as i64 - now_ms as i64,
            idle_ms: last_use_ms.map(|used_ms| now_ms - used_ms),
        })
    }
}

fn announced(lives: &[Life], now_ms: u64) -> Vec<String> {
    let all: Vec<Credential> = lives.iter().filter_map(|life| life.at(now_ms)).collect();
    relied_on(&all).into_iter().filter(|it| it.is_due()).map(|it| it.detail.clone()).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_client_that_keeps_its_token_is_announced_before_and_after_the_end(
        days in 8..800u64,
        every_ms in 1..DAY_MS,
        unused_successor_percent in proptest::option::of(1..100u64),
        percent in 0..100u64,
    ) {
        let ttl_ms = days * DAY_MS;
        let mut lives = vec![Life { created_ms: 0, ttl_ms, uses: Some((0, u64::MAX, every_ms)) }];
        lives.extend(unused_successor_percent.map(|at| Life { created_ms: ttl_ms * at / 100, ttl_ms, uses: None }));

        let notice_ms = (14 * DAY_MS).min(ttl_ms / 4);
        prop_assert!(announced(&lives, (ttl_ms - notice_ms) * percent / 100).is_empty());
        prop_assert_eq!(announced(&lives, ttl_ms - notice_ms * percent / 100), ["t0"]);
        prop_assert_eq!(announced(&lives[..1], ttl_ms + 7 * DAY_MS * percent / 100), ["t0"]);
    }

    #[test]
    fn rotation_by_a_program_is_never_announced(
        minutes in 5..1_440u64,
        renewed_at_percent in 10..75u64,
        switches_when_rejected: bool,
        now_percent in 0..500u64,
    ) {
        let ttl_ms = minutes * MINUTE_MS;
        let period_ms = ttl_ms * renewed_at_percent / 100;
        let delay_ms = if switches_when_rejected { ttl_ms - period_ms + 1_000 } else { 0 };
        let life = |n: u64| {
            let uses = (n * period_ms + delay_ms, (n + 1) * period_ms + delay_ms, 1_000);
            Life { created_ms: n * period_ms, ttl_ms, uses: Some(uses) }
        };
        let lives: Vec<Life> = (0..60).map(life).collect();
        prop_assert!(announced(&lives, ttl_ms * now_percent / 100).is_empty());
    }

    #[test]
    fn an_abandoned_token_is_never_announced(minutes in 1..1_000_000u64, is_tried: bool, percent in 0..200u64) {
        let ttl_ms = minutes * MINUTE_MS;
        let life = Life { created_ms: 0, ttl_ms, uses: is_tried.then_some((0, ttl_ms / 5, 1_000)) };
        prop_assert!(announced(&[life], ttl_ms * percent / 100).is_empty());
    }
}

#[test]
fn a_long_lived_token_is_announced_until_its_last_client_has_moved() {
    let ttl_ms = 90 * DAY_MS;
    let lives = [
        Life { created_ms: 0, ttl_ms, uses: Some((0, 85 * DAY_MS, 1_000)) },
        Life { created_ms: 80 * DAY_MS, ttl_ms, uses: Some((81 * DAY_MS, u64::MAX, 1_000)) },
    ];
    assert_eq!(announced(&lives, 85 * DAY_MS + 59 * MINUTE_MS), ["t0"]);
    assert!(announced(&lives, 85 * DAY_MS + 61 * MINUTE_MS).is_empty());
    assert!(announced(&lives, 91 * DAY_MS).is_empty());
}

#[test]
fn a_client_that_ignores_the_successor_of_a_short_lived_token_is_reported_afterwards() {
    let lives = [
        Life { created_ms: 0, ttl_ms: HOUR_MS, uses: Some((0, u64::MAX, 1_000)) },
        Life { created_ms: HOUR_MS / 2, ttl_ms: HOUR_MS, uses: None },
    ];
    assert!(announced(&lives, 59 * MINUTE_MS).is_empty());
    assert_eq!(announced(&lives, 65 * MINUTE_MS), ["t0"]);
}

#[test]
fn notes_are_bounded_and_name_the_commands() {
    let life = Life { created_ms: 0, ttl_ms: 90 * DAY_MS, uses: Some((0, u64::MAX, 1)) };
    let token = life.at(80 * DAY_MS).unwrap();
    let authority = Credential { kind: Kind::ClientCa, ..token.clone() };
    let credentials = [vec![token; 13], vec![authority]].concat();
    let notes =
        crate::diagnose(&crate::StatusFacts { credentials, is_admin: true, ..Default::default() }).findings;

    assert!(notes.len() == NAMED_MAX + 2 && notes.iter().all(crate::is_note));
    assert_eq!(notes[0].sentence, "Token t0 of `web` expires in 10 days. It was last used 0 s ago.");
    let commands: Vec<&str> = notes[0].steps.iter().map(|step| step.run.as_str()).collect();
    assert_eq!(commands, ["balsa token new web --ttl 90d", "balsa token delete t0"]);
    assert!(
        notes[NAMED_MAX].sentence.contains(": 3.") && notes[NAMED_MAX + 1].sentence.starts_with("The CA")
    );
}
