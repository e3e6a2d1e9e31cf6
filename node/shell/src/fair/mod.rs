//! Fair sharing of the node's resources among clients: a [`Budget`] rejects at its limit, and a
//! [`FairSemaphore`] queues.
//!
//! Shares exist on three levels. A principal has one, however many machines it uses. A *client* is a
//! principal at an IP address, however many connections it opens. A single connection has a share too,
//! because clients behind a proxy look alike, and HTTP/2 lets one connection make thousands of requests.

mod budget;
mod semaphore;

pub use budget::{Attribution, Budget, Claim};
pub use semaphore::{FairPermit, FairSemaphore};

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::net::IpAddr;
use tokio::net::TcpStream;

/// An identifier of an open client connection.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct ConnectionId(u64);

impl ConnectionId {
    /// Identifies an open connection.
    pub fn of(stream: &TcpStream) -> ConnectionId {
        ConnectionId(hash((stream.peer_addr().ok(), stream.local_addr().ok())))
    }
}

/// The principal, the client and the connection to which the use of a resource is charged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Holder {
    principal: u64,
    client: u64,
    /// The connection of the request.
    pub connection: ConnectionId,
}

impl Holder {
    /// Identifies a caller by its principal, its client's address and its connection.
    pub fn new(principal: &str, address: Option<IpAddr>, connection: ConnectionId) -> Holder {
        let principal = hash(principal);
        Holder { principal, client: hash((principal, address)), connection }
    }

    /// Returns an anonymous holder with numbers in place of an address and a connection.
    #[cfg(any(test, feature = "testing"))]
    pub fn numbered(client: u64, connection: u64) -> Holder {
        Holder { principal: 0, client, connection: ConnectionId(connection) }
    }

    fn shares(self) -> [Share; 3] {
        [Share::Connection(self.connection), Share::Client(self.client), Share::Principal(self.principal)]
    }
}

/// The owner of a share.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Share {
    Connection(ConnectionId),
    Client(u64),
    Principal(u64),
}

fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}
