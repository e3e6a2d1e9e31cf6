//! Checks that expired keys, leases and lock requests leak no memory.
//!
//! This test has its own binary, because it counts all allocations of the process.

use std::alloc::System;
use std::sync::Arc;

use balsa_store::command::{
    self, AcquireLock, Command, CommandResult, Compact, Expire, GrantLease, Operation, Put, ReleaseLock,
    RevokeLease,
};
use balsa_store::{MemoryRows, Store, StoreConfig};
use bytes::Bytes;
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// The number of keys with their own lease, of keys with a shared lease, and of lock requests in each round.
const KEYS: u64 = 2_000;
const TTL_MS: u64 = 1_000;

/// Returns the number of live allocations.
fn pieces() -> i64 {
    let stats = ALLOCATOR.stats();
    stats.allocations as i64 - stats.deallocations as i64
}

struct Bench {
    store: Store,
    now_ms: u64,
}

impl Bench {
    fn apply(&mut self, operation: Operation) -> CommandResult {
        let entry = command::stamp(command::encode(&Command::of(operation)), self.now_ms);
        let reply = self.store.apply(self.store.applied_index() + 1, &entry).unwrap();
        self.store.publish();
        reply.result.unwrap()
    }

    fn put(&mut self, number: u64, lease: u64, ttl_ms: u64) {
        let key = Bytes::from(format!("{ttl_ms}/{number:06}"));
        self.apply(Operation::Put(Put { key, value: Bytes::from("1"), lease, ttl_ms, ..Put::default() }));
    }

    /// Creates, reads and expires leases, keys and locks. Every round uses the same keys, so the state does
    /// not grow.
    fn round(&mut self) {
        let CommandResult::LeaseActive(shared) =
            self.apply(Operation::GrantLease(GrantLease { ttl_ms: TTL_MS, number: 0 }))
        else {
            panic!("no lease")
        };
        for number in 0..KEYS {
            self.put(number, 0, TTL_MS);
            self.put(number, shared.lease, 0);
            let name = Bytes::from("lock");
            let asked = AcquireLock { name, ttl_ms: TTL_MS, wait_ms: TTL_MS, ..AcquireLock::default() };
            self.apply(Operation::AcquireLock(asked));
        }
        let view = self.store.reader().view();
        assert_eq!(view.leases_above(0, usize::MAX).len() as u64, KEYS + 2);
        assert_eq!(view.keys_of_lease(shared.lease, usize::MAX).len() as u64, KEYS);
        let places: Vec<u64> = view.lock(b"lock").map(|place| place.token).collect();
        assert_eq!(places.len() as u64, KEYS);
        for token in &places[..places.len() / 2] {
            view.lock_standing(&Bytes::from("lock"), *token);
            self.apply(Operation::ReleaseLock(ReleaseLock { name: Bytes::from("lock"), token: *token }));
        }
        drop(view);
        self.apply(Operation::RevokeLease(RevokeLease { lease: shared.lease, keys_max: 10 }));
        self.now_ms += 2 * TTL_MS;
        while self.store.leader_hints().due_ms.is_some() {
            self.now_ms += 2 * TTL_MS;
            self.apply(Operation::Expire(Expire { limit: 100 }));
        }
        let stats = self.store.stats();
        assert_eq!((stats.leases, stats.leased_keys, stats.lock_places), (0, 0, 0));
        let revision = self.store.position().revision;
        self.apply(Operation::Compact(Compact::at(revision)));
        while let Some(job) = self.store.force_rotate() {
            let index = job.run().unwrap();
            self.store.handle_flushed(index).unwrap();
        }
    }
}

#[test]
fn expired_leases_and_locks_leak_no_memory() {
    let store = Store::open(Arc::new(MemoryRows::new()), StoreConfig::default()).unwrap();
    let mut bench = Bench { store, now_ms: 0 };
    let mut after = [0; 4];
    for in_use in &mut after {
        bench.round();
        *in_use = pieces();
    }
    // Allow a little growth in live allocations, because lock-free maps free memory with a delay.
    let grown = after[3] - after[1];
    assert!(grown < KEYS as i64 / 10, "{grown} more pieces of memory after two rounds: {after:?}");
}
