//! The tests that inject faults into disks and networks. They need the feature `suites`.

mod copies;
mod damage;
mod degraded;
mod disk_faults;
mod integrity;
mod nemesis;
mod power;
mod read_faults;
mod revisions;
mod snapshots;
mod storage;
