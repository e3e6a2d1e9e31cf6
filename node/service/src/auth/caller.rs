//! Authentication and permission checks.
//!
//! A caller is authenticated against this node's state when its request arrives. If roles or tokens change
//! before a read takes its view of the store, the caller is authorized again. For writes, the store repeats
//! the authorization when it applies the command.

mod authenticate;

use super::access_error::{AccessError, describe, verb};
use super::credentials::Credentials;
use super::issuers::{Grant, IssuedCaller};
use super::local_access::Suspension;
use super::service_accounts::ServiceAccounts;
use crate::connection::ConnectionInfo;
use crate::error::Error;
use crate::state::Service;
use authenticate::{authenticate_certificate, authenticate_node, authenticate_token};
use balsa_engine::request::{ReadError, Unavailable};
use balsa_store::access::{ADMINISTRATORS, ALL, ANONYMOUS, Scope};
use balsa_store::command::{self, Claims, EtcdTxn, Forbidden, Operation, Permission, RequestId};
use balsa_store::{Access, Rights, View};
use balsa_tls::HeldKey;
use balsa_tls::jwt::Signer;
use std::sync::{Arc, LazyLock};
use std::time::Instant;

/// The number of initial log entries that set up access control in a cluster bootstrapped with a cluster key.
/// Until they are applied, permissions are unknown. A cluster that got its key later already has more entries
/// than this, because each member was restarted to load the key.
pub const FIRST_ENTRIES: u64 = 3;
/// Maximum number of key prefixes that a permission error lists.
const LISTED_MAX: usize = 5;

/// The sender of a request, with its permissions.
#[derive(Clone)]
pub struct Caller {
    /// The authenticated identity, or `None` for an anonymous caller.
    principal: Option<Box<Principal>>,
    /// Set if the caller has become anonymous, because its credentials were revoked or have expired.
    revocation: Option<Box<AccessError>>,
    /// The permissions of the caller's roles, including those of the role `anonymous`.
    rights: Arc<Rights>,
    /// The claims for the caller's log entries, if a token issuer has authenticated it.
    claims: Option<Arc<Claims>>,
    /// The index of the last log entry that had changed roles or tokens when this caller was authorized. It
    /// is logged as [`command::Caller::judged_at`].
    authorized_at: u64,
    /// Set if local access (from the loopback interface) would have made this caller an administrator, but is
    /// suspended.
    suspension: Option<Suspension>,
    /// Set if service account tokens are accepted, so that errors can tell a Pod how to get one.
    service_accounts: Option<Arc<ServiceAccounts>>,
}

/// An authenticated identity.
#[derive(Clone)]
struct Principal {
    name: String,
    /// The ID of the access token or the password, or empty for other credentials.
    token: String,
    /// Whether `token` identifies a password.
    is_login: bool,
    /// When the caller's credentials expire.
    expires: Option<Instant>,
    /// The cluster key that makes this principal an administrator, and its label for the audit log.
    cluster_key: Option<(HeldKey, String)>,
    /// The common name of the client certificate, if all certificates share this principal.
    certificate: Option<String>,
    /// The contents of the token, if it is from an identity provider.
    issued: Option<Arc<IssuedCaller>>,
    /// The key that signed the token, if it is from an identity provider or from Kubernetes.
    signer: Option<Signer>,
    /// Marks the token as used for as long as the request or its stream lasts.
    _in_use: Option<Arc<dyn Send + Sync>>,
}

impl Principal {
    /// Creates a principal that is not backed by a stored token.
    fn without_token(name: &str, expires: Option<Instant>) -> Principal {
        Principal {
            name: name.to_owned(),
            token: String::new(),
            is_login: false,
            expires,
            cluster_key: None,
            certificate: None,
            issued: None,
            signer: None,
            _in_use: None,
        }
    }

    /// Creates an administrator principal that is valid for as long as this node has the cluster key `key`.
    fn root(key: HeldKey, label: String, expires: Option<Instant>) -> Principal {
        Principal { cluster_key: Some((key, label)), ..Principal::without_token("root", expires) }
    }

    /// Creates the principal of an identity provider's token.
    fn issued(caller: Arc<IssuedCaller>) -> Principal {
        let plain = Principal::without_token(&caller.name, Some(Instant::now() + caller.left()));
        Principal { signer: Some(caller.signer.clone()), issued: Some(caller), ..plain }
    }

    /// Returns whether the credentials have expired, or the key that signed them was deleted or withdrawn.
    fn has_expired(&self) -> bool {
        self.expires.is_some_and(|expires| expires <= Instant::now())
            || self.cluster_key.as_ref().is_some_and(|(key, _)| key.is_deleted())
            || self.signer.as_ref().is_some_and(Signer::is_withdrawn)
    }

    /// Returns the reason why the credentials are no longer valid in `view`, if there is one.
    fn revocation(&self, view: &View) -> Option<AccessError> {
        let access = view.access();
        let stored = access.tokens().get(&self.token);
        if self.has_expired() || stored.is_some_and(|token| token.has_expired(view.position().time_ms)) {
            return Some(AccessError::ExpiredToken("the token expired during this request".to_owned()));
        }

        let is_valid =
            self.token.is_empty() || stored.is_some() || access.is_current_password(&self.token, &self.name);
        if is_valid {
            None
        } else if self.is_login {
            Some(AccessError::EndedLogin)
        } else {
            Some(AccessError::UnknownToken(self.token.clone()))
        }
    }

    /// Returns the principal's permissions in `view`.
    fn grant_in(&self, view: &View) -> Result<Grant, AccessError> {
        match &self.issued {
            Some(issued) => issued.grant_in(view),
            None => Ok(Grant { rights: view.access().rights_of(&self.name), claims: None }),
        }
    }
}

impl Service {
    /// Returns whether the store may not have the cluster's initial roles yet. Only built-in administrators
    /// are admitted then.
    pub(crate) fn lacks_initial_roles(&self, view: &View) -> bool {
        view.applied_index() < FIRST_ENTRIES && self.tls.as_ref().is_some_and(|tls| tls.peers().is_closed())
    }
}

impl Caller {
    /// Returns a caller without an identity or permissions.
    pub(crate) fn unauthenticated() -> Caller {
        static NOTHING: LazyLock<Arc<Rights>> = LazyLock::new(Arc::default);
        Caller {
            principal: None,
            revocation: None,
            rights: Arc::clone(&NOTHING),
            claims: None,
            authorized_at: 0,
            suspension: None,
            service_accounts: None,
        }
    }

    /// Authenticates a request. A client certificate is used only if the request has no token.
    pub(crate) fn authenticate(
        service: &Service,
        credentials: &Credentials<'_>,
        connection: ConnectionInfo,
    ) -> Result<Caller, Error> {
        let view = service.view();
        let authorized_at = view.position().access;

        // Find the principal. The first kind of credentials that the request has decides.
        let mut suspension = None;
        let principal = if connection.node_key.is_some() {
            Some(authenticate_node(service, connection)?)
        } else if let Some(authorization) = &credentials.authorization {
            // Without a cluster key or stored tokens, there is nothing to check the header against.
            let has_tokens = authorized_at != 0 || service.tls.is_some();
            if has_tokens { authenticate_token(service, &view, authorization, connection)? } else { None }
        } else if let Some(common_name) = credentials.certificate_name {
            authenticate_certificate(service, common_name)
        } else if connection.is_local && !connection.is_encrypted && !credentials.is_cross_origin {
            let admitted =
                service.local_access.as_ref().map_or(Ok(false), |access| access.admits(credentials.host));
            suspension = admitted.err();
            (admitted == Ok(true)).then(|| Principal::without_token("local", None))
        } else {
            None
        };

        // An empty store lets anonymous callers do everything, so its roles must not be trusted until the
        // initial ones are applied. The error tells the client to retry.
        let roles_are_unknown = authorized_at == 0 && service.lacks_initial_roles(&view);
        let is_builtin_admin = |principal: &Principal| ADMINISTRATORS.contains(&&principal.name[..]);
        if roles_are_unknown && !principal.as_ref().is_some_and(is_builtin_admin) {
            return Err(ReadError::Unavailable(Unavailable::NoLeader).into());
        }

        let Grant { rights, claims } = match &principal {
            Some(principal) => principal.grant_in(&view)?,
            None => {
                service.admit_anonymous(&view, credentials, connection)?;
                Grant::anonymous(&view)
            }
        };
        Ok(Caller {
            principal: principal.map(Box::new),
            revocation: None,
            rights,
            claims,
            authorized_at,
            suspension,
            service_accounts: service.service_accounts.clone(),
        })
    }

    /// Returns this caller with its permissions in `view`. It becomes anonymous if its token was revoked or
    /// has expired, or its password was replaced.
    pub(crate) fn reauthorized(&self, view: &View) -> Caller {
        let granted = self.principal.as_ref().map(|principal| match principal.revocation(view) {
            Some(error) => Err(error),
            None => principal.grant_in(view),
        });
        let (principal, revocation, Grant { rights, claims }) = match granted {
            Some(Ok(grant)) => (self.principal.clone(), None, grant),
            Some(Err(error)) => (None, Some(Box::new(error)), Grant::anonymous(view)),
            None => (None, self.revocation.clone(), Grant::anonymous(view)),
        };

        Caller {
            principal,
            revocation,
            rights,
            claims,
            authorized_at: view.position().access,
            suspension: self.suspension,
            service_accounts: self.service_accounts.clone(),
        }
    }

    /// Returns the error for the caller's credentials, if `Caller::reauthorized` found them revoked or
    /// expired.
    pub fn revocation(&self) -> Option<AccessError> {
        self.revocation.as_deref().cloned()
    }

    /// Returns whether the caller's token has expired, or the key that signed it was deleted or withdrawn.
    pub fn has_expired(&self) -> bool {
        self.principal.as_deref().is_some_and(Principal::has_expired)
    }

    /// Returns whether the caller has a token whose validity the store cannot know. It tracks only API tokens and
    /// passwords.
    pub(crate) fn has_signed_token(&self) -> bool {
        self.principal
            .as_deref()
            .is_some_and(|principal| principal.token.is_empty() && principal.expires.is_some())
    }

    /// Returns whether the caller has a [signed token](Caller::has_signed_token) that is no longer valid.
    pub(crate) fn has_expired_signed_token(&self) -> bool {
        self.has_signed_token() && self.has_expired()
    }

    /// Returns whether the caller's permissions reflect the roles and tokens as of the log entry `access`.
    pub(crate) fn is_authorized_at(&self, access: u64) -> bool {
        self.authorized_at == access
    }

    /// Returns whether the caller was authorized before this node knew of any roles or tokens.
    pub(crate) fn predates_roles(&self) -> bool {
        self.authorized_at == 0
    }

    /// Returns whether the caller is an administrator regardless of roles.
    pub(crate) fn is_builtin_admin(&self) -> bool {
        ADMINISTRATORS.contains(&self.name())
    }

    /// Returns the caller's name.
    pub fn name(&self) -> &str {
        self.principal.as_ref().map_or(ANONYMOUS, |principal| &principal.name)
    }

    /// Returns the caller's name for permission errors. It includes the certificate if all certificates share
    /// a principal.
    pub(crate) fn display_name(&self) -> String {
        match self.principal.as_ref().and_then(|principal| principal.certificate.as_ref()) {
            Some(certificate) => format!("{} (certificate {certificate})", self.name()),
            None => self.name().to_owned(),
        }
    }

    /// Returns the caller's name for the audit log, which distinguishes between administrators.
    pub(crate) fn audit_name(&self) -> String {
        match self.principal.as_ref().and_then(|principal| principal.cluster_key.as_ref()) {
            Some((_, label)) if label != self.name() => format!("{} as {label}", self.name()),
            _ => self.display_name(),
        }
    }

    /// Returns the author of the caller's revisions, unless it is the name in [`Caller::for_log`].
    pub(crate) fn provenance(&self) -> Option<command::Provenance> {
        let principal = self.principal.as_ref()?;
        let differs =
            self.predates_roles() || principal.cluster_key.is_some() || principal.certificate.is_some();
        differs.then(|| command::Provenance { author: Some(self.audit_name()), ..Default::default() })
    }

    /// Returns the caller's permissions.
    pub fn rights(&self) -> &Rights {
        &self.rights
    }

    /// Returns whether an identity provider has authenticated the caller.
    fn is_issued(&self) -> bool {
        self.issued().is_some()
    }

    /// Returns the groups in the caller's token, written as members of a role.
    pub fn groups(&self) -> Vec<String> {
        self.issued().map(IssuedCaller::groups).unwrap_or_default()
    }

    fn issued(&self) -> Option<&IssuedCaller> {
        self.principal.as_ref()?.issued.as_deref()
    }

    /// Returns the remaining lifetime of the caller's token.
    pub fn remaining_ms(&self) -> Option<u64> {
        let left = self.principal.as_ref()?.expires?.saturating_duration_since(Instant::now());
        u64::try_from(left.as_millis()).ok()
    }

    /// Checks that the caller has one permission on the given keys.
    pub fn check(&self, can: Permission, over: Scope<'_>) -> Result<(), AccessError> {
        self.rights.check(can, over).map_err(|missing| self.denied(missing))
    }

    /// Checks that the caller may take a backup that contains `access`. Only an administrator may have the
    /// hashes of passwords.
    pub(crate) fn check_backup(&self, access: &Access) -> Result<(), AccessError> {
        self.check(Permission::Read, ALL)?;
        if access.users().values().all(|user| user.hash.is_empty()) {
            return Ok(());
        }

        let what = "take a backup, which needs `admin` because it contains the hashes of passwords";
        self.rights.check(Permission::Admin, ALL).map_err(|missing| self.denied_to(what.to_owned(), missing))
    }

    /// Checks the caller's permissions for all operations of an etcd transaction.
    pub fn check_steps(&self, txn: &EtcdTxn) -> Result<(), AccessError> {
        self.rights.authorize_etcd_txn(txn).map_err(|missing| self.denied(missing))
    }

    /// Checks the caller's permissions for an operation.
    pub(crate) fn check_operation(&self, operation: &Operation) -> Result<(), AccessError> {
        self.rights.authorize(operation).map_err(|missing| match operation {
            Operation::GrantLease(_) => self.denied_to(
                "grant a lease, which needs `write` or `lock` on any one prefix".to_owned(),
                missing,
            ),
            _ => self.denied(missing),
        })
    }

    /// Returns whether the caller already lacked the `missing` permission when its request arrived, as
    /// opposed to losing it since.
    pub(crate) fn lacks(&self, missing: &Forbidden) -> bool {
        missing.is_undisclosed() || self.rights.check(missing.can(), Scope::One(&missing.start)).is_err()
    }

    /// Creates the error for a permission that the caller lacks.
    pub(crate) fn denied(&self, missing: Forbidden) -> AccessError {
        self.denied_to(describe(&missing), missing)
    }

    /// Creates the error for the renewal of a lease that has a key or a lock on which the caller lacks a
    /// permission.
    pub(crate) fn denied_renewal(&self, missing: Forbidden) -> AccessError {
        let what = if missing.is_undisclosed() {
            format!("{} all that it holds", verb(missing.can()))
        } else {
            describe(&missing)
        };
        self.denied_to(format!("renew this lease, which needs the permission to {what}"), missing)
    }

    /// Creates the error for the action `what`, which needs the `missing` permission.
    fn denied_to(&self, what: String, missing: Forbidden) -> AccessError {
        // The caller lacks the permission because it has become anonymous, so report the cause.
        if let Some(revocation) = self.revocation() {
            return revocation;
        }

        let missing = Box::new(missing);
        let error = if self.principal.is_some() {
            let may = self.describe_permissions(missing.can());
            AccessError::Forbidden { name: self.display_name(), what, may, missing }
        } else {
            let what =
                if missing.can() == Permission::Anything { String::new() } else { format!(" to {what}") };
            let hint = self.suspension.map(|why| format!(". {why}")).unwrap_or_default();
            AccessError::Unauthenticated { what, hint, missing }
        };

        match &self.service_accounts {
            Some(accounts) => error.with_pod_hint(accounts),
            None => error,
        }
    }

    /// Lists the key prefixes on which the caller has a permission.
    fn describe_permissions(&self, can: Permission) -> String {
        let allows = |rule: &&command::Rule| rule.can.contains(&(can as i32));
        let prefixes: Vec<String> = self
            .rights
            .rules()
            .iter()
            .filter(allows)
            .map(|rule| format!("`{}`", crate::roles::prefix_of(rule)))
            .collect();

        let verb = verb(can);
        match prefixes.len() {
            0 if self.issued().is_some_and(|issued| issued.omits_groups) => {
                "its issuer has left the groups out of its token (`_claim_names`); let it send only those that are assigned \
                 to this application"
                    .to_owned()
            }
            0 if self.is_issued() && self.rights.roles() == [ANONYMOUS] => {
                format!("no role lists it or {}", describe_groups(&self.groups()))
            }
            0 if self.rights.roles().is_empty() => "it is not a member of any role".to_owned(),
            0 => {
                format!("none of its roles ({}) allows it to {verb} anything", self.rights.roles().join(", "))
            }
            1..=LISTED_MAX => format!("it may {verb} the prefix {}", prefixes.join(" or ")),
            count => format!("it may {verb} the prefix {} and {} others", prefixes[0], count - 1),
        }
    }

    /// Returns the caller to record in a log entry, or `None` if the caller is anonymous or no role or token
    /// has ever existed.
    pub(crate) fn for_log(&self) -> Option<command::Caller> {
        let principal = self.principal.as_ref().filter(|_| self.authorized_at != 0)?;
        Some(command::Caller {
            name: principal.name.clone(),
            token: principal.token.clone(),
            judged_at: self.authorized_at,
            claims: self.claims.as_deref().cloned(),
            token_left_s: None,
        })
    }

    /// Prefixes an idempotency key with the caller's name, so that different callers' keys cannot collide.
    /// The separator is the byte 0, which no client can send.
    pub(crate) fn scope_request_id(&self, request: Option<RequestId>) -> Option<RequestId> {
        match (request, &self.principal) {
            (Some(RequestId::Key(mut id)), Some(principal)) => {
                id.key = format!("\0{}\0{}", principal.name, id.key);
                Some(RequestId::Key(id))
            }
            (request, _) => request,
        }
    }
}

/// Lists a caller's groups for a permission error.
fn describe_groups(groups: &[String]) -> String {
    match groups.len() {
        0 => "a pattern that it matches, and its token names no groups".to_owned(),
        1..=LISTED_MAX => format!("its groups ({})", groups.join(", ")),
        count => format!("its {count} groups, which `balsa whoami` shows"),
    }
}
