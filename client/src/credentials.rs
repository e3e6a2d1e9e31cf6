//! Client credentials: the bearer token and the trusted CA certificates. They come from the builder, the
//! environment, or a Pod's mounted secrets.

use crate::error::SetupError;
use crate::expected_cluster::ExpectedCluster;
#[cfg(feature = "tls")]
use crate::trust::TrustRoots;
use balsa_wire::problem::Problem;
use balsa_wire::secrets;
use balsa_wire::setting::bare;
use parking_lot::Mutex;
use std::env;
use std::fs;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

/// The directory in which a Kubernetes Pod has its token and the cluster's CA certificates mounted.
const POD_SECRETS_DIR: &str = "/var/run/secrets/balsa";
/// How often a token file is reread, because Kubernetes rotates the token.
const READ_INTERVAL: Duration = Duration::from_secs(10);

/// The settings of the command line tool's connection, for every client of its process.
pub static DEFAULTS: OnceLock<Defaults> = OnceLock::new();

/// The settings of a context, which every client of the process uses unless it has its own.
#[derive(Default)]
pub struct Defaults {
    /// Applies unless `BALSA_CA` is set.
    pub ca: Option<String>,
    /// Applies unless a variable gives a token.
    pub token_file: Option<String>,
    /// The only cluster that the clients accept.
    pub expected_cluster: Option<ExpectedCluster>,
    /// Renews the token of a login.
    pub renew: Option<Renew>,
}

/// Replaces the token in a file if it belongs to a login and is due. The error says why that has failed.
pub type Renew = fn(PathBuf) -> Pin<Box<dyn Future<Output = Result<(), String>> + Send>>;

/// The source of a client's bearer token.
#[derive(Debug, Default)]
pub enum Token {
    /// The client is anonymous.
    #[default]
    None,
    /// A fixed bearer token.
    Given(String),
    /// A token file, and its cached contents.
    File(PathBuf, Mutex<CachedToken>),
}

/// The token last read from a token file, and the time of that read.
#[derive(Debug, Default)]
pub struct CachedToken {
    read_at: Option<Instant>,
    token: Option<String>,
    /// When a read last found another token.
    changed_at: Option<Instant>,
}

impl CachedToken {
    fn reread(&mut self, path: &Path) {
        // A pipe cannot be read a second time.
        if !path.is_file() {
            return;
        }

        self.read_at = Some(Instant::now());
        // Keep the previous token on errors: the file may be missing or empty for a moment while it is
        // replaced.
        if let Ok(token) = token_in(path)
            && self.token.as_ref() != Some(&token)
        {
            self.token = Some(token);
            self.changed_at = self.read_at;
        }
    }
}

impl Token {
    pub(crate) fn given(token: &str) -> Token {
        Token::Given(secrets::bare_token(token.as_bytes()))
    }

    pub(crate) fn in_file(path: PathBuf) -> Token {
        Token::File(path, Mutex::default())
    }

    /// Finds the default token: `BALSA_TOKEN`, then `BALSA_TOKEN_FILE`, then that of `defaults`, then the
    /// token mounted in this Pod.
    pub fn from_environment(defaults: Option<&Defaults>) -> Token {
        if let Some(token) = set_variable("BALSA_TOKEN") {
            return Token::given(&token);
        }

        let configured = set_variable("BALSA_TOKEN_FILE").or_else(|| defaults?.token_file.clone());
        let file = configured.map(PathBuf::from).or_else(|| pod_secret("token"));
        file.map_or(Token::None, Token::in_file)
    }

    /// Returns an error if a token file is configured but holds no readable token.
    pub fn check(&self) -> Result<(), SetupError> {
        match self {
            Token::File(path, cache) => {
                // Keep the token, because a pipe, as in `<(pass show balsa)`, can be read only once.
                let token = Some(token_in(path)?);
                *cache.lock() = CachedToken { read_at: Some(Instant::now()), token, changed_at: None };
                Ok(())
            }
            Token::None | Token::Given(_) => Ok(()),
        }
    }

    /// Returns the token to send to `endpoint`. A token is never sent unencrypted to another machine.
    pub(crate) fn for_endpoint(&self, endpoint: &str, is_encrypted: bool) -> Option<String> {
        if !may_send_token(endpoint, is_encrypted) {
            return None;
        }
        self.current()
    }

    /// Returns the token, which a file may have replaced since the last call.
    pub fn current(&self) -> Option<String> {
        match self {
            Token::None => None,
            Token::Given(token) => Some(token.clone()),
            Token::File(path, cache) => {
                let mut cache = cache.lock();
                if cache.read_at.is_none_or(|at| at.elapsed() >= READ_INTERVAL) {
                    cache.reread(path);
                }
                cache.token.clone()
            }
        }
    }

    /// Extends the message of a 401 error if the client withheld its token because the connection is
    /// unencrypted. The node cannot know that a token was withheld.
    pub(crate) fn explain(&self, problem: &mut Problem, endpoint: &str, is_encrypted: bool) {
        let has_token = !matches!(self, Token::None);
        if problem.status == 401 && has_token && !may_send_token(endpoint, is_encrypted) {
            problem.detail += &format!(
                ". This client has a token, but does not send it to another machine in the clear: use https://{endpoint}"
            );
        }
    }

    /// Renews the token after a 401, if it is from `balsa login`.
    pub(crate) async fn renew(&self) -> Result<(), String> {
        match (self, DEFAULTS.get().and_then(|defaults| defaults.renew)) {
            (Token::File(path, _), Some(renew)) => renew(path.clone()).await,
            _ => Ok(()),
        }
    }

    /// Rereads the token file after a 401, because it may have been rotated.
    pub(crate) fn rejected(&self) {
        if let Token::File(path, cache) = self {
            cache.lock().reread(path);
        }
    }

    /// Returns whether another token has been read from the file after `since`.
    pub(crate) fn has_changed(&self, since: Instant) -> bool {
        let Token::File(_, cache) = self else { return false };
        cache.lock().changed_at.is_some_and(|at| at > since)
    }
}

fn token_in(path: &Path) -> Result<String, SetupError> {
    let token = fs::read(path).and_then(|file| secrets::token_in(&file).map_err(io::Error::other));
    token.map_err(|error| SetupError::TokenFile { path: path.to_owned(), error })
}

/// Loads the default CA certificates: from `BALSA_CA` (PEM text or a file name), or else from this Pod's
/// mounted secrets or the system.
#[cfg(feature = "tls")]
pub(crate) fn ca_from_environment() -> Result<TrustRoots, SetupError> {
    ca_in(set_variable("BALSA_CA").or_else(|| DEFAULTS.get()?.ca.clone()))
}

#[cfg(feature = "tls")]
fn ca_in(given: Option<String>) -> Result<TrustRoots, SetupError> {
    if let Some(text) = given.as_ref().filter(|text| text.contains("-----BEGIN ")) {
        return Ok(TrustRoots { certificates: text.trim().into(), file: None });
    }

    let file = given.map(PathBuf::from).or_else(|| pod_secret("ca.crt"));
    let Some(file) = file else { return TrustRoots::of_system() };
    let certificates = fs::read(&file).map_err(|error| SetupError::CaFile { path: file.clone(), error })?;
    Ok(TrustRoots { certificates, file: Some(file) })
}

/// Returns the value of a variable, unless it is unset or empty.
pub fn set_variable(name: &str) -> Option<String> {
    env::var(name).ok().map(|text| bare(&text).to_owned()).filter(|text| !text.is_empty())
}

/// Returns the path of a file among this Pod's mounted secrets, if it exists.
fn pod_secret(name: &str) -> Option<PathBuf> {
    let path = Path::new(POD_SECRETS_DIR).join(name);
    path.exists().then_some(path)
}

fn may_send_token(endpoint: &str, is_encrypted: bool) -> bool {
    is_encrypted || is_local(endpoint)
}

fn is_local(endpoint: &str) -> bool {
    let host = balsa_wire::address::host_of(endpoint);
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_stays_on_this_machine_unless_it_is_encrypted() {
        let token = Token::Given("secret".into());
        for (endpoint, is_encrypted, shown) in [
            ("a.example:3000", true, true),
            ("a.example:3000", false, false),
            ("10.0.0.1:3000", false, false),
            ("localhost:3000", false, true),
            ("127.0.0.1:3000", false, true),
            ("[::1]:3000", false, true),
            ("localhost.example:3000", false, false),
        ] {
            assert_eq!(
                token.for_endpoint(endpoint, is_encrypted).is_some(),
                shown,
                "{endpoint} {is_encrypted}"
            );
        }
    }

    #[test]
    fn a_401_says_that_the_token_was_not_sent() {
        let given = Token::Given("secret".into());
        for (token, status, endpoint, is_encrypted, is_said) in [
            (&given, 401, "a.example:3000", false, true),
            (&given, 404, "a.example:3000", false, false),
            (&given, 401, "a.example:3000", true, false),
            (&given, 401, "localhost:3000", false, false),
            (&Token::None, 401, "a.example:3000", false, false),
        ] {
            let code = balsa_wire::problem::Code::Other;
            let mut problem = Problem { status, ..Problem::new(code, "no".to_owned()) };
            token.explain(&mut problem, endpoint, is_encrypted);
            assert_eq!(problem.detail.contains(&format!("use https://{endpoint}")), is_said, "{problem:?}");
        }
    }

    #[cfg(feature = "tls")]
    #[test]
    fn certificates_are_given_as_text_or_as_a_file() {
        let text = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----";
        let given = ca_in(Some(format!(" {text}\n"))).unwrap();
        assert_eq!((&given.certificates[..], given.file), (text.as_bytes(), None));
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, text).unwrap();
        let named = ca_in(Some(file.path().display().to_string())).unwrap();
        assert_eq!((&named.certificates[..], named.file.as_deref()), (text.as_bytes(), Some(file.path())));
    }

    #[test]
    fn a_file_is_read_again_once_its_token_was_rejected() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("token");
        fs::write(&path, "one\n").unwrap();
        let token = Token::in_file(path.clone());
        let shown = || token.for_endpoint("localhost:1", false);
        assert_eq!(shown().as_deref(), Some("one"));
        fs::write(&path, "\u{FEFF}two\r\n").unwrap();
        assert_eq!(shown().as_deref(), Some("one"));
        token.rejected();
        assert_eq!(shown().as_deref(), Some("two"));
        fs::write(&path, "").unwrap();
        token.rejected();
        assert_eq!(shown().as_deref(), Some("two"), "it is being written");
        assert!(token.check().unwrap_err().to_string().ends_with("token cannot be read: it is empty"));
        fs::remove_file(&path).unwrap();
        token.rejected();
        assert_eq!(shown().as_deref(), Some("two"), "it is being replaced");
    }
}
