//! A service for the unit tests of this crate and of the APIs.

use crate::topology::Locations;
use crate::{ConnectionLimits, Console, Limits, Service, ServiceParts};
use arc_swap::ArcSwap;
use balsa_diagnosis::Place;
use balsa_shell::metrics::Metrics;
use balsa_shell::recent::Recent;
use balsa_shell::threads::Handle;
use balsa_shell::watch::{Hub, HubConfig};
use balsa_store::{MemoryRows, Store, StoreConfig};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Creates a service that rejects everything that needs an engine.
pub fn service_without_engine() -> Arc<Service> {
    let store = Store::open(Arc::new(MemoryRows::new()), StoreConfig::default()).unwrap();
    let reader = Arc::new(ArcSwap::from_pointee(store.reader()));
    let metrics = Arc::new(Metrics::new().unwrap());
    let second = Duration::from_secs(1);
    let watches = HubConfig { watchers_max: 0, progress_interval: second, progress_timeout: second };
    let (requests, _) = tokio::sync::mpsc::channel(1);
    Service::new(ServiceParts {
        handle: Handle::new(requests, Arc::default(), Instant::now(), Arc::clone(&metrics)),
        hub: Hub::new(watches, Arc::clone(&reader), Arc::clone(&metrics)),
        reader,
        metrics,
        limits: Limits::default(),
        connection_limits: ConnectionLimits::default(),
        alive: Box::new(|| true),
        applied_age: Arc::new(|| Duration::ZERO),
        tls: None,
        local_access: None,
        is_guarded: false,
        plain_tokens: false,
        client_certificates: None,
        service_accounts: None,
        issuers: Vec::new(),
        declared_roles: Vec::new(),
        locations: Locations::default(),
        recent: Recent::default(),
        place: Place::default(),
        cluster_name: None,
        console: Console::default(),
    })
}
