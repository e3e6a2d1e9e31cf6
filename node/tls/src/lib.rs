//! The cluster key, the connections that it protects, between nodes and to clients, and what proves who a caller is.
//!
//! Whoever has the key is a node of this installation. Nothing else counts: no names, no addresses and no dates. So there is
//! nothing to distribute but one file, and no connection between members fails because something has expired or a clock is wrong.
//! For the same reason, nodes show each other the bare public key ([RFC 7250]) and no certificates; only clients get those.
//!
//! This crate knows neither Raft nor HTTP, and reads no files.
//!
//! [RFC 7250]: https://www.rfc-editor.org/rfc/rfc7250

pub mod clients;
pub mod jwt;
pub mod key;
mod pace;
pub mod peers;
pub mod provided;
pub mod socket;
pub mod token;

pub use clients::{ClientTls, FallbackRejected, HeldKey, Protocols, ca_certificates};
pub use key::{ClusterKeys, KeyError, KeyId, new_key};
pub use peers::{Accepted, PeerTls, Stream, accept, connect};
pub use provided::{Authorities, OwnCertificate, Provided};
pub use socket::Socket;
