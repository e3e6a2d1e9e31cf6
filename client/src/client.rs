//! [`Client`], its [`Builder`], and cluster administration. Other methods are defined next to the request
//! types that they return.

use crate::connections::Scheme;
use crate::credentials::{DEFAULTS, Token, set_variable};
use crate::endpoints::Endpoints;
use crate::error::{BuildError, Cause, ReadError, SetupError, WriteError};
use crate::expected_cluster::ExpectedCluster;
use crate::transport::{Binding, ExactlyOnce, Request, Retry, Transport, parse, plain, random};
use balsa_wire::address;
use balsa_wire::cluster::{
    AddMember, ClusterAnswer, FeatureLevel, MembershipAnswer, Role, TransferLeadership,
};
use balsa_wire::history::{CompactAnswer, CompactRequest};
use reqwest::Method;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

/// The default timeout of a call, including retries.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The boxed future that a request builder turns into when it is awaited.
pub(crate) type RequestFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A client of one cluster. Clones are cheap, and share their endpoints, connections and session.
#[derive(Clone, Debug)]
pub struct Client {
    transport: Arc<Transport>,
    timeout: Duration,
}

/// Builds a [`Client`].
///
/// ```
/// # fn main() -> Result<(), balsa_client::BuildError> {
/// use std::time::Duration;
/// let client = balsa_client::Client::builder()
///     .endpoints(["http://10.0.0.1:3000", "10.0.0.2:3000"])
///     .timeout(Duration::from_secs(5))
///     .build()?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Builder {
    endpoints: Vec<String>,
    timeout: Duration,
    exactly_once: ExactlyOnce,
    ca: Option<Vec<u8>>,
    token: Option<String>,
    token_file: Option<PathBuf>,
    is_anonymous: bool,
    keeps_plain_text: bool,
    expected_cluster: Option<String>,
    /// Whether the client is for another cluster than the process's own, whose ID and context's token
    /// therefore do not apply.
    is_for_other_cluster: bool,
}

impl Builder {
    /// Adds endpoints: `http://HOST:PORT`, `HOST:PORT`, or `HOST` for port 3000. One is enough; with several,
    /// the client fails over when a node is down. The URL of a reverse proxy may have a path prefix. For
    /// `https://`, see [`Builder::ca`].
    pub fn endpoints<T: Into<String>>(mut self, endpoints: impl IntoIterator<Item = T>) -> Builder {
        self.endpoints.extend(endpoints.into_iter().map(Into::into));
        self
    }

    /// Sets the bearer token that authenticates this client. The token is never sent over plain HTTP, except
    /// to a loopback address.
    ///
    /// The default is the variable `BALSA_TOKEN`, then the file named by `BALSA_TOKEN_FILE`, then
    /// `/var/run/secrets/balsa/token` if it exists.
    pub fn token(mut self, token: impl Into<String>) -> Builder {
        self.token = Some(token.into());
        self
    }

    /// Authenticates with the token in a file. The file is reread periodically and after a 401, so the token
    /// can be rotated.
    pub fn token_file(mut self, path: impl Into<PathBuf>) -> Builder {
        self.token_file = Some(path.into());
        self
    }

    /// Sets the CA certificates (PEM) that verify `https://` endpoints, as printed by `balsa-node ca`.
    /// Requires the feature `tls`.
    ///
    /// The default is the variable `BALSA_CA`, which holds a file name or the PEM text, then
    /// `/var/run/secrets/balsa/ca.crt`, then the system's trust store. A file is reread for each new
    /// connection.
    pub fn ca(mut self, certificates: impl Into<Vec<u8>>) -> Builder {
        self.ca = Some(certificates.into());
        self
    }

    /// Uses no token from the environment.
    #[doc(hidden)]
    pub fn without_default_token(mut self) -> Builder {
        self.is_anonymous = true;
        self
    }

    /// Uses neither the expected cluster of this process, nor the token of its context.
    #[doc(hidden)]
    pub fn for_other_cluster(mut self) -> Builder {
        self.is_for_other_cluster = true;
        self
    }

    /// Sets whether a string stays plain text where it replaces plain text, as written through the etcd API.
    /// That is the default. Otherwise, it becomes a JSON string, which etcd's clients read with quotes.
    pub fn keep_plain_text(mut self, keeps: bool) -> Builder {
        self.keeps_plain_text = keeps;
        self
    }

    /// Makes every request fail at any cluster but the one with this ID. The default is the variable
    /// `BALSA_EXPECTED_CLUSTER`. Without either, the client stays with the first cluster that it reaches, and
    /// follows one that was restored or recovered from it.
    pub fn expect_cluster(mut self, id: impl Into<String>) -> Builder {
        self.expected_cluster = Some(id.into());
        self
    }

    /// Sets the timeout of each call, including all retries. The default is 10 s.
    pub fn timeout(mut self, timeout: Duration) -> Builder {
        self.timeout = timeout;
        self
    }

    /// Selects how the cluster deduplicates retried writes. The default is [`ExactlyOnce::Session`].
    pub fn exactly_once(mut self, by: ExactlyOnce) -> Builder {
        self.exactly_once = by;
        self
    }

    /// Builds the client. It does not connect yet.
    pub fn build(self) -> Result<Client, BuildError> {
        let scheme = self.scheme().map_err(SetupError::into_build_error)?;
        let addresses = self.addresses()?;
        // Start at a random endpoint, so that clients that start together spread over the nodes.
        let start = usize::try_from(random()).unwrap_or(0);

        // The builder's own settings take precedence over the process's defaults and environment.
        let defaults = DEFAULTS.get().filter(|_| !self.is_for_other_cluster);
        let token = match (self.token, self.token_file) {
            (Some(token), _) => Token::given(&token),
            (None, Some(path)) => Token::in_file(path),
            (None, None) if self.is_anonymous => Token::None,
            (None, None) => Token::from_environment(defaults),
        };
        token.check().map_err(SetupError::into_build_error)?;

        let endpoints = Endpoints::new(addresses, start);
        let transport = Transport::new(endpoints, scheme, token, self.timeout, self.exactly_once);
        let mut transport = transport.map_err(SetupError::into_build_error)?;
        let expected = match (self.expected_cluster, defaults) {
            (Some(id), _) => Some(ExpectedCluster::new(id)),
            (None, Some(defaults)) => defaults.expected_cluster.clone(),
            (None, None) if self.is_for_other_cluster => None,
            (None, None) => set_variable("BALSA_EXPECTED_CLUSTER").map(ExpectedCluster::new),
        };
        transport.binding = expected.map(Binding::Expected).unwrap_or_default();
        if self.keeps_plain_text {
            transport.write_headers.push((balsa_wire::header::KEEP_TEXT, "true".to_owned()));
        }

        Ok(Client { transport: Arc::new(transport), timeout: self.timeout })
    }

    /// Returns the scheme that all endpoints share.
    fn scheme(&self) -> Result<Scheme, SetupError> {
        let https_count = self.endpoints.iter().filter_map(|endpoint| address::without_tls(endpoint)).count();
        if https_count == 0 {
            return Ok(Scheme::Http);
        }
        if https_count < self.endpoints.len() {
            return Err(SetupError::MixedSchemes);
        }
        Scheme::encrypted(self.ca.clone())
    }

    /// Returns the endpoints' addresses without duplicates. There is at least one.
    fn addresses(&self) -> Result<Vec<String>, BuildError> {
        let mut addresses: Vec<String> = Vec::new();
        for endpoint in &self.endpoints {
            let address = address::with_path(endpoint).map_err(|_| self.invalid(endpoint))?;
            if !addresses.contains(&address) {
                addresses.push(address);
            }
        }

        if addresses.is_empty() {
            return Err(BuildError::NoEndpoint);
        }
        Ok(addresses)
    }

    /// Returns the error for an invalid endpoint. If the list has a password, which a comma may have split,
    /// it names only the host.
    fn invalid(&self, endpoint: &str) -> BuildError {
        let host = self.endpoints.iter().rev().find_map(|other| other.rsplit_once('@'));
        BuildError::Endpoint(host.map_or_else(|| endpoint.to_owned(), |(_, host)| format!("***@{host}")))
    }
}

/// A node's response to `GET /v1/cluster`, both parsed and as raw JSON.
pub struct NodeStatus {
    /// The parsed response.
    pub state: ClusterAnswer,
    /// The response as it was sent, which `balsa status -o json` prints with any fields that a newer node adds.
    pub raw: Value,
}

impl<'de> Deserialize<'de> for NodeStatus {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<NodeStatus, D::Error> {
        let raw = Value::deserialize(from)?;
        let state = ClusterAnswer::deserialize(&raw).map_err(D::Error::custom)?;
        Ok(NodeStatus { state, raw })
    }
}

impl Client {
    /// Returns a builder with the default settings.
    pub fn builder() -> Builder {
        Builder {
            endpoints: Vec::new(),
            timeout: TIMEOUT,
            exactly_once: ExactlyOnce::default(),
            ca: None,
            token: None,
            token_file: None,
            is_anonymous: false,
            keeps_plain_text: true,
            expected_cluster: None,
            is_for_other_cluster: false,
        }
    }

    /// Creates a client with the default settings for a comma-separated list of endpoints. It does not
    /// connect yet.
    pub fn connect(endpoints: &str) -> Result<Client, BuildError> {
        Client::builder().endpoints(address::endpoints(endpoints)).build()
    }

    /// Compacts the history, so that revisions below `revision` can no longer be read.
    pub async fn compact(&self, revision: u64) -> Result<CompactAnswer, WriteError> {
        let body = CompactRequest { revision };
        self.write(&with_json(Method::POST, "/v1/compact".to_owned(), Retry::Deduplicated, &body)?).await
    }

    /// Sends a GET request with retries, and parses the JSON response.
    #[doc(hidden)]
    pub async fn read<T: DeserializeOwned>(&self, target: String) -> Result<T, ReadError> {
        self.read_slowly(target, Duration::ZERO).await
    }

    /// Reads like [`Client::read`], but gives the node `server_wait` longer to respond.
    pub(crate) async fn read_slowly<T: DeserializeOwned>(
        &self,
        target: String,
        server_wait: Duration,
    ) -> Result<T, ReadError> {
        let request = Request { server_wait, ..plain(Method::GET, target, Retry::Idempotent) };
        let result = self.transport.call(&request, self.timeout + server_wait).await;
        let response = result.map_err(|(_, cause)| ReadError { cause })?;
        parse(&response).map_err(|cause| ReadError { cause })
    }

    /// Returns the state of the cluster. It comes from the leader if possible, because only the leader knows
    /// which members lag or are unreachable, and otherwise from any node.
    pub async fn status(&self) -> Result<ClusterAnswer, ReadError> {
        self.status_with_json().await.map(|status| status.state)
    }

    #[doc(hidden)]
    pub async fn status_with_json(&self) -> Result<NodeStatus, ReadError> {
        let first = self.read_status().await?;
        if first.state.role == Role::Leader || first.state.leader.is_none() {
            return Ok(first);
        }

        // The first status response named the leader, so the client now prefers the leader's endpoint for a
        // second read.
        match self.read_status().await {
            Ok(second) if second.state.role == Role::Leader => Ok(second),
            _ => Ok(first),
        }
    }

    /// Reads the state of the cluster from whichever node the client currently prefers.
    async fn read_status(&self) -> Result<NodeStatus, ReadError> {
        self.read("/v1/cluster".to_owned()).await
    }

    /// Adds a node to the cluster as a learner (a non-voting member).
    pub async fn add_member(&self, member: &AddMember) -> Result<MembershipAnswer, WriteError> {
        self.change_membership(Method::POST, "/v1/cluster/members".to_owned(), member).await
    }

    /// Promotes a learner that has caught up to a voter. `id` is its node ID in hexadecimal.
    pub async fn promote_member(&self, id: &str) -> Result<MembershipAnswer, WriteError> {
        let target = format!("/v1/cluster/members/{}/promote", balsa_wire::percent::encode_segment(id));
        self.change_membership(Method::POST, target, &EmptyBody {}).await
    }

    /// Removes a member from the cluster. `id` is its node ID in hexadecimal.
    pub async fn remove_member(&self, id: &str) -> Result<MembershipAnswer, WriteError> {
        let target = format!("/v1/cluster/members/{}", balsa_wire::percent::encode_segment(id));
        self.change_membership(Method::DELETE, target, &EmptyBody {}).await
    }

    /// Transfers leadership to the member with the node ID `to`, or with `None` to the most up-to-date voter.
    pub async fn transfer_leadership(&self, to: Option<&str>) -> Result<MembershipAnswer, WriteError> {
        let body = TransferLeadership { to: to.map(str::to_owned) };
        self.change_membership(Method::POST, "/v1/cluster/transfer-leadership".to_owned(), &body).await
    }

    /// Raises the cluster's feature level to at least `level`, and returns the level. Builds that do not
    /// support it can no longer be members.
    pub async fn raise_feature_level(&self, level: u32) -> Result<FeatureLevel, WriteError> {
        let target = "/v1/cluster/feature-level".to_owned();
        self.write(&with_json(Method::POST, target, Retry::Idempotent, &FeatureLevel { level })?).await
    }

    /// Sends a membership change or a leadership transfer. The cluster does not deduplicate these, so they
    /// are retried only if they were certainly not applied.
    async fn change_membership(
        &self,
        method: Method,
        target: String,
        body: &impl Serialize,
    ) -> Result<MembershipAnswer, WriteError> {
        self.write(&with_json(method, target, Retry::Unsafe, body)?).await
    }

    /// Sends a write with retries, and parses the JSON response.
    #[doc(hidden)]
    pub async fn write<T: DeserializeOwned>(&self, request: &Request) -> Result<T, WriteError> {
        self.write_within(request, self.timeout).await
    }

    /// Sends a write with retries and parses the JSON response, using the given timeout instead of the
    /// client's default.
    pub(crate) async fn write_within<T: DeserializeOwned>(
        &self,
        request: &Request,
        timeout: Duration,
    ) -> Result<T, WriteError> {
        let result = self.transport.call(request, timeout).await;
        let response = result.map_err(|(outcome, cause)| WriteError::of(outcome, cause))?;
        parse(&response).map_err(WriteError::Applied)
    }

    /// Returns this new client without its tie to the first cluster that it reaches. It keeps an expected
    /// cluster.
    #[doc(hidden)]
    pub fn for_any_cluster(mut self) -> Client {
        let transport = Arc::get_mut(&mut self.transport).expect("the client has no clones yet");
        if transport.expected_cluster().is_none() {
            transport.binding = Binding::Any;
        }
        self
    }

    #[doc(hidden)]
    pub fn transport(&self) -> &Arc<Transport> {
        &self.transport
    }

    #[doc(hidden)]
    pub fn timeout(&self) -> Duration {
        self.timeout
    }
}

/// Serializes as `{}`, for requests without parameters.
#[derive(Serialize)]
struct EmptyBody {}

/// Builds a request with a JSON body.
pub fn with_json(
    method: Method,
    target: String,
    retry: Retry,
    body: &impl Serialize,
) -> Result<Request, WriteError> {
    let invalid = |error: serde_json::Error| WriteError::NotApplied(Cause::Invalid(error.to_string()));
    let mut request = plain(method, target, retry);
    request.body = serde_json::to_vec(body).map_err(invalid)?.into();
    request.headers.push(("content-type", "application/json".to_owned()));
    Ok(request)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_checked() {
        assert_eq!(Client::connect(" , ").unwrap_err(), BuildError::NoEndpoint);
        let rejected = Client::connect("a:1,ftp://b:2").unwrap_err();
        assert_eq!(rejected, BuildError::Endpoint("ftp://b:2".into()));
        assert_eq!(rejected.to_string(), "`ftp://b:2` is not an endpoint: nodes speak HTTP; use http://b:2");
        assert!(Client::connect("a:1,https://b:2").unwrap_err().to_string().contains("either all"));
        for list in [
            "https://me:secret@a:1",
            "me:secret@a:1",
            "http://me:secret,secret@a:1",
            "http://me:secret/x@a:1",
        ] {
            let error = Client::connect(list).unwrap_err().to_string();
            assert!(!error.contains("secret"), "{error}");
        }
        assert!(Client::connect("a:1, http://b:2,").is_ok());
    }
}
