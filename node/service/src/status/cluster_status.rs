//! The cluster's status as this node sees it, with the findings that the caller may know.

use crate::context::RequestContext;
use crate::limits::pressure;
use crate::read::authorized_view::AuthorizedView;
use crate::state::Service;
use balsa_diagnosis::{Diagnosis, StatusFacts, diagnose};
use balsa_engine::status::Status;
use balsa_shell::recent;
use balsa_store::View;
use balsa_store::access::{ALL, Scope};
use balsa_store::command::Permission;
use balsa_tls::{ClientTls, PeerTls};
use balsa_wire::access::{Anonymous, Peers, Security};
use balsa_wire::cluster::{ClusterAnswer, StoreState};

impl RequestContext {
    /// Assembles the cluster's status from this node's state. Works without a leader.
    pub fn cluster_status(&self) -> ClusterAnswer {
        let status = self.status();
        let latest = self.latest();
        let facts = self.facts(&status, &latest);
        let Diagnosis { verdict, findings } = diagnose(&facts);

        let view = latest.view();
        let mut cluster = facts.cluster;
        cluster.verdict = verdict;
        cluster.findings = findings;
        cluster.security = security(&self.service, view);
        cluster.name.clone_from(&self.service.cluster_name);
        cluster.keys = view.stats().live_keys;
        cluster.oldest_revision = view.compacted_revision();
        cluster.history.oldest_time_ms = view.position().timeline.map(|times| times.first_ms);
        cluster.backups =
            self.service.scheduled_backups.load_full().map(|report| report.at(recent::now_ms()));
        cluster
    }

    /// Collects the facts for a diagnosis, as far as the caller may know them.
    fn facts(&self, status: &Status, latest: &AuthorizedView<'_>) -> StatusFacts {
        let service = &self.service;
        let caller = latest.caller();
        let now_ms = recent::now_ms();

        let mut of_engine = balsa_status::facts(status, store_state(latest));
        of_engine.cluster.standing = service.recent.load().standing(status, now_ms);
        of_engine.cluster.topology = service.locations.of(status);

        let backups = service.scheduled_backups.load_full();
        StatusFacts {
            place: service.place.clone(),
            container_engine: crate::container::engine(),
            is_admin: caller.rights().is_admin(),
            backups: backups.and_then(|report| report.with_peers(&status.peer_backups, now_ms)),
            throttled: pressure::throttled(status, caller),
            limits: self.limit_facts(latest),
            quotas: pressure::quota_facts(latest),
            rule_problems: service.declared_prefixes.load().problems_for(caller),
            credentials: self.credential_facts(latest, status),
            issuers: service.issuers_by_slot(status),
            ..of_engine
        }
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
