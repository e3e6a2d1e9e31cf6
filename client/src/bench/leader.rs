//! Finds the leader and term of a benchmark target. Comparing the term before and after a measurement detects
//! elections.

use super::connection::Connection;
use super::requests::{Kind, Prepared, headers};
use super::{Failure, Target};
use balsa_wire::cluster::{ClusterAnswer, Role};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Method, Uri};
use serde::Deserialize;
use serde::de::Error as _;

/// The Raft leader and term that the servers of a benchmark target report.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(super) struct LeaderState {
    /// The highest Raft term that any of the benchmarked servers reports.
    pub(super) term: u64,
    /// The index of the leader's endpoint, or 0 if there is no leader.
    pub(super) leader: usize,
}

/// Queries all servers of `target` for their Raft leader and term. A [`Kind::Baseline`] target has no leader
/// or term, and is not queried.
pub(super) async fn leader_state(target: &Target) -> Result<LeaderState, Failure> {
    let mut seen = LeaderState::default();
    for (at, address) in target.endpoints.iter().enumerate() {
        let (method, path, body) = match target.kind {
            Kind::Baseline => continue,
            Kind::Balsa => (Method::GET, "/v1/cluster", ""),
            Kind::Etcd => (Method::POST, "/v3/maintenance/status", "{}"),
        };
        let failed = |why: String| Failure(format!("cannot learn the term of {address}: {why}"));
        let mut headers = headers(target.kind, address).map_err(|error| failed(error.to_string()))?;
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        let uri = Uri::from_static(path);
        let request = Prepared { method, uri, headers, body: body.into(), response_bytes_min: 0 };

        let mut connection = Connection::open(address).await.map_err(|error| failed(error.to_string()))?;
        let response = connection.exchange(&request).await.map_err(|error| failed(error.to_string()))?;
        let (term, is_leader) = of_response(target.kind, &response.body)
            .map_err(|error| failed(format!("{error} in {}", String::from_utf8_lossy(&response.body))))?;

        seen.term = seen.term.max(term);
        if is_leader {
            seen.leader = at;
        }
    }
    Ok(seen)
}

/// The status response of etcd's JSON gateway, which encodes 64-bit numbers as strings.
#[derive(Deserialize)]
struct EtcdStatus {
    header: EtcdHeader,
    /// The leader's member ID. etcd omits the field if there is no leader.
    #[serde(default)]
    leader: String,
    #[serde(rename = "raftTerm")]
    raft_term: String,
}

#[derive(Deserialize)]
struct EtcdHeader {
    member_id: String,
}

/// Parses a status response into the server's term and whether the server is the leader.
fn of_response(kind: Kind, body: &[u8]) -> serde_json::Result<(u64, bool)> {
    match kind {
        Kind::Baseline => Ok((0, false)),
        Kind::Balsa => {
            let seen: ClusterAnswer = serde_json::from_slice(body)?;
            Ok((seen.term, seen.role == Role::Leader))
        }
        Kind::Etcd => {
            let status: EtcdStatus = serde_json::from_slice(body)?;
            let term = status.raft_term.parse();
            let term =
                term.map_err(|_| serde_json::Error::custom(format!("`{}` is not a term", status.raft_term)))?;
            Ok((term, status.leader == status.header.member_id))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_and_leaders_are_found() {
        let etcd =
            br#"{"header":{"member_id":"1","raft_term":"4"},"version":"3.6.1","leader":"9","raftTerm":"4"}"#;
        assert_eq!(of_response(Kind::Etcd, etcd).unwrap(), (4, false));
        let leading = br#"{"header":{"member_id":"9"},"leader":"9","raftTerm":"4"}"#;
        assert_eq!(of_response(Kind::Etcd, leading).unwrap(), (4, true));
        assert!(of_response(Kind::Etcd, b"{}").is_err());
        assert!(of_response(Kind::Balsa, b"{}").is_err());
    }
}
