//! The simulated clients: what they ask, of which node, and what they do after an unknown outcome.
//!
//! Retries follow the production client's own logic: [`RetryState`] decides after each attempt, [`Endpoints`] chooses the node,
//! and [`Session`] numbers the writes. Most clients follow the leader; some use random nodes, so that followers have work,
//! too. Most send writes that may be retried; some never retry after an unknown outcome.

use super::network::Place;
use super::{MILLI, Micros, SECOND};
use crate::random::Random;
use balsa_client::endpoints::Endpoints;
use balsa_client::retry::RetryState;
use balsa_client::session::{Session, Ticket};
use balsa_store::command::{
    AcquireLock, Answer, Can, DeleteRange, GrantLease, KeepLease, PutRole, ReleaseLock, RevokeLease, Role,
    Rule, Txn, TxnCondition, TxnOp, TxnOpKind, TxnPut, TxnRange, TxnTest, TxnValue,
};
use balsa_store::command::{
    Choice, Comparison, Given as Compared, Relation, Select, Span, StepDelete, StepKind, StepPut, Steps,
};
use balsa_store::command::{
    Clear, Command, Condition, ConditionKind, Delete, IdempotencyKey, Nothing, OpenSession, Operation, Put,
    RequestId, SessionRequest,
};
use bytes::Bytes;
use std::sync::Arc;
use std::time::Instant;

/// How a client makes its writes safe to retry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Style {
    /// It does not, and never retries after an unknown outcome.
    Plain,
    /// With idempotency keys.
    Keys,
    /// With a session that it shares with its group.
    Session(usize),
}

/// A request.
#[derive(Clone, Debug)]
pub enum Ask {
    /// A write.
    Write(Operation),
    /// A linearizable read of a key.
    Read(Bytes),
    /// A read of the state that the node has.
    StaleRead(Bytes),
}

/// An operation in progress.
#[derive(Debug)]
pub struct UnderWay {
    /// Its number.
    pub operation: u64,
    /// The request.
    pub ask: Ask,
    /// Decides what to do after each attempt.
    pub retry_state: RetryState,
    /// Its number in a session.
    pub place_in_session: Option<Ticket>,
    /// The operation opens the session of this group.
    pub opens: Option<usize>,
    /// The place that the last attempt was sent to.
    pub place: Place,
    /// The number of attempts.
    pub attempts: u32,
    /// Each attempt has a higher ticket than the previous one, so that late answers to earlier attempts are recognised.
    pub ticket: u64,
    /// When it is given up.
    pub deadline: Micros,
}

/// A client.
#[derive(Debug)]
pub struct Client {
    /// How it makes its writes safe to retry.
    pub style: Style,
    /// Who it is to the cluster.
    pub name: &'static str,
    /// Whether it changes roles.
    changes_roles: bool,
    /// Its operation in progress.
    pub under_way: Option<UnderWay>,
    /// The nodes that it may ask.
    pub endpoints: Endpoints,
    /// The number of its next turn. Turns that were planned before are void.
    pub turn: u64,
    /// Whether it uses random nodes instead of the leader.
    wanders: bool,
    /// The average time between an answer and the next request, while nothing hurries it.
    pub think: Micros,
    random: Random,
    keys: u64,
    /// The last leases and tokens that it was given; some have ended since.
    given: Given,
}

/// Leases, and locks with their tokens.
#[derive(Debug, Default)]
struct Given {
    leases: Vec<u64>,
    locks: Vec<(Bytes, u64)>,
}

/// Who clients are. The first one may do everything.
pub const NAMES: [&str; 4] = ["root", "web", "shop", "ci"];

/// How many of them a client remembers.
const GIVEN_MAX: usize = 8;

/// The longest pause of a client in a hurry.
const HURRY: Micros = 40 * MILLI;

impl Client {
    /// Creates client number `nth`, for `keys` keys and `places` places.
    pub fn new(nth: usize, keys: u64, think: Micros, places: usize, mut random: Random) -> Client {
        let style = match nth % 4 {
            0 => Style::Keys,
            1 => Style::Plain,
            _ => Style::Session(nth / 4),
        };
        let given = (0..places).map(address_of).collect();
        let endpoints = Endpoints::new(given, random.below(places as u64) as usize);
        Client {
            style,
            name: NAMES[nth / 4 % NAMES.len()], // a session is one name's
            changes_roles: false,
            under_way: None,
            endpoints,
            turn: 0,
            wanders: !nth.is_multiple_of(3),
            think,
            random,
            keys,
            given: Given::default(),
        }
    }

    /// From now on, it also changes what the others may do, if it may.
    pub fn change_roles(&mut self) {
        self.changes_roles = self.name == NAMES[0] && self.style != Style::Plain;
    }

    /// The pause before its next request.
    pub fn pause(&mut self, hurried: bool) -> Micros {
        match hurried {
            true => self.random.below(HURRY),
            false if self.random.chance(30) => self.random.between(10 * SECOND, 60 * SECOND),
            false => self.random.between(self.think / 4, self.think * 7 / 4),
        }
    }

    /// Random 32 bits.
    pub fn draw(&mut self) -> u32 {
        self.random.draw() as u32
    }

    /// Chooses the node to ask.
    pub fn choose(&mut self, places: usize, now: Instant) -> Place {
        match self.wanders {
            true => self.random.below(places as u64) as Place,
            false => place_at(self.endpoints.choose(now)),
        }
    }

    /// The next request: a random one, or the one that is `wanted`. `operation` is its number, `session` the group's
    /// session.
    pub fn next(
        &mut self,
        operation: u64,
        wanted: Option<Ask>,
        session: Option<&Arc<Session>>,
        deadline: Micros,
    ) -> UnderWay {
        let opens = match self.style {
            Style::Session(group) if session.is_none() => Some(group),
            _ => None,
        };
        let ask = match opens {
            Some(_) => Ask::Write(Operation::OpenSession(OpenSession {})),
            None => wanted.unwrap_or_else(|| self.ask(operation)),
        };
        let write = matches!(ask, Ask::Write(_));
        let place_in_session = session.filter(|_| write).map(Session::ticket);
        let retry_state = RetryState::new(!write || self.style != Style::Plain, self.endpoints.given());
        UnderWay {
            operation,
            ask,
            retry_state,
            place_in_session,
            opens,
            place: 0,
            attempts: 0,
            ticket: 0,
            deadline,
        }
    }

    fn ask(&mut self, operation: u64) -> Ask {
        let key = Bytes::from(format!("key/{}", self.random.below(self.keys)));
        // Without a request id, a write can only be recognised in the log by its value, so such writes must be puts.
        let plain = self.style == Style::Plain;
        if self.changes_roles && self.random.chance(60) {
            return Ask::Write(self.role());
        }
        match self.random.below(1000) {
            0..300 => Ask::Read(key),
            300..360 => Ask::StaleRead(key),
            360..860 if plain || self.random.chance(760) => {
                let bytes = *self.random.pick(&[20, 20, 120, 2_000]);
                let filler = "x".repeat(self.random.below(bytes) as usize);
                let value = Bytes::from(format!("{operation} {filler}"));
                let condition = self.random.chance(200).then(|| self.condition());
                let want_previous = self.random.chance(100);
                let content_type = self.random.chance(100).then(|| "text/plain".to_string());
                Ask::Write(Operation::Put(Put {
                    key,
                    value,
                    content_type,
                    condition,
                    want_previous,
                    ..Put::default()
                }))
            }
            360..860 => Ask::Write(self.several(operation, key)),
            860..990 if !plain => {
                let condition = self.random.chance(200).then(|| self.condition());
                let want_previous = self.random.chance(100);
                Ask::Write(Operation::Delete(Delete { key, condition, want_previous }))
            }
            990.. if !plain => Ask::Write(Operation::Clear(Clear {})),
            _ => Ask::Read(key),
        }
    }

    /// A role with new rights and members. Most may do most things, or there would be little work.
    fn role(&mut self) -> Operation {
        let all = [Can::Read, Can::Write, Can::Lock];
        let mut allow = Vec::new();
        for _ in 0..self.random.between(1, 3) {
            let prefix = *self.random.pick(&["", "key/", "key/", "key/1", "lock/"]);
            let can = all.into_iter().filter(|_| self.random.chance(850)).map(|can| can as i32).collect();
            allow.push(Rule { prefix: prefix.to_owned(), can });
        }
        let members = NAMES[1..].iter().filter(|_| self.random.chance(700)).map(|name| (*name).to_owned());
        let role = Role { allow, members: members.collect() };
        let name = *self.random.pick(&["anonymous", "one", "two"]);
        let role = (name != "anonymous" && self.random.chance(900)).then_some(role);
        Operation::PutRole(PutRole { name: name.to_owned(), role })
    }

    /// Operations that change several keys, or that end by themselves.
    fn several(&mut self, operation: u64, key: Bytes) -> Operation {
        let other = Bytes::from(format!("key/{}", self.random.below(self.keys)));
        let lease = |client: &mut Client| match client.given.leases.len() {
            0 => 1, // the first entry cannot have granted one
            count => client.given.leases[client.random.below(count as u64) as usize],
        };
        let ttl_ms = self.random.between(200, 8_000);
        let value = Bytes::from(format!("{operation} several"));
        match self.random.below(100) {
            0..12 => Operation::Steps(self.steps(key, other, value, lease)),
            12..30 => {
                let condition = match self.random.below(4) {
                    0 => TxnTest::Exists(self.random.chance(500)),
                    1 => TxnTest::Version(self.random.below(4)),
                    2 => {
                        let earlier = format!("{} several", operation.saturating_sub(self.random.below(40)));
                        TxnTest::Value(TxnValue { value: Bytes::from(earlier), json: false })
                    }
                    _ => TxnTest::Revision(self.random.below(2_000)),
                };
                let lease = if self.random.chance(200) { lease(self) } else { 0 };
                let put = TxnPut { key: key.clone(), value: value.clone(), lease, ..TxnPut::default() };
                let op = |kind| TxnOp { kind: Some(kind) };
                let mut then = vec![op(TxnOpKind::Get(key.clone())), op(TxnOpKind::Put(put))];
                if other != key {
                    let put = TxnPut { key: other.clone(), value, ..TxnPut::default() };
                    then.push(op(TxnOpKind::Put(put)));
                }
                let mut conditions = vec![TxnCondition { subject: key.clone(), test: Some(condition) }];
                if let Some((name, token)) = self.given.locks.last().filter(|_| self.random.chance(300)) {
                    conditions
                        .push(TxnCondition { subject: name.clone(), test: Some(TxnTest::Lock(*token)) });
                }
                let range = TxnRange { start: key.clone(), end: None, limit: 3 };
                then.push(op(TxnOpKind::Range(range)));
                let otherwise = vec![op(TxnOpKind::Delete(other)), op(TxnOpKind::Get(key))];
                Operation::Txn(Txn { conditions, then, otherwise })
            }
            30..36 => Operation::DeleteRange(DeleteRange { start: key, end: Some(other), limit: 3 }),
            36..50 => Operation::Put(Put { key, value, ttl_ms, ..Put::default() }),
            50..56 => Operation::Put(Put { key, value, lease: lease(self), ..Put::default() }),
            56..64 => Operation::GrantLease(GrantLease { ttl_ms, number: 0 }),
            64..72 => Operation::KeepLease(KeepLease { lease: lease(self) }),
            72..75 => Operation::RevokeLease(RevokeLease { lease: lease(self), keys_max: 2 }),
            75..90 => {
                let name = Bytes::from(format!("lock/{}", self.random.below(3)));
                let wait_ms = if self.random.chance(700) { self.random.between(500, 20_000) } else { 0 };
                let lease = if self.random.chance(200) { lease(self) } else { 0 };
                let key = if self.random.chance(500) { key } else { Bytes::new() };
                Operation::AcquireLock(AcquireLock {
                    name,
                    lease,
                    ttl_ms,
                    wait_ms,
                    key,
                    value,
                    holder: String::new(),
                })
            }
            _ => match self.given.locks.pop() {
                Some((name, token)) => Operation::ReleaseLock(ReleaseLock { name, token }),
                None => Operation::GrantLease(GrantLease { ttl_ms, number: 0 }),
            },
        }
    }

    /// A general transaction, most often as Kubernetes writes: set the key if it has not changed, or else read it.
    fn steps(&mut self, key: Bytes, other: Bytes, value: Bytes, lease: impl Fn(&mut Client) -> u64) -> Steps {
        let given = match self.random.below(3) {
            0 => Compared::Revision(0),
            1 => Compared::Version(self.random.between(1, 4).cast_signed()),
            _ => Compared::Revision(self.random.below(2_000).cast_signed()),
        };
        let relation =
            *self.random.pick(&[Relation::Equal, Relation::Equal, Relation::Greater, Relation::Less]);
        let comparison =
            Comparison { span: Span::one(key.clone()), relation: relation as i32, given: Some(given) };
        let lease = if self.random.chance(200) { lease(self) } else { 0 };
        let want_previous = self.random.chance(300);
        let put = StepPut { key: key.clone(), value, lease, want_previous, ..StepPut::default() };
        let range = Span { start: Bytes::from_static(b"key/"), end: Some(other.clone()) };
        let read = |span| StepKind::Read(Select { span, limit: 3, ..Select::default() });
        let mut then = vec![StepKind::Put(put).into(), read(range.clone()).into()];
        if key != other && self.random.chance(300) {
            then.push(StepKind::Delete(StepDelete { span: Span::one(other), want_previous }).into());
        }
        let otherwise = vec![read(Span::one(key)).into(), read(range).into()];
        Steps::of([StepKind::Choose(Choice { comparisons: vec![comparison], then, otherwise })])
    }

    /// Remembers what the answer to a write granted, for later operations.
    pub fn note(&mut self, operation: &Operation, answer: &Answer) {
        match (operation, answer) {
            (_, Answer::LeaseLasts(lasts)) => self.given.leases.push(lasts.lease),
            (Operation::AcquireLock(asked), Answer::LockPlace(place)) => {
                self.given.leases.push(place.lease);
                self.given.locks.push((asked.name.clone(), place.token));
            }
            _ => {}
        }
        let Given { leases, locks } = &mut self.given;
        leases.drain(..leases.len().saturating_sub(GIVEN_MAX));
        locks.drain(..locks.len().saturating_sub(GIVEN_MAX));
    }

    fn condition(&mut self) -> Condition {
        let kind = match self.random.below(3) {
            0 => ConditionKind::Exists(Nothing {}),
            1 => ConditionKind::Absent(Nothing {}),
            _ => ConditionKind::Revision(self.random.below(2_000)),
        };
        Condition { kind: Some(kind) }
    }
}

impl UnderWay {
    /// The command of the next attempt. For a session, it contains the lowest unfinished number at this time.
    pub fn command(&self, style: Style, operation: &Operation) -> Command {
        let fingerprint = Bytes::from(self.operation.to_string());
        let request = match (&self.place_in_session, style) {
            (Some(place), _) => session_request(place, fingerprint),
            (None, Style::Plain) => None,
            (None, _) => {
                let key = format!("request-{}", self.operation);
                Some(RequestId::Key(IdempotencyKey { key, fingerprint }))
            }
        };
        Command { request, operation: Some(operation.clone()), caller: None }
    }
}

/// Parses `NUMBER:SEQ:LOWEST_UNFINISHED` like the HTTP API.
fn session_request(place: &Ticket, fingerprint: Bytes) -> Option<RequestId> {
    let header = place.header();
    let mut numbers = header.split(':').map_while(|number| number.parse().ok());
    let (session, sequence) = (numbers.next()?, numbers.next()?);
    let lowest_unfinished = numbers.next()?;
    Some(RequestId::Session(SessionRequest { session, sequence, lowest_unfinished, fingerprint }))
}

/// The address by which clients know a place.
pub fn address_of(place: Place) -> String {
    format!("{place}:3000")
}

fn place_at(address: &str) -> Place {
    address.split(':').next().and_then(|place| place.parse().ok()).unwrap_or_default()
}
