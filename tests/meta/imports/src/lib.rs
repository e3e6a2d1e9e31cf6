//! Checks the module structure of every workspace crate outside `tests/`.
//!
//! Sibling modules must not import each other in a cycle. A directory counts as one module, so a cycle
//! between two directories is reported even if no single file is part of one. There are two exceptions: a
//! module and its own children, and files that all define or extend (`impl T`) the same type. Code under
//! `#[cfg(test)]` is ignored.
//!
//! Run it with `cargo test -p balsa-imports`. Set `BALSA_TREE` to check another checkout.

#![cfg(test)]

mod graph;
mod modules;

mod fixtures;
mod product;
