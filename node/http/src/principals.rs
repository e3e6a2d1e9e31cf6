//! `GET /v1/principals`: all principals, with their credential types and effective permissions.

use crate::error::HttpError;
use crate::extract::RequestHead;
use crate::query;
use axum::Json;
use balsa_service::roles;
use balsa_service::{ClientCertificates, Consistency, RequestContext};
use balsa_store::access::{ADMINISTRATORS, ALL, ANONYMOUS, KUBERNETES, issuer_of};
use balsa_store::command::Permission;
use balsa_store::{Access, View};
use balsa_wire::principals::{CredentialKind, Principal, Principals};
use std::collections::BTreeMap;

/// A page ends once its principals and their rules reach this number.
const PAGE_ENTRIES: usize = 2_000;

/// The tokens and leases that have one name.
#[derive(Default)]
struct Holdings {
    tokens: u64,
    leases: u64,
}

/// The credentials that this node's settings accept, besides the stored ones.
struct Admitted {
    has_cluster_key: bool,
    has_local_access: bool,
    certificates: Option<ClientCertificates>,
    issuers: Vec<String>,
}

/// Handles `GET /v1/principals`.
pub(crate) async fn list(context: RequestContext, head: RequestHead) -> Result<Json<Principals>, HttpError> {
    let after = head.query(query::PRINCIPALS)?.after.unwrap_or_default();
    let view = context.read(Consistency::Linearizable, Permission::Admin, ALL).await?.into_view();

    let now_ms = context.status().cluster_time_ms;
    let admitted = Admitted {
        has_cluster_key: context.service.tls().is_some(),
        has_local_access: context.service.has_local_access(),
        certificates: context.service.client_certificates().cloned(),
        issuers: context.service.issuer_names().map(str::to_owned).collect(),
    };
    Ok(Json(context.read_large(move || page_after(&view, &admitted, now_ms, &after)).await?))
}

/// Returns a page of the principals whose names sort after `after`.
fn page_after(view: &View, admitted: &Admitted, now_ms: u64, after: &str) -> Principals {
    let mut page = Principals::default();
    let mut entries = 0;
    for (name, holdings) in names(view, admitted, now_ms) {
        if name.as_str() <= after {
            continue;
        }
        if entries >= PAGE_ENTRIES {
            page.more = true;
            break;
        }

        let principal = describe(view.access(), admitted, name, &holdings);
        entries += 1 + principal.allow.len();
        page.principals.push(principal);
    }
    page
}

/// Returns every name that has a credential, a role or a lease.
fn names(view: &View, admitted: &Admitted, now_ms: u64) -> BTreeMap<String, Holdings> {
    let access = view.access();
    let built_in =
        [(ANONYMOUS, true), ("root", admitted.has_cluster_key), ("local", admitted.has_local_access)];
    let built_in = built_in.into_iter().filter(|(_, exists)| *exists).map(|(name, _)| name.to_owned());
    let shared = admitted.certificates.as_ref().and_then(|certificates| certificates.principal.clone());
    let stored = access.users().keys().chain(access.roles().values().flat_map(|role| &role.members)).cloned();
    let mut all: BTreeMap<_, _> =
        built_in.chain(shared).chain(stored).map(|name| (name, Holdings::default())).collect();

    for token in access.tokens().values().filter(|token| !token.has_expired(now_ms)) {
        all.entry(token.name.clone()).or_default().tokens += 1;
    }
    for lease in view.leases_above(0, usize::MAX) {
        let owner = view.owner_of_lease(lease.number).unwrap_or_else(|| ANONYMOUS.to_owned());
        all.entry(owner).or_default().leases += 1;
    }
    all
}

/// Describes one principal.
fn describe(access: &Access, admitted: &Admitted, name: String, holdings: &Holdings) -> Principal {
    let rights = access.rights_of_member(&name);
    let mut principal = Principal::default();
    principal.credentials = credential_kinds(access, admitted, &name, holdings);
    principal.roles = rights.roles().to_vec();
    principal.admin = rights.is_admin();

    principal.allow = if name.starts_with(KUBERNETES) && name.contains('*') {
        // A pattern of service accounts has no values for the placeholders.
        let own = principal.roles.iter().filter_map(|role| access.roles().get(role));
        own.flat_map(|role| &role.allow).map(roles::write_rule).collect()
    } else {
        rights.rules().iter().map(roles::write_rule).collect()
    };

    principal.tokens = holdings.tokens;
    principal.leases = holdings.leases;
    principal.shared = access.users().contains_key(&name) && holdings.tokens > 0;
    principal.name = name;
    principal
}

/// Returns the kinds of credentials with which a caller can authenticate as `name`.
fn credential_kinds(
    access: &Access,
    admitted: &Admitted,
    name: &str,
    holdings: &Holdings,
) -> Vec<CredentialKind> {
    let has_password = access.users().get(name).is_some_and(|user| !user.hash.is_empty());
    let is_account = name.starts_with(KUBERNETES);
    let issuer = issuer_of(name);
    let has_certificate =
        admitted.certificates.as_ref().is_some_and(|certificates| match &certificates.principal {
            Some(shared) => shared == name,
            None => !is_account && issuer.is_none() && name != ANONYMOUS && !ADMINISTRATORS.contains(&name),
        });

    let kinds = [
        (CredentialKind::Nothing, name == ANONYMOUS),
        (CredentialKind::ClusterKey, name == "root" && admitted.has_cluster_key),
        (CredentialKind::LocalAccess, name == "local" && admitted.has_local_access),
        (CredentialKind::ServiceAccount, is_account),
        (CredentialKind::Issuer, admitted.issuers.iter().any(|known| Some(&known[..]) == issuer)),
        (CredentialKind::Token, holdings.tokens > 0),
        (CredentialKind::Password, has_password),
        (CredentialKind::Certificate, has_certificate),
    ];
    kinds.into_iter().filter(|(_, has)| *has).map(|(kind, _)| kind).collect()
}
