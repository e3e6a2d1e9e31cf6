//! Local access: a caller on the loopback interface is an administrator without a token.
//!
//! This is meant for Pods, where only Kubernetes administrators can open such a connection
//! (`kubectl port-forward`). A proxy in the same Pod would make remote clients look local. Local access is
//! therefore suspended while another process listens on a non-loopback address, and whenever the socket
//! tables cannot be read.

use super::origin::is_ip_or_localhost;
use parking_lot::Mutex;
use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind};
use std::os::fd::AsFd;
use std::path::Path;
use std::time::{Duration, Instant};

/// How long the result of a scan of the kernel's socket tables is reused.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// The state code of a listening socket in the kernel's socket tables.
const LISTENS: &str = "0A";
/// The directory of Linux's socket tables. `/proc/net` is missing under systemd's `ProcSubset=pid`.
const TABLES: &str = "/proc/self/net";
/// The read size for a socket table, about one row. It is small because the kernel searches its connections
/// for as many rows as are requested.
const READ_BYTES: usize = 256;

/// Decides whether callers on the loopback interface are administrators.
#[derive(Debug)]
pub struct LocalAccess {
    /// The inodes of the sockets on which this node listens. Ports would not identify them, because another
    /// program may use the same ports at another address.
    own: Vec<u64>,
    last_scan: Mutex<Scan>,
}

/// The cached result of scanning the kernel's socket tables for other processes' listeners.
#[derive(Debug)]
struct Scan {
    expires: Instant,
    suspension: Option<Suspension>,
}

/// The reason why administrator access from the loopback interface (local access) is suspended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum Suspension {
    #[error(
        "local_access is suspended, because another process in this Pod or machine (a sidecar?) listens on port {port} and \
         could forward remote clients; bind it to loopback, or use a token from `balsa-node admin-token`"
    )]
    ForeignListener { port: u16 },
    #[error(
        "local_access is suspended, because {TABLES} cannot be read ({0}) to rule out a local proxy; use a token from \
         `balsa-node admin-token`"
    )]
    Unreadable(ErrorKind),
}

impl LocalAccess {
    /// Creates the check for administrator access from the loopback interface, for a node that listens on
    /// these sockets.
    pub fn new(listeners: impl IntoIterator<Item = impl AsFd>) -> LocalAccess {
        let own: Vec<u64> =
            listeners.into_iter().flat_map(rustix::fs::fstat).map(|stat| stat.st_ino).collect();
        let last_scan = Mutex::new(Scan { expires: Instant::now(), suspension: None });
        let access = LocalAccess { own, last_scan };

        // Scan at once, so that a suspension is logged at startup.
        access.suspension();
        access
    }

    /// Returns whether a local caller that addressed this node as `host` is an administrator, or why no local
    /// caller is.
    pub(crate) fn admits(&self, host: Option<&[u8]>) -> Result<bool, Suspension> {
        if !host.is_none_or(is_ip_or_localhost) {
            return Ok(false);
        }
        self.suspension().map_or(Ok(true), Err)
    }

    /// Returns why administrator access from the loopback interface is suspended, if it is. Rescans the
    /// kernel's socket tables if the last scan has expired, and logs each change.
    fn suspension(&self) -> Option<Suspension> {
        let mut scan = self.last_scan.lock();
        let now = Instant::now();
        if now < scan.expires {
            return scan.suspension;
        }

        let suspension = match foreign_listener(Path::new(TABLES), &self.own) {
            Ok(port) => port.map(|port| Suspension::ForeignListener { port }),
            Err(error) => Some(Suspension::Unreadable(error.kind())),
        };
        if suspension != scan.suspension {
            match suspension {
                Some(why) => tracing::warn!("{why}"),
                None => tracing::info!("local_access is no longer suspended"),
            }
        }

        *scan = Scan { expires: now + SCAN_INTERVAL, suspension };
        suspension
    }
}

/// Returns the port of another process's non-loopback listening socket, if there is one. `own` lists the
/// inodes of this node's sockets.
fn foreign_listener(tables: &Path, own: &[u64]) -> io::Result<Option<u16>> {
    for name in ["tcp", "tcp6"] {
        let table = match File::open(tables.join(name)) {
            // A kernel without IPv6 has no `tcp6` table.
            Err(error) if name == "tcp6" && error.kind() == ErrorKind::NotFound => break,
            table => BufReader::with_capacity(READ_BYTES, table?),
        };

        // The first line names the columns.
        for row in table.lines().skip(1) {
            let row = row?;
            let columns: Vec<&str> = row.split_whitespace().collect();
            let [_, local, _, state, _, _, _, _, _, inode, ..] = columns[..] else {
                return Err(ErrorKind::InvalidData.into());
            };
            if state != LISTENS {
                // Stop here: the kernel's socket table lists listening sockets first, and thousands of
                // connections may follow.
                break;
            }

            let is_own = inode.parse().is_ok_and(|inode| own.contains(&inode));
            let (address, port) = local.split_once(':').ok_or(ErrorKind::InvalidData)?;
            if !is_own && !is_loopback(address) {
                return u16::from_str_radix(port, 16).map(Some).map_err(|_| ErrorKind::InvalidData.into());
            }
        }
    }
    Ok(None)
}

/// Returns whether an address from a kernel socket table is a loopback address. The table reverses each group
/// of four bytes.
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

    /// Scans a directory that contains only one socket table, with the given name and rows.
    fn found(name: &str, rows: &str) -> Result<Option<u16>, ErrorKind> {
        let tables = tempfile::tempdir().unwrap();
        std::fs::write(tables.path().join(name), format!("  sl  local_address rem_address st\n{rows}"))
            .unwrap();
        foreign_listener(tables.path(), &[OWN]).map_err(|error| error.kind())
    }

    #[test]
    fn foreign_listeners_on_reachable_addresses_are_detected() {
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
            assert_eq!(found("tcp", &rows), Ok(counts.then_some(3000)), "{rows}");
        }
    }

    #[test]
    fn a_missing_table_is_an_error_and_connection_rows_are_skipped() {
        assert_eq!(found("tcp6", ""), Err(ErrorKind::NotFound));
        assert_eq!(found("tcp", "no row\n"), Err(ErrorKind::InvalidData));
        assert_eq!(found("tcp", &(row("0100000A", "01", 8) + "no row\n")), Ok(None));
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
