//! Integration tests of the linearizability checker.

mod by_hand;
mod laws;
mod testdata;
