//! The HTTPS client for the services that Balsa calls: object stores and identity providers.

mod certificates;
pub mod provider;

pub use certificates::{TlsError, tls_config};

use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::{Client, ClientBuilder, redirect};
use rustls::ClientConfig;

/// Starts a client that never follows a redirect, and resolves names in a way that suits a static binary.
pub fn client_builder(tls: &ClientConfig) -> ClientBuilder {
    Client::builder()
        .tls_backend_preconfigured(tls.clone())
        .user_agent(concat!("balsa/", env!("CARGO_PKG_VERSION")))
        .dns_resolver(Resolver)
        .redirect(redirect::Policy::none())
}

/// The system's resolver, with names under `.localhost`.
struct Resolver;

impl Resolve for Resolver {
    fn resolve(&self, name: Name) -> Resolving {
        let lookup = tokio::task::spawn_blocking(move || balsa_sys::lookup_host(name.as_str(), 0));
        Box::pin(async { Ok(Box::new(lookup.await??.into_iter()) as Addrs) })
    }
}
