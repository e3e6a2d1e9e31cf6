//! The generator of `docs/openapi.json` (OpenAPI 3.1), which the node serves at `/openapi.json`.
//!
//! The document is derived from the code: paths and methods from the routes, parameters from the lists that
//! the handlers use to parse queries, errors from [`balsa_wire::problem::all_codes`], and schemas from the
//! types in `balsa-wire`. A test compares the result with the committed file. The node embeds only that file,
//! so the generator is not part of the binary.
//!
//! - `document`: assembles the document, and tests it
//! - `operation`: a builder for one operation
//! - `parameters`, `schemas`: the shared components
//! - `keys`, `coordination`, `access`, `cluster`: the operations

mod access;
mod cluster;
mod coordination;
mod document;
mod keys;
mod operation;
mod parameters;
mod schemas;
