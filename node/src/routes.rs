//! Everything that is served, once: the path and the methods of each route.

macro_rules! routes {
    ($($name:ident $path:literal $methods:literal,)*) => {
        /// What a request is for. A fixed set, so that it can be a label of metrics.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Route {
            $(#[doc = concat!("`", $path, "`")] $name,)*
        }

        impl Route {
            /// All routes, in the order of their discriminants.
            pub const ALL: &[Route] = &[$(Route::$name,)*];

            /// The path, as metrics and the API's description name it.
            pub fn label(self) -> &'static str {
                match self { $(Route::$name => $path,)* }
            }

            /// The methods, as in the `Allow` header.
            pub fn allow(self) -> &'static str {
                match self { $(Route::$name => $methods,)* }
            }
        }
    };
}

// `/` is what balancers check by default; `none` is any other path.
routes! {
    RootKey "/{key}" "GET, HEAD, PUT, DELETE",
    Clear "/clear" "POST",
    KvKey "/v1/kv/{key}" "GET, HEAD, PUT, DELETE",
    Kv "/v1/kv" "GET, HEAD, DELETE",
    Txn "/v1/txn" "POST",
    Leases "/v1/leases" "GET, HEAD, POST",
    Lease "/v1/leases/{id}" "GET, HEAD, DELETE",
    KeepAlive "/v1/leases/{id}/keepalive" "POST",
    Locks "/v1/locks" "GET, HEAD",
    Lock "/v1/locks/{name}" "GET, HEAD, POST, DELETE",
    Sessions "/v1/sessions" "POST",
    Watch "/v1/watch" "GET",
    Compact "/v1/compact" "POST",
    Backup "/v1/backup" "GET",
    Cluster "/v1/cluster" "GET, HEAD",
    Samples "/v1/samples" "GET, HEAD",
    Members "/v1/cluster/members" "POST",
    Member "/v1/cluster/members/{id}" "DELETE",
    Promote "/v1/cluster/members/{id}/promote" "POST",
    TransferLeadership "/v1/cluster/transfer-leadership" "POST",
    Whoami "/v1/whoami" "GET, HEAD",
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

/// What a caller needs for a request, whatever its handler asks for besides.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Admission {
    /// Nobody looks who asks: probes and scrapers have no credentials.
    Everybody,
    /// Credentials must be valid, if there are any.
    EverybodyKnown,
    /// Some right, whichever.
    SomeRight,
}

impl Route {
    /// The path as the router reads it, where `{*name}` may contain slashes.
    pub fn pattern(self) -> String {
        match self {
            Route::KvKey | Route::Lock | Route::Ui => self.label().replace('{', "{*"),
            _ => self.label().to_owned(),
        }
    }

    /// Other paths that lead here.
    pub fn aliases(self) -> &'static [&'static str] {
        match self {
            Route::Livez => &["/healthz"],
            Route::Ui => &["/ui", "/ui/", "/favicon.ico"],
            _ => &[],
        }
    }

    /// What the path has before and after its variable part.
    pub fn around_variable(self) -> (&'static str, &'static str) {
        let label = self.label();
        let (before, after) = label.split_once('{').unwrap_or((label, ""));
        (before, after.split_once('}').map_or("", |(_, after)| after))
    }

    /// Who may ask for this.
    pub fn admission(self) -> Admission {
        match self {
            Route::Livez
            | Route::Readyz
            | Route::Metrics
            | Route::OpenApi
            | Route::Ui
            | Route::Root
            | Route::Nothing => Admission::Everybody,
            Route::Whoami => Admission::EverybodyKnown,
            _ => Admission::SomeRight,
        }
    }
}
