//! The workload: the objects of a Kubernetes cluster, and the schedule of writes to them.
//!
//! | resource | size | writes per second with N nodes |
//! | --- | --- | --- |
//! | node leases | 600 B | N/10 updates |
//! | nodes | 15 kB | N/300 updates |
//! | pods | 4 to 10 kB | N/500 new pods, each with a create, 14 updates and a delete in its life |
//! | events | 600 B | N/100 creates, which is five for each new pod |

use balsa_harness::random::Random;
use bytes::{BufMut, Bytes};
use std::time::Duration;

const NAMESPACES: u64 = 100;
const WRITES_PER_POD: u64 = 16;
/// The number of updates that follow a pod's creation. The remaining updates precede its deletion.
const STARTUP_UPDATES: u64 = 10;
/// The number of pods that are created between two updates of one pod.
const UPDATE_SPACING: u64 = 10;
/// The size of the random data that values are cut from. It is far larger than a storage engine's compression
/// block.
const POOL_BYTES: usize = 8 << 20;

/// The parameters of a run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Workload {
    /// The number of Kubernetes nodes.
    pub(super) nodes: u64,
    pub(super) pods_per_node: u64,
    /// How many times every object is overwritten before the measurement.
    pub(super) overwrites: u32,
    /// The duration of the measurement, without the warm-up.
    pub(super) duration: Duration,
    pub(super) seed: u64,
}

/// A kind of Kubernetes object.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Resource {
    Leases,
    Nodes,
    Pods,
    Events,
}

/// A Kubernetes object. The objects of each resource are numbered from 0.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct Object {
    pub(super) resource: Resource,
    pub(super) number: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Action {
    Create,
    Update,
    Delete,
}

/// A scheduled write.
#[derive(Clone, Copy, Debug)]
pub(super) struct Write {
    /// The time at which the write is due, from the start of the warm-up.
    pub(super) at: Duration,
    pub(super) object: Object,
    pub(super) action: Action,
}

impl Workload {
    /// Returns the number of pods, which stays constant because each new pod replaces the oldest one.
    pub(super) fn pods(self) -> u64 {
        self.nodes * self.pods_per_node
    }

    /// Returns how long the load runs before the measurement starts. During this time, the servers drop the
    /// large log entries of the fill from their memory.
    pub(super) fn warm_up(self) -> Duration {
        self.duration / 15
    }

    /// Returns the time between compactions. The API server's five minutes would put none inside the
    /// measurement.
    pub(super) fn compaction_interval(self) -> Duration {
        self.duration / 5
    }

    /// Returns the objects that exist before the first scheduled write.
    pub(super) fn initial_objects(self) -> impl Iterator<Item = Object> {
        [(Resource::Leases, self.nodes), (Resource::Nodes, self.nodes), (Resource::Pods, self.pods())]
            .into_iter()
            .flat_map(|(resource, count)| (0..count).map(move |number| Object { resource, number }))
    }

    /// Returns the writes of the warm-up and the measurement, ordered by time.
    pub(super) fn schedule(self) -> Vec<Write> {
        let end = self.warm_up() + self.duration;
        let mut writes = Vec::new();
        for resource in Resource::ALL {
            let period = resource.write_interval_per_node();
            let all = (0..).map(|nth| {
                let (number, action) = self.nth_write(resource, nth);
                let at = period.mul_f64((nth as f64 + 0.5) / self.nodes as f64);
                Write { at, object: Object { resource, number }, action }
            });
            writes.extend(all.take_while(|write| write.at < end));
        }
        writes.sort_by_key(|write| write.at);
        writes
    }

    /// Returns the object number and the action of a resource's `nth` write.
    fn nth_write(self, resource: Resource, nth: u64) -> (u64, Action) {
        match resource {
            Resource::Leases | Resource::Nodes => (nth % self.nodes, Action::Update),
            Resource::Events => (nth, Action::Create),
            Resource::Pods => {
                // Each round creates a pod, updates some starting and some terminating pods, and deletes the
                // oldest pod.
                let (oldest, step) = (nth / WRITES_PER_POD, nth % WRITES_PER_POD);
                let newest = oldest + self.pods();
                match step {
                    0 => (newest, Action::Create),
                    1..=STARTUP_UPDATES => (newest - step * UPDATE_SPACING, Action::Update),
                    _ if step == WRITES_PER_POD - 1 => (oldest, Action::Delete),
                    _ => (oldest + (step - STARTUP_UPDATES) * UPDATE_SPACING, Action::Update),
                }
            }
        }
    }
}

impl Resource {
    pub(super) const ALL: [Resource; 4] =
        [Resource::Leases, Resource::Nodes, Resource::Pods, Resource::Events];

    pub(super) fn prefix(self) -> &'static str {
        match self {
            Resource::Leases => "/registry/leases/",
            Resource::Nodes => "/registry/minions/",
            Resource::Pods => "/registry/pods/",
            Resource::Events => "/registry/events/",
        }
    }

    /// Returns the first key after all keys with the resource's prefix.
    pub(super) fn range_end(self) -> String {
        format!("{}0", self.prefix().trim_end_matches('/'))
    }

    /// Returns the average time between two writes to this resource that one Kubernetes node causes.
    fn write_interval_per_node(self) -> Duration {
        match self {
            Resource::Leases => Duration::from_secs(10),
            Resource::Nodes => Duration::from_secs(300),
            Resource::Pods => Duration::from_secs(500) / WRITES_PER_POD as u32,
            Resource::Events => Duration::from_secs(100),
        }
    }
}

impl Object {
    /// Returns the object's key. Names contain a hash, so that consecutive writes are not in key order.
    pub(super) fn key(self) -> String {
        let (prefix, number, hash) = (self.resource.prefix(), self.number, Random::new(self.number).draw());
        let (namespace, short_hash) = (hash % NAMESPACES, hash >> 32);
        match self.resource {
            Resource::Leases => format!("{prefix}kube-node-lease/worker-{short_hash:08x}-{number}"),
            Resource::Nodes => format!("{prefix}worker-{short_hash:08x}-{number}"),
            Resource::Pods => format!("{prefix}team-{namespace}/service-{short_hash:08x}-{number}"),
            Resource::Events => {
                format!("{prefix}team-{namespace}/service-{short_hash:08x}-{number}.{hash:016x}")
            }
        }
    }

    pub(super) fn value_bytes(self) -> usize {
        match self.resource {
            Resource::Leases | Resource::Events => 600,
            Resource::Nodes => 15_000,
            Resource::Pods => Random::new(self.number).between(4_000, 10_000) as usize,
        }
    }
}

/// A generator of incompressible values. It copies from a pool of random bytes, which takes little CPU time
/// from the servers.
pub(super) struct Values {
    pool: Bytes,
    random: Random,
}

impl Values {
    pub(super) fn new(seed: u64) -> Values {
        let mut random = Random::new(seed);
        let mut pool = Vec::with_capacity(POOL_BYTES);
        while pool.len() < POOL_BYTES {
            pool.put_u64(random.draw());
        }
        Values { pool: pool.into(), random }
    }

    /// Returns a new value for an object.
    pub(super) fn draw(&mut self, object: Object) -> Bytes {
        let length = object.value_bytes();
        let start = self.random.below((POOL_BYTES - length) as u64) as usize;
        self.pool.slice(start..start + length)
    }
}

/// Replaces the first bytes of a value with the time at which it is sent.
pub(super) fn with_timestamp(value: &[u8], sent: Duration) -> Bytes {
    let timestamp = (sent.as_micros() as u64).to_be_bytes();
    [&timestamp, &value[timestamp.len()..]].concat().into()
}

/// Returns the time that [`with_timestamp`] stored, or `None` for the empty value of a deletion.
pub(super) fn timestamp(value: &[u8]) -> Option<Duration> {
    value.first_chunk().map(|bytes| Duration::from_micros(u64::from_be_bytes(*bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    const FULL: Workload = Workload {
        nodes: 5_000,
        pods_per_node: 30,
        overwrites: 3,
        duration: Duration::from_secs(300),
        seed: 1,
    };

    #[test]
    fn the_full_workload_has_the_documented_rates_and_more_than_a_gibibyte() {
        let mut writes = FULL.schedule();
        assert!(writes.is_sorted_by_key(|write| write.at));
        writes.retain(|write| write.at >= FULL.warm_up());
        let count = |resource| writes.iter().filter(|write| write.object.resource == resource).count();
        assert_eq!(Resource::ALL.map(count), [150_000, 5_000, 48_000, 15_000]);
        assert!(FULL.initial_objects().map(Object::value_bytes).sum::<usize>() > 1 << 30);
    }

    #[test]
    fn a_pod_is_created_updated_14_times_and_deleted() {
        let workload =
            Workload { nodes: 200, pods_per_node: 1, duration: Duration::from_secs(2_000), ..FULL };
        let mut live: HashSet<String> = workload.initial_objects().map(Object::key).collect();
        let mut life = Vec::new();
        for Write { object, action, .. } in workload.schedule() {
            let valid = match action {
                Action::Create => live.insert(object.key()),
                Action::Update => live.contains(&object.key()),
                Action::Delete => live.remove(&object.key()),
            };
            assert!(valid, "{action:?} of {object:?}");
            if object == (Object { resource: Resource::Pods, number: 300 }) {
                life.push(action);
            }
        }
        assert_eq!(life, [&[Action::Create][..], &[Action::Update; 14], &[Action::Delete]].concat());
    }
}
