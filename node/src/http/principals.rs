//! `GET /v1/principals`: all principals, with their credential types and effective permissions.

use super::error::HttpError;
use super::extract::RequestHead;
use super::query;
use crate::roles;
use crate::service::{ClientCertificates, Consistency, RequestContext};
use axum::Json;
use balsa_store::access::{ADMINISTRATORS, ALL, ANONYMOUS, KUBERNETES};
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

/// What this node's settings let in, besides the stored credentials.
struct Admitted {
    has_cluster_key: bool,
    has_local_access: bool,
    certificates: Option<ClientCertificates>,
}

pub(super) async fn list(context: RequestContext, head: RequestHead) -> Result<Json<Principals>, HttpError> {
    let after = head.query(query::PRINCIPALS)?.after.unwrap_or_default();
    context.prepare_read(Consistency::Linearizable, Permission::Admin, ALL).await?;
    let (view, now_ms) = (context.view_for(Permission::Admin, ALL)?, context.status().cluster_time_ms);
    let admitted = Admitted {
        has_cluster_key: context.service.tls.is_some(),
        has_local_access: context.service.has_local_access(),
        certificates: context.service.client_certificates.clone(),
    };
    let page = move || {
        let (mut page, mut entries) = (Principals::default(), 0);
        for (name, holdings) in names(&view, &admitted, now_ms).into_iter().filter(|(name, _)| *name > after)
        {
            if entries >= PAGE_ENTRIES {
                page.more = true;
                break;
            }
            let principal = describe(view.access(), &admitted, name, &holdings);
            entries += 1 + principal.allow.len();
            page.principals.push(principal);
        }
        page
    };
    Ok(Json(context.read_large(page).await?))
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
        all.entry(view.owner_of_lease(lease.number).unwrap_or_else(|| ANONYMOUS.to_owned()))
            .or_default()
            .leases += 1;
    }
    all
}

fn describe(access: &Access, admitted: &Admitted, name: String, holdings: &Holdings) -> Principal {
    let (user, rights) = (access.users().get(&name), access.rights_of(&name));
    let is_account = name.starts_with(KUBERNETES);
    let has_certificate =
        admitted.certificates.as_ref().is_some_and(|certificates| match &certificates.principal {
            Some(shared) => *shared == name,
            None => !is_account && name != ANONYMOUS && !ADMINISTRATORS.contains(&&name[..]),
        });
    let kinds = [
        (CredentialKind::Nothing, name == ANONYMOUS),
        (CredentialKind::ClusterKey, name == "root" && admitted.has_cluster_key),
        (CredentialKind::LocalAccess, name == "local" && admitted.has_local_access),
        (CredentialKind::ServiceAccount, is_account),
        (CredentialKind::Token, holdings.tokens > 0),
        (CredentialKind::Password, user.is_some_and(|user| !user.hash.is_empty())),
        (CredentialKind::Certificate, has_certificate),
    ];
    let mut principal = Principal::default();
    principal.credentials = kinds.into_iter().filter(|(_, has)| *has).map(|(kind, _)| kind).collect();
    (principal.roles, principal.admin) = (rights.roles().to_vec(), rights.is_admin());
    principal.allow = if name.contains('*') {
        // A pattern of service accounts has no values for the placeholders.
        let own = principal.roles.iter().filter_map(|role| access.roles().get(role));
        own.flat_map(|role| &role.allow).map(roles::write_rule).collect()
    } else {
        rights.rules().iter().map(roles::write_rule).collect()
    };
    (principal.tokens, principal.leases) = (holdings.tokens, holdings.leases);
    principal.shared = user.is_some() && holdings.tokens > 0;
    principal.name = name;
    principal
}
