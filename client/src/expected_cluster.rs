//! The cluster that a client is meant for.

use balsa_wire::header;
use parking_lot::Mutex;
use reqwest::header::HeaderMap;
use std::collections::HashSet;
use std::sync::Arc;

/// The only cluster that may serve a client.
#[derive(Clone, Debug, Default)]
pub struct ExpectedCluster {
    /// The ID, which the clients of a process share, so that [`ExpectedCluster::accept`] reaches all of them.
    id: Arc<Mutex<String>>,
    /// The ID at the start of this process.
    initial_id: String,
    /// The name of the context that expects it.
    pub context: Option<String>,
    /// If set, the token goes only to the endpoints that have shown the cluster's ID, and these are the ones
    /// that have.
    pub proven: Option<Arc<Mutex<HashSet<String>>>>,
}

impl ExpectedCluster {
    /// Expects the cluster `id`.
    pub fn new(id: String) -> ExpectedCluster {
        ExpectedCluster { initial_id: id.clone(), id: Arc::new(Mutex::new(id)), ..ExpectedCluster::default() }
    }

    /// Returns the ID of the cluster that is expected now.
    pub fn id(&self) -> String {
        self.id.lock().clone()
    }

    /// Expects the cluster `id` from now on.
    pub fn accept(&self, id: String) {
        *self.id.lock() = id;
        if let Some(proven) = &self.proven {
            proven.lock().clear();
        }
    }

    /// Returns whether the user has accepted the cluster `id` while this process ran.
    pub fn has_accepted(&self, id: &str) -> bool {
        self.id() == id && self.initial_id != id
    }

    /// Describes the problem if a response comes from another cluster.
    pub fn mismatch(&self, endpoint: &str, headers: &HeaderMap) -> Option<String> {
        let expected = self.id();
        let found = headers.get(header::CLUSTER).and_then(|id| id.to_str().ok()).unwrap_or("none");
        (found != expected).then(|| match &self.context {
            Some(name) => format!(
                "the context {name} expects cluster {expected}, but {endpoint} belongs to {found}. Check --endpoints, \
                 BALSA_ENDPOINTS and any port-forward. If the cluster was restored or recovered, run: balsa context accept {name}"
            ),
            None => format!("the request is meant for cluster {expected}, but {endpoint} belongs to cluster {found}"),
        })
    }
}
