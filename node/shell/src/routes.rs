//! The route table of the HTTP API: the path, the methods, the auditing and the required access of each route.

use balsa_store::command::Priority;

macro_rules! routes {
    ($($name:ident $path:literal $methods:literal $audit:ident,)*) => {
        /// A route of the HTTP API. The set is fixed, so that it can be a metric label.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Route {
            $(#[doc = concat!("`", $path, "`")] $name,)*
        }

        impl Route {
            /// All routes, in the order of their discriminants.
            pub const ALL: &[Route] = &[$(Route::$name,)*];

            /// Returns the route's path template, as it appears in metric labels and the OpenAPI description.
            pub fn label(self) -> &'static str {
                match self { $(Route::$name => $path,)* }
            }

            /// Returns the route's methods, formatted for the `Allow` header.
            pub fn allow(self) -> &'static str {
                match self { $(Route::$name => $methods,)* }
            }

            /// Returns which of the route's requests belong in the audit log even if they succeed.
            pub fn audit(self) -> Audit {
                match self { $(Route::$name => Audit::$audit,)* }
            }
        }
    };
}

// `/` is a route because load balancers use it as their default health check. `none` stands for any unknown
// path.
routes! {
    RootKey "/{key}" "GET, HEAD, PUT, DELETE" Denials,
    Clear "/clear" "POST" Changes,
    KvKey "/v1/kv/{key}" "GET, HEAD, PUT, DELETE" Denials,
    Kv "/v1/kv" "GET, HEAD, DELETE" DeleteAll,
    Increment "/v1/increment/{key}" "POST" Denials,
    Txn "/v1/txn" "POST" Denials,
    Bulk "/v1/bulk" "POST" Denials,
    Leases "/v1/leases" "GET, HEAD, POST" Denials,
    Lease "/v1/leases/{id}" "GET, HEAD, DELETE" Denials,
    KeepAlive "/v1/leases/{id}/keepalive" "POST" Denials,
    Locks "/v1/locks" "GET, HEAD" Denials,
    Lock "/v1/locks/{name}" "GET, HEAD, POST, DELETE" Denials,
    Sessions "/v1/sessions" "POST" Denials,
    Watch "/v1/watch" "GET" Denials,
    History "/v1/history" "GET, HEAD" Denials,
    Revision "/v1/revision" "GET, HEAD" Denials,
    Undo "/v1/undo" "POST" Denials,
    Compact "/v1/compact" "POST" Changes,
    Backup "/v1/backup" "GET" Always,
    Cluster "/v1/cluster" "GET, HEAD" Denials,
    Samples "/v1/samples" "GET, HEAD" Denials,
    Usage "/v1/usage" "GET, HEAD" Denials,
    Prefixes "/v1/prefixes" "GET, HEAD, PUT, DELETE" Changes,
    Top "/v1/top" "GET, HEAD" Denials,
    LocalTop "/v1/top/local" "GET, HEAD" Denials,
    Members "/v1/cluster/members" "POST" Changes,
    Member "/v1/cluster/members/{id}" "DELETE" Changes,
    Promote "/v1/cluster/members/{id}/promote" "POST" Changes,
    TransferLeadership "/v1/cluster/transfer-leadership" "POST" Changes,
    FeatureLevel "/v1/cluster/feature-level" "POST" Changes,
    Whoami "/v1/whoami" "GET, HEAD" Denials,
    Issuers "/v1/issuers" "GET, HEAD" Denials,
    Principals "/v1/principals" "GET, HEAD" Denials,
    Roles "/v1/roles" "GET, HEAD" Denials,
    Role "/v1/roles/{name}" "GET, HEAD, PUT, DELETE" Changes,
    Tokens "/v1/tokens" "GET, HEAD, POST, DELETE" Changes,
    Token "/v1/tokens/{id}" "DELETE" Changes,
    Livez "/livez" "GET, HEAD" Denials,
    Readyz "/readyz" "GET, HEAD" Denials,
    Metrics "/metrics" "GET, HEAD" Denials,
    OpenApi "/openapi.json" "GET, HEAD" Denials,
    Ui "/ui/{file}" "GET, HEAD" Denials,
    Root "/" "GET, HEAD" Denials,
    Nothing "none" "" Denials,
}

/// The requests of a route that get a line in the audit log. Every denied request gets one, and so does a
/// write that has deleted a range of keys, or is a batch of an import or an undo.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Audit {
    /// No further requests.
    Denials,
    /// A `DELETE` with the parameter `all`.
    DeleteAll,
    /// All requests but `GET` and `HEAD`.
    Changes,
    /// All requests.
    Always,
}

/// The access that a route requires, in addition to the permissions that its handler checks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// The route needs no authentication, because health probes and metrics scrapers have no credentials.
    Public,
    /// The caller's credentials must be valid, if it presents any.
    Authenticated,
    /// The caller must have at least one permission.
    AnyPermission,
}

impl Route {
    /// Returns the path pattern for axum's router, in which `{*name}` also matches slashes.
    pub fn pattern(self) -> String {
        match self {
            Route::KvKey | Route::Increment | Route::Lock | Route::Ui => self.label().replace('{', "{*"),
            _ => self.label().to_owned(),
        }
    }

    /// Returns the paths that this route serves in addition to its main path.
    pub fn aliases(self) -> &'static [&'static str] {
        match self {
            Route::Livez => &["/healthz"],
            Route::Ui => &["/ui", "/ui/", "/favicon.ico"],
            _ => &[],
        }
    }

    /// Returns the parts of the route's path template before and after its path parameter.
    pub fn around_variable(self) -> (&'static str, &'static str) {
        let label = self.label();
        let (before, after) = label.split_once('{').unwrap_or((label, ""));
        (before, after.split_once('}').map_or("", |(_, after)| after))
    }

    /// Returns the access that this route requires.
    pub fn access(self) -> Access {
        match self {
            Route::Livez
            | Route::Readyz
            | Route::Metrics
            | Route::OpenApi
            | Route::Ui
            | Route::Root
            | Route::Nothing => Access::Public,
            Route::Whoami | Route::Issuers => Access::Authenticated,
            _ => Access::AnyPermission,
        }
    }

    /// Returns the priority class of a request, which decides whether an overloaded node still serves it.
    pub fn priority(self, method: &str) -> Option<Priority> {
        match (self, method) {
            // The holder of a lock reads it to confirm that it still holds it.
            (Route::KeepAlive, "POST") | (Route::Lock, "GET") => Some(Priority::Renewal),
            (Route::Lease | Route::Lock, "DELETE") | (Route::Sessions, "POST") => Some(Priority::Release),
            (
                Route::Cluster
                | Route::Top
                | Route::LocalTop
                | Route::Compact
                | Route::Prefixes
                | Route::Members
                | Route::Member
                | Route::Promote
                | Route::TransferLeadership
                | Route::Roles
                | Route::Role
                | Route::Tokens
                | Route::Token,
                _,
            ) => Some(Priority::Administration),
            _ => None,
        }
    }

    /// Returns whether a normalized path has the fixed parts of this route.
    pub fn matches(self, path: &str) -> bool {
        let (before, after) = self.around_variable();
        let variable = path.strip_prefix(before).and_then(|rest| rest.strip_suffix(after));
        let has_parameter = before != self.label();
        variable.is_some_and(|variable| variable.is_empty() != has_parameter)
    }
}
