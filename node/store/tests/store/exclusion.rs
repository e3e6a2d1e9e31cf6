//! A seeded test of what the holder of a name expects: nobody else holds it through either API, its key ends
//! with its lock and replaces no permanent key, and its fenced writes end with the lock too.

use std::collections::BTreeSet;

use balsa_store::EXCLUSION_LEVEL;
use balsa_store::command::{
    AcquireLock, Command, CommandResult, Conditional, EtcdOp, EtcdOpKind, EtcdPut, EtcdTxn, Fence,
    GrantLease, Operation, RejectReason, RevokeLease, lease_id,
};
use proptest::prelude::*;

use crate::common::rig::{MemoryDisk, Rig};
use crate::common::{delete, put, text};

const NAME: &str = "lock";

#[derive(Clone, Copy, Debug)]
enum Action {
    Elect,
    LockThroughEtcd,
    /// The contender at this position ends its lease.
    Leave(usize),
    PutHolderKey,
    DeleteHolderKey,
    /// Writes with the token of the candidate at this position among all that there ever were.
    FencedPut(usize),
    Restart,
}

/// The state that users expect.
#[derive(Default)]
struct Expected {
    /// The leases and tokens of the HTTP API's candidates, with the leader first.
    candidates: Vec<(u64, u64)>,
    etcd_leases: Vec<u64>,
    tokens: Vec<u64>,
    /// The lease of the key [`NAME`], if it exists. It is 0 for a permanent key.
    key: Option<u64>,
}

impl Expected {
    fn elect(&mut self, rig: &mut Rig<MemoryDisk>) {
        let lease = grant(rig);
        let (name, key, value) = (text(NAME), text(NAME), text("1"));
        let request = AcquireLock { name, lease, wait_ms: 60_000, key, value, ..AcquireLock::default() };
        let result = rig.run(Operation::AcquireLock(request));

        if !self.etcd_leases.is_empty() {
            assert_eq!(result, rejection(RejectReason::HeldThroughEtcd));
        } else if self.key == Some(0) {
            assert_eq!(result, rejection(RejectReason::PermanentKey));
        } else {
            let CommandResult::LockQueued(queued) = result else { panic!("{result:?}") };
            if self.candidates.is_empty() {
                self.key = Some(lease);
            }
            self.candidates.push((lease, queued.token));
            self.tokens.push(queued.token);
        }
    }

    fn lock_through_etcd(&mut self, rig: &mut Rig<MemoryDisk>) {
        // The etcd API shows the number of such a lease as a negative ID.
        let lease = grant(rig);
        let key = text(&format!("{NAME}/-{:x}", lease_id(lease).unsigned_abs()));
        let put = EtcdPut { key, lease, ..EtcdPut::default() };
        let then = vec![EtcdOp::from(EtcdOpKind::Put(put))];
        let txn = EtcdTxn::of([EtcdOpKind::Choose(Conditional { then, ..Conditional::default() })]);
        let is_rejected = rig.run(Operation::EtcdTxn(txn)) == rejection(RejectReason::HeldThroughHttp);

        assert_eq!(is_rejected, !self.candidates.is_empty());
        if !is_rejected {
            self.etcd_leases.push(lease);
        }
    }

    fn leave(&mut self, rig: &mut Rig<MemoryDisk>, position: usize) {
        let lease = if position < self.etcd_leases.len() {
            self.etcd_leases.remove(position)
        } else if position < self.candidates.len() {
            self.candidates.remove(position).0
        } else {
            return;
        };
        rig.run(Operation::RevokeLease(RevokeLease { lease, keys_max: 10 }));

        if position == 0 && self.key == Some(0) {
            self.candidates.clear();
        } else if position == 0 {
            self.key = self.candidates.first().map(|(lease, _)| *lease);
        }
    }

    fn fenced_put(&self, rig: &mut Rig<MemoryDisk>, position: usize) {
        let Some(&token) = self.tokens.iter().rev().nth(position) else { return };
        let fences = vec![Fence { name: text(NAME), token }];
        let result = rig.apply(0, &Command { fences, ..Command::of(put("result", "1")) }).result;

        let leads = self.candidates.first().is_some_and(|(_, leader)| *leader == token);
        assert_eq!(result != Some(rejection(RejectReason::LockLost)), leads);
    }

    fn check(&self, rig: &mut Rig<MemoryDisk>) {
        let view = rig.view();
        let tokens: BTreeSet<u64> = view.lock(NAME.as_bytes()).map(|request| request.token).collect();
        assert_eq!(tokens, self.candidates.iter().map(|(_, token)| *token).collect());
        assert_eq!(view.get(NAME.as_bytes()).unwrap().map(|value| value.lease), self.key);
    }
}

fn grant(rig: &mut Rig<MemoryDisk>) -> u64 {
    match rig.run(Operation::GrantLease(GrantLease { ttl_ms: 60_000, number: 0 })) {
        CommandResult::LeaseActive(active) => active.lease,
        other => panic!("{other:?}"),
    }
}

fn rejection(reason: RejectReason) -> CommandResult {
    CommandResult::Rejection(reason.into())
}

fn any_action() -> impl Strategy<Value = Action> {
    prop_oneof![
        4 => Just(Action::Elect),
        2 => Just(Action::LockThroughEtcd),
        6 => prop_oneof![Just(0), 0usize..3].prop_map(Action::Leave),
        2 => Just(Action::PutHolderKey),
        2 => Just(Action::DeleteHolderKey),
        3 => (0usize..4).prop_map(Action::FencedPut),
        1 => Just(Action::Restart),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_name_has_one_holder(actions in prop::collection::vec(any_action(), 1..40)) {
        let mut rig = Rig::at_level(balsa_store::StoreConfig::default(), EXCLUSION_LEVEL);
        let mut expected = Expected::default();
        for action in actions {
            match action {
                Action::Elect => expected.elect(&mut rig),
                Action::LockThroughEtcd => expected.lock_through_etcd(&mut rig),
                Action::Leave(position) => expected.leave(&mut rig, position),
                Action::PutHolderKey => {
                    rig.run(put(NAME, "2"));
                    expected.key.get_or_insert(0);
                }
                Action::DeleteHolderKey => {
                    rig.run(delete(NAME));
                    expected.key = None;
                }
                Action::FencedPut(position) => expected.fenced_put(&mut rig, position),
                Action::Restart => rig.restart(),
            }
            expected.check(&mut rig);
        }
    }
}
