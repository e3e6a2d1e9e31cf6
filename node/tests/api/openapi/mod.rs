//! The generator of `docs/openapi.json` (OpenAPI 3.1), which the node serves at `/openapi.json`.
//!
//! A test generates it from the code: paths and methods from the routes, parameters from the lists that the handlers use to
//! parse queries, problems from [`balsa_wire::problem::all_codes`], schemas from the types in `balsa-wire`. The node serves the
//! bytes of `docs/openapi.json`, which the test compares with the generated document. So none of this is in the binary.
//!
//! - `document`: the whole document, and the test
//! - `operation`: a single operation, and what all have in common
//! - `parameters`, `schemas`: the parts to which operations refer
//! - `keys`, `coordination`, `access`, `cluster`: the operations

mod access;
mod cluster;
mod coordination;
mod document;
mod keys;
mod operation;
mod parameters;
mod schemas;
