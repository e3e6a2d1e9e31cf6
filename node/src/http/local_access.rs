//! Whether a caller on this machine counts as an administrator (`local_access`).
//!
//! That is for Pods, where only Kubernetes' administrators can open a connection from inside (`kubectl port-forward`). A proxy in
//! the same Pod would make strangers local, so nobody counts while another program there listens for other machines. Nor
//! does anybody where that cannot be found out.

use super::origin::is_nobodys_name;
use hyper::header::{HOST, HeaderMap};
use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// How long a look at the other programs is good for.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// The state of a listening socket.
const LISTENS: &str = "0A";
/// Where Linux has its tables of sockets. `/proc/net` is missing under systemd's `ProcSubset=pid`.
const TABLES: &str = "/proc/self/net";
/// About one row. The kernel searches its connections for as many rows as are asked for.
const READ_BYTES: usize = 256;

/// See above.
#[derive(Debug)]
pub struct LocalAccess {
    /// The inodes of the sockets on which this node listens. Another program may have the same ports at another address.
    own: Vec<u64>,
    since: Instant,
    /// When the next look is due, in ms after `since`.
    due_ms: AtomicU64,
    is_alone: AtomicBool,
}

impl LocalAccess {
    /// For a node that listens on these sockets.
    pub fn new(listeners: impl IntoIterator<Item = impl AsFd>) -> LocalAccess {
        let own: Vec<u64> = listeners.into_iter().flat_map(rustix::fs::fstat).map(|it| it.st_ino).collect();
        if let Err(error) = has_foreign_listener(Path::new(TABLES), &own) {
            tracing::warn!(%error, "local_access admits nobody: cannot read in {TABLES} which programs listen here");
        }
        let (due_ms, is_alone) = (AtomicU64::new(0), AtomicBool::new(false));
        LocalAccess { own, since: Instant::now(), due_ms, is_alone }
    }

    /// Whether a local caller with these headers is an administrator.
    pub(super) fn admits(&self, headers: &HeaderMap) -> bool {
        headers.get(HOST).is_none_or(|host| is_nobodys_name(host.as_bytes())) && self.is_alone()
    }

    fn is_alone(&self) -> bool {
        let now_ms = u64::try_from(self.since.elapsed().as_millis()).unwrap_or(u64::MAX);
        if now_ms >= self.due_ms.load(Ordering::Relaxed) {
            let alone = matches!(has_foreign_listener(Path::new(TABLES), &self.own), Ok(false));
            self.is_alone.store(alone, Ordering::Relaxed);
            self.due_ms.store(now_ms + LOOK_INTERVAL.as_millis() as u64, Ordering::Relaxed);
        }
        self.is_alone.load(Ordering::Relaxed)
    }
}

/// Whether the tables in this folder have a socket that listens for other machines, and is none of these.
fn has_foreign_listener(tables: &Path, own: &[u64]) -> io::Result<bool> {
    for name in ["tcp", "tcp6"] {
        let table = match File::open(tables.join(name)) {
            Err(error) if name == "tcp6" && error.kind() == ErrorKind::NotFound => break, // a kernel without IPv6
            table => BufReader::with_capacity(READ_BYTES, table?),
        };
        for row in table.lines().skip(1) {
            let row = row?;
            let columns: Vec<&str> = row.split_whitespace().collect();
            let [_, local, _, state, _, _, _, _, _, inode, ..] = columns[..] else {
                return Err(ErrorKind::InvalidData.into());
            };
            if state != LISTENS {
                break; // listeners come first, and thousands of connections may follow
            }
            let is_own = inode.parse().is_ok_and(|inode| own.contains(&inode));
            if !is_own && !local.split_once(':').is_some_and(|(address, _)| is_loopback(address)) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Whether an address in such a table is one of the machine itself. Each group of four bytes is reversed.
fn is_loopback(address: &str) -> bool {
    let is_v4 = |address: &str| address.len() == 8 && address.ends_with("7F");
    address == "00000000000000000000000001000000"
        || address.strip_prefix("0000000000000000FFFF0000").is_some_and(is_v4)
        || is_v4(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: u64 = 7;

    fn row(address: &str, state: &str, inode: u64) -> String {
        format!(
            "   0: {address}:0BB8 00000000:0000 {state} 00000000:00000000 00:00000000 00000000  0  0 {inode} 1\n"
        )
    }

    /// What is found where there is only this table.
    fn found(name: &str, rows: &str) -> Option<bool> {
        let tables = tempfile::tempdir().unwrap();
        std::fs::write(tables.path().join(name), format!("  sl  local_address rem_address st\n{rows}"))
            .unwrap();
        has_foreign_listener(tables.path(), &[OWN]).ok()
    }

    #[test]
    fn other_programs_count_if_other_machines_can_reach_them_even_on_the_nodes_port() {
        for (address, state, inode, counts) in [
            ("00000000", "0A", 8, true),
            ("0500000A", "0A", 8, true),
            ("00000000000000000000000000000000", "0A", 8, true),
            ("00000000", "0A", OWN, false),
            ("0100007F", "0A", 8, false),
            ("0600007F", "0A", 8, false),
            ("00000000000000000000000001000000", "0A", 8, false),
            ("0000000000000000FFFF00000100007F", "0A", 8, false),
            ("0100000A", "01", 8, false),
        ] {
            let rows = row("0100007F", "0A", OWN) + &row(address, state, inode);
            assert_eq!(found("tcp", &rows), Some(counts), "{rows}");
        }
    }

    #[test]
    fn nothing_is_known_without_the_table_and_connections_are_not_read() {
        assert_eq!(found("tcp6", ""), None);
        assert_eq!(found("tcp", "no row\n"), None);
        assert_eq!(found("tcp", &(row("0100000A", "01", 8) + "no row\n")), Some(false));
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn the_kernel_names_a_listener_by_its_inode() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = format!(":{:04X} ", listener.local_addr().unwrap().port());
        let inode = LocalAccess::new([&listener]).own[0].to_string();
        let table = std::fs::read_to_string(Path::new(TABLES).join("tcp")).unwrap();
        let is_its = |row: &str| row.contains(&port) && row.split_whitespace().nth(9) == Some(&inode[..]);
        assert!(table.lines().any(is_its), "{inode} in {table}");
    }
}
