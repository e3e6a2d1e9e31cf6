//! The route table of the HTTP API: the path, the methods and the required access of each route.

use balsa_store::command::Priority;

macro_rules! routes {
    ($($name:ident $path:literal $methods:literal,)*) => {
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
        }
    };
}

// `/` is a route because load balancers use it as their default health check. `none` stands for any unknown
// path.
routes! {
    RootKey "/{key}" "GET, HEAD, PUT, DELETE",
    Clear "/clear" "POST",
    KvKey "/v1/kv/{key}" "GET, HEAD, PUT, DELETE",
    Kv "/v1/kv" "GET, HEAD, DELETE",
    Increment "/v1/increment/{key}" "POST",
    Txn "/v1/txn" "POST",
    Bulk "/v1/bulk" "POST",
    Leases "/v1/leases" "GET, HEAD, POST",
    Lease "/v1/leases/{id}" "GET, HEAD, DELETE",
    KeepAlive "/v1/leases/{id}/keepalive" "POST",
    Locks "/v1/locks" "GET, HEAD",
    Lock "/v1/locks/{name}" "GET, HEAD, POST, DELETE",
    Sessions "/v1/sessions" "POST",
    Watch "/v1/watch" "GET",
    History "/v1/history" "GET, HEAD",
    Revision "/v1/revision" "GET, HEAD",
    Undo "/v1/undo" "POST",
    Compact "/v1/compact" "POST",
    Backup "/v1/backup" "GET",
    Cluster "/v1/cluster" "GET, HEAD",
    Samples "/v1/samples" "GET, HEAD",
    Usage "/v1/usage" "GET, HEAD",
    Prefixes "/v1/prefixes" "GET, HEAD, PUT, DELETE",
    Top "/v1/top" "GET, HEAD",
    LocalTop "/v1/top/local" "GET, HEAD",
    Members "/v1/cluster/members" "POST",
    Member "/v1/cluster/members/{id}" "DELETE",
    Promote "/v1/cluster/members/{id}/promote" "POST",
    TransferLeadership "/v1/cluster/transfer-leadership" "POST",
    FeatureLevel "/v1/cluster/feature-level" "POST",
    Whoami "/v1/whoami" "GET, HEAD",
    Principals "/v1/principals" "GET, HEAD",
    Roles "/v1/roles" "GET, HEAD",
    Role "/v1/roles/{name}" "GET, HEAD, PUT, DELETE",
    Tokens "/v1/tokens" "GET, HEAD, POST, DELETE",
    Token "/v1/tokens/{id}" "DELETE",
    Livez "/livez" "GET, HEAD",
    Readyz "/readyz" "GET, HEAD",
    Metrics "/metrics" "GET, HEAD",
    OpenApi "/openapi.json" "GET, HEAD",
    Ui "/ui/{file}" "GET, HEAD",
    Root "/" "GET, HEAD",
    Nothing "none" "",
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
            Route::Whoami => Access::Authenticated,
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
