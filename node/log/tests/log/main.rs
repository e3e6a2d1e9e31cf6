//! Integration tests of the write-ahead log, on simulated and real disks.

mod faults;
mod golden;
mod model;
mod power;
mod real;
mod sim;
mod support;
mod torture;
