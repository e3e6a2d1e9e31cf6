//! A seeded model test of one destination that several clusters share, with restores, outages, restarts and
//! wrong clocks.
//!
//! The model knows every intact backup, and which backups each cluster's data contains. `BALSA_MODEL_SEEDS`
//! sets the number of histories.

mod store;

use super::*;
use balsa_random::Random;
use balsa_wire::backup::Origin;
use std::collections::{BTreeMap, HashMap, HashSet};
use store::{Fault, Store};

const FAULTS: [Fault; 4] = [Fault::Rejected, Fault::ResponseLost, Fault::Outage, Fault::Corrupted];
const HOUR_MS: u64 = 3_600_000;
const NODES: usize = 3;
const NO_HOLDS: &str = "last=1,hourly=2,daily=0,weekly=0,drop_days=0";

struct Cluster {
    ancestry: Ancestry,
    /// The backups of other clusters whose data this cluster started with, or that its restore skipped as
    /// damaged.
    inherited: HashSet<BackupName>,
    revision: u64,
    keys: u64,
    /// How far each node's clock is ahead, and its view of the destination.
    nodes: [(u64, Destination); NODES],
}

struct World {
    random: Random,
    store: Store,
    now_ms: u64,
    retention: Retention,
    clusters: BTreeMap<u64, Cluster>,
    running: Vec<u64>,
    /// The contents that each backup should have.
    written: BTreeMap<String, Vec<u8>>,
    key_counts: HashMap<BackupName, u64>,
    /// The numbers of restores that followed a chain, and that met a fork.
    chains: u64,
    forks: u64,
    /// The number of times that a hold was checked.
    holds: u64,
}

impl World {
    fn new(seed: u64) -> World {
        let mut random = Random::new(seed);
        let retention = random.pick(&["", "last=1,hourly=0,daily=0,weekly=0", NO_HOLDS]).parse().unwrap();
        let mut world = World {
            random,
            store: Store::default(),
            now_ms: 1_000 * HOUR_MS,
            retention,
            clusters: BTreeMap::new(),
            running: Vec::new(),
            written: BTreeMap::new(),
            key_counts: HashMap::new(),
            chains: 0,
            forks: 0,
            holds: 0,
        };
        world.start(Ancestry::default(), HashSet::new(), 0);
        world
    }

    fn connect(&self) -> Destination {
        Destination::on(Location::Local("model".into()), Box::new(self.store.clone()))
    }

    fn catalog(&self) -> Catalog {
        Catalog::from_listing(&self.store.0.borrow().listing())
    }

    fn is_intact(&self, backup: &Backup) -> bool {
        let name = backup.name.to_string();
        self.store.0.borrow().files[&name] == self.written[&name]
    }

    fn start(&mut self, ancestry: Ancestry, inherited: HashSet<BackupName>, revision: u64) {
        let nodes = [(); NODES]
            .map(|()| (*self.random.pick(&[0, 0, 60_000, 2 * HOUR_MS, 900 * HOUR_MS]), self.connect()));
        let id = self.clusters.len() as u64 + 1;
        self.clusters.insert(id, Cluster { ancestry, inherited, revision, keys: 100, nodes });
        self.running.push(id);
    }

    fn step(&mut self) {
        self.now_ms += self.random.between(1, 3 * HOUR_MS);
        let (before, files) = (self.catalog(), self.store.0.borrow().files.clone());
        let (id, node) = (*self.random.pick(&self.running), self.random.below(NODES as u64) as usize);
        match self.random.below(40) {
            0..5 => self.restore(),
            5 => self.start(Ancestry::default(), HashSet::new(), 0),
            6 => self.store.0.borrow_mut().forbids_deletion ^= true,
            7..10 => self.clusters.get_mut(&id).unwrap().nodes[node].1 = self.connect(),
            _ => {
                let taken = self.back_up(id, node);
                assert!(
                    taken.is_ok() || self.store.0.borrow().fault.is_some(),
                    "backups have stopped: {taken:?}"
                );
            }
        }
        self.store.0.borrow_mut().is_down = false;

        let after = self.catalog();
        let newest = |catalog: &Catalog| {
            catalog.of(id).find(|backup| backup.is_verified).map(|backup| backup.name.revision)
        };
        assert!(newest(&after) >= newest(&before), "cluster {id} has lost its newest verified backup");
        assert!(
            after.backups.iter().all(|backup| !backup.is_verified || self.is_intact(backup)),
            "a bad backup counts as verified"
        );
        self.check_holds(id, &before, &after);
        let own = format!("Z-{id:016x}-");
        assert!(
            files.keys().all(|name| name.contains(&own) || self.store.0.borrow().files.contains_key(name)),
            "another cluster's file is gone"
        );
    }

    /// Checks that the backups on both sides of a drop survive until their hold ends by any clock.
    fn check_holds(&mut self, id: u64, before: &Catalog, after: &Catalog) {
        let now_ms =
            self.now_ms + self.clusters[&id].nodes.iter().map(|(skew_ms, _)| *skew_ms).max().unwrap_or(0);
        let verified: Vec<&Backup> = before.of(id).filter(|backup| backup.is_verified).collect();
        for pair in verified.windows(2).filter(|pair| pair[1].held_until_ms > Some(now_ms)) {
            self.holds += 1;
            for Backup { name, .. } in pair {
                assert!(after.of(id).any(|backup| backup.name == *name), "{name} is gone despite a hold");
            }
        }
    }

    /// Takes the steps of a node's scheduler.
    fn back_up(&mut self, id: u64, node: usize) -> Result<(), Error> {
        let cluster = self.clusters.get_mut(&id).unwrap();
        if self.random.chance(700) {
            (cluster.revision, cluster.keys) = (cluster.revision + 1, self.random.below(100));
        }
        let (skew_ms, destination) = &mut cluster.nodes[node];
        let (time_ms, node, revision) = (self.now_ms + *skew_ms, node as u64, cluster.revision);
        let (schedule, catalog) = (
            Schedule { interval_ms: HOUR_MS, is_encrypted: false, cluster: id, node },
            destination.catalog()?,
        );
        let _ = destination.discard(&catalog, &schedule.abandoned(&catalog, time_ms, |_| true));
        if schedule.due_ms(&catalog, time_ms, |_| true) <= time_ms {
            let bytes = contents_of(revision, cluster.keys, &cluster.ancestry, VALUE.into());
            self.written.insert(BackupName { revision, ..backup(id, time_ms) }.to_string(), bytes.clone());
            self.key_counts.insert(BackupName { revision, ..backup(id, time_ms) }, cluster.keys);
            let new = NewBackup {
                claim: ClaimName { time_ms, cluster: id, node },
                revision,
                ..new_backup(id, time_ms)
            };
            let taken = destination.write(&new, [Ok(bytes)].into_iter(), verify)?;
            let previous = catalog.of(id).find(|backup| backup.is_verified).map(|backup| backup.name);
            let is_drop = previous.is_some_and(|name| {
                (name.revision, name.time_ms) < (revision, time_ms)
                    && self.key_counts[&name] > 2 * cluster.keys
            });
            let _ = destination.prune(taken, self.retention, None, drop);
            if is_drop && self.retention != NO_HOLDS.parse().unwrap() {
                assert!(
                    self.catalog().of(id).any(|backup| Some(backup.name) == previous),
                    "the backup before a drop is gone"
                );
            }
        }
        Ok(())
    }

    /// Restores after a disaster, or makes a copy. An operator may choose the cluster and the time.
    fn restore(&mut self) {
        let mut catalog = self.catalog();
        let chosen = (!catalog.backups.is_empty() && self.random.chance(300))
            .then(|| self.random.pick(&catalog.backups).name);
        let options = ReadOptions {
            cluster: chosen.map(|name| name.cluster),
            at_ms: chosen.map(|name| name.time_ms),
            ..ReadOptions::default()
        };
        catalog.backups.retain(|backup| options.at_ms.is_none_or(|at_ms| backup.name.time_ms <= at_ms));
        // Only a cluster whose data contains all other clusters' backups may be restored without a choice.
        let has_everything = |id: &u64| {
            catalog
                .backups
                .iter()
                .all(|backup| backup.name.cluster == *id || self.clusters[id].contains(backup.name))
        };
        let wanted =
            options.cluster.or(catalog.newest_of_each().iter().map(|name| name.cluster).find(has_everything));
        let expected = wanted.and_then(|id| catalog.of(id).find(|backup| self.is_intact(backup)));
        let restored = Source::from(self.connect()).read_newest_good(
            options,
            |_| {},
            |download| {
                download.verify().map(|_| (download.location().to_string(), download.origin.take().unwrap()))
            },
        );
        let (location, origin) = match restored {
            Ok(restored) => restored,
            Err(error) => {
                assert!(
                    expected.is_none() || error.to_string() == "the store has failed",
                    "{error}, instead of {expected:?}"
                );
                assert!(error.kind() != ErrorKind::Empty || catalog.backups.is_empty());
                self.forks += u64::from(error.kind() == ErrorKind::Conflict);
                return;
            }
        };
        assert_eq!(Some(location), expected.map(|backup| format!("model/{}", backup.name)));
        let name = expected.unwrap().name;
        self.chains += u64::from(chosen.is_none() && catalog.newest_of_each().len() > 1);
        let parent = &self.clusters[&name.cluster];
        let (ancestry, mut inherited) = (parent.ancestry.clone().child(origin), parent.inherited.clone());
        inherited.extend(catalog.of(name.cluster).map(|backup| backup.name));
        inherited.extend(
            self.catalog().of(name.cluster).map(|backup| backup.name).skip_while(|newer| *newer != name),
        );
        if self.random.chance(700) {
            self.running.clear();
        }
        self.start(ancestry, inherited, name.revision + 1_000_000);
    }
}

impl Cluster {
    /// A later backup of an idle ancestor counts too if its clock is behind, because it holds nothing new.
    fn contains(&self, name: BackupName) -> bool {
        let is_repeated = |origin: &Origin| {
            parse_cluster(&origin.cluster) == Ok(name.cluster)
                && origin.revision == name.revision
                && origin.time_ms > name.time_ms
        };
        self.inherited.contains(&name) || self.ancestry.origins.iter().any(is_repeated)
    }
}

fn seeds() -> u64 {
    std::env::var("BALSA_MODEL_SEEDS").map_or(100, |seeds| seeds.parse().unwrap())
}

#[test]
fn histories_with_many_failures_keep_the_guarantees() {
    let (mut chains, mut forks, mut holds) = (0, 0, 0);
    for seed in 0..seeds() {
        println!("seed {seed}");
        let mut world = World::new(seed);
        for _ in 0..50 {
            let call = world.store.0.borrow().calls + world.random.between(1, 14);
            world.store.0.borrow_mut().fault =
                world.random.chance(500).then(|| (call, *world.random.pick(&FAULTS)));
            world.step();
        }
        (chains, forks, holds) = (chains + world.chains, forks + world.forks, holds + world.holds);
    }
    assert!(chains > 0 && forks > 0 && holds > 0, "{chains} chains, {forks} forks, {holds} holds");
}

#[test]
fn any_single_call_may_fail_in_any_way() {
    for seed in 0..seeds().div_ceil(50) {
        let run = |fault| {
            println!("seed {seed}, {fault:?}");
            let mut world = World::new(seed);
            world.store.0.borrow_mut().fault = fault;
            (0..16).for_each(|_| world.step());
            world.store.0.borrow().calls
        };
        for call in 1..=run(None) {
            for fault in FAULTS {
                run(Some((call, fault)));
            }
        }
    }
}
