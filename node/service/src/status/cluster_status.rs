//! The cluster's status as this node sees it, with the findings that the caller may know.

use crate::context::RequestContext;
use crate::read::authorized_view::AuthorizedView;
use crate::state::Service;
use balsa_shell::recent;
use balsa_status::{describe, diagnostics};
use balsa_store::View;
use balsa_store::access::{ALL, Scope};
use balsa_store::command::Permission;
use balsa_tls::{ClientTls, PeerTls};
use balsa_wire::access::{Anonymous, Peers, Security};
use balsa_wire::cluster::{ClusterAnswer, StoreState};
use balsa_wire::verdict::{self, Platform};

impl RequestContext {
    /// Assembles the cluster's status from this node's state. Works without a leader.
    pub fn cluster_status(&self) -> ClusterAnswer {
        let status = self.status();
        let latest = self.latest();
        let view = latest.view();

        let mut cluster = describe(&status, store_state(&latest));
        let standing = self.service.recent.load().standing(&status, recent::now_ms());
        let diagnostics = diagnostics(&status);
        let topology = self.service.locations.of(&status);
        let backup_report = self.service.scheduled_backups.load_full();

        // Each source adds its findings, and the verdict follows from all of them.
        let place = &self.service.place;
        let platform = Platform { place, container_engine: crate::container::engine() };
        let (mut quorum, mut findings) = verdict::assess_quorum(&cluster, &standing, &diagnostics, platform);
        balsa_status::space::add_findings(&status, &cluster, place, &mut findings);
        balsa_status::notices::add_findings(&status, place, &mut quorum, &mut findings);
        balsa_status::levels::add_finding(&status, &mut quorum, &mut findings);
        findings.extend(topology.findings(&cluster, &[], place, &mut quorum));
        findings.extend(
            backup_report.as_ref().and_then(|report| report.finding(&status.peer_backups, recent::now_ms())),
        );
        findings.extend(self.pressure_findings(&latest));
        findings.extend(self.expiry_notes(&latest, &status));
        findings.extend(self.service.issuer_notes(&status));
        let verdict = verdict::conclude(quorum, &mut findings);

        cluster.security = security(&self.service, view);
        cluster.name.clone_from(&self.service.cluster_name);
        cluster.verdict = verdict;
        cluster.findings = findings;
        cluster.standing = standing;
        cluster.keys = view.stats().live_keys;
        cluster.oldest_revision = view.compacted_revision();
        cluster.diagnostics = diagnostics;
        cluster.topology = topology;
        cluster.history.oldest_time_ms = view.position().timeline.map(|times| times.first_ms);
        cluster.backups = backup_report.map(|report| report.at(recent::now_ms()));
        cluster
    }
}

/// Describes this node's store, as far as the caller may know.
fn store_state(latest: &AuthorizedView<'_>) -> StoreState {
    let view = latest.view();

    // The store's digest is an unkeyed hash, so it would let a caller confirm a guess about a value that the
    // caller may not read.
    let may_read_all = latest.caller().check(Permission::Read, ALL).is_ok();
    StoreState {
        applied_index: view.applied_index(),
        revision: view.revision(),
        digest: if may_read_all { format!("{:032x}", view.digest()) } else { String::new() },
    }
}

/// Summarizes how peers are authenticated, and what anonymous callers may do.
fn security(service: &Service, view: &View) -> Security {
    let peers = service.tls.as_ref().map(ClientTls::peers);
    let anonymous = view.access().anonymous();
    Security {
        peers: match peers {
            None => Peers::Plain,
            Some(peers) if peers.is_closed() => Peers::Tls,
            Some(_) => Peers::Mixed,
        },
        anonymous: match anonymous.check(Permission::Anything, Scope::Any) {
            Err(_) => Anonymous::Nothing,
            Ok(()) if service.lacks_initial_roles(view) => Anonymous::Nothing,
            Ok(()) if anonymous.is_admin() => Anonymous::Everything,
            Ok(()) => Anonymous::Some,
        },
        keys: peers.map(PeerTls::names).unwrap_or_default(),
    }
}
