//! Access to the service's settings, and to the reports that the server's background tasks publish.

use crate::auth::credentials::ClientCertificates;
use crate::gossip::Gossip;
use crate::limits::pins::Pins;
use crate::limits::settings::{ConnectionLimits, Limits};
use crate::state::{BackupReport, Console, Service};
use crate::topology::Locations;
use crate::write::declared_rules::DeclaredRules;
use balsa_shell::metrics::Metrics;
use balsa_shell::recent::Recent;
use balsa_tls::ClientTls;
use std::sync::Arc;

impl Service {
    /// Returns the limits on requests.
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Returns the limits on connections.
    pub fn connection_limits(&self) -> &ConnectionLimits {
        &self.connection_limits
    }

    /// Returns the backups and long reads that hold a state of the store.
    pub fn pins(&self) -> &Pins {
        &self.limiters.pins
    }

    /// Returns the TLS configuration for clients, if this node has a cluster key.
    pub fn tls(&self) -> Option<&ClientTls> {
        self.tls.as_ref()
    }

    /// Returns the settings for client certificates, if the etcd API accepts them.
    pub fn client_certificates(&self) -> Option<&ClientCertificates> {
        self.client_certificates.as_ref()
    }

    /// Returns the settings of the web console.
    pub fn console(&self) -> &Console {
        &self.console
    }

    /// Returns the members' hosts and zones.
    pub fn locations(&self) -> &Locations {
        &self.locations
    }

    /// Returns the node's metrics.
    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// Returns the metric samples of the last few minutes.
    pub fn recent(&self) -> &Recent {
        &self.recent
    }

    /// Returns the facts that the members exchange outside the log.
    pub fn gossip(&self) -> &Gossip {
        &self.gossip
    }

    /// Returns the state of the declared prefix rules.
    pub fn declared_prefixes(&self) -> Arc<DeclaredRules> {
        self.declared_prefixes.load_full()
    }

    /// Replaces the state of the declared prefix rules.
    pub fn set_declared_prefixes(&self, rules: DeclaredRules) {
        self.declared_prefixes.store(Arc::new(rules));
    }

    /// Replaces the state of scheduled backups.
    pub fn set_backup_report(&self, report: BackupReport) {
        self.scheduled_backups.store(Some(Arc::new(report)));
    }
}
