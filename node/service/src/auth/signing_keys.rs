//! The public keys with which this node verifies the tokens of one issuer.
//!
//! Tokens are verified locally, so authentication works while the issuer is down. [`SigningKeys::follow`]
//! fetches the keys at intervals, and early for a token that is signed with an unknown key. It saves them in
//! the data directory, so that a node can also start during an outage.

use arc_swap::ArcSwapOption;
use balsa_log::{DiskDir, durable_file};
use balsa_tls::jwt::{TokenError, UnverifiedClaims};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::{Notify, watch};

/// The pause after a fetch that has failed or that a token has caused. Key IDs are untrusted input, so this
/// limits the requests to the issuer.
const FETCH_PAUSE: Duration = Duration::from_secs(10);

/// The keys of one issuer, in the form of a verifier `V`.
pub struct SigningKeys<V> {
    verifier: ArcSwapOption<V>,
    last_fetch: watch::Sender<LastFetch>,
    wanted: Notify,
}

/// The outcome of the last attempt to fetch the keys.
#[derive(Default)]
struct LastFetch {
    failure: Option<String>,
    /// The end of the pause that follows it, if there is one.
    pause_ends: Option<Instant>,
    /// The time of the attempt, in seconds since the Unix epoch.
    time_s: u64,
}

/// The place from which an issuer's keys come.
pub trait KeySource<V> {
    /// Names the issuer in the log.
    fn label(&self) -> String;

    /// Returns the name of the file in the data directory that saves the keys.
    fn cache_file(&self) -> String;

    /// Returns the interval at which the keys are fetched in any case, so that withdrawn ones are dropped.
    fn interval(&self) -> Duration;

    /// Fetches the JWK set.
    fn fetch(&self) -> impl Future<Output = Result<Vec<u8>, String>> + Send;

    /// Creates the verifier for a JWK set, as the successor of `previous`.
    fn verifier(&self, keys: &[u8], previous: Option<&V>) -> Result<V, String>;
}

/// The reason why a token was not accepted.
pub(crate) enum VerifyError {
    /// The token is not valid.
    Invalid(TokenError),
    /// The token needs keys that this node may lack. `why` completes the words "the signing keys".
    Unverifiable { why: String, fetch: Option<PendingFetch> },
}

/// A fetch of signing keys that is about to happen.
#[derive(Clone)]
pub struct PendingFetch(watch::Receiver<LastFetch>);

impl PendingFetch {
    /// Waits until the fetch has succeeded or failed.
    pub(crate) async fn finished(mut self) {
        // An error means that the node is stopping.
        let _ = self.0.changed().await;
    }
}

impl PartialEq for PendingFetch {
    fn eq(&self, other: &PendingFetch) -> bool {
        self.0.same_channel(&other.0)
    }
}

impl std::fmt::Debug for PendingFetch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PendingFetch")
    }
}

impl<V> Default for SigningKeys<V> {
    fn default() -> Self {
        SigningKeys {
            verifier: ArcSwapOption::empty(),
            last_fetch: watch::Sender::default(),
            wanted: Notify::new(),
        }
    }
}

impl<V> SigningKeys<V> {
    /// Keeps the keys current, until the future is dropped.
    pub async fn follow(&self, source: impl KeySource<V>, dir: DiskDir) {
        let mut saved = durable_file::read(&dir, &source.cache_file()).ok().flatten().unwrap_or_default();
        let mut in_use = None;
        if let Ok(verifier) = source.verifier(&saved, None) {
            self.verifier.store(Some(Arc::new(verifier)));
            in_use = Some(saved.clone());
        }

        let mut was_wanted = false;
        loop {
            let fetched = source.fetch().await.and_then(|keys| self.adopt(&source, keys, &mut in_use));
            let must_pause = was_wanted || fetched.is_err();
            self.publish(&source, fetched.as_ref().err(), must_pause);

            if let Some(keys) = in_use.as_ref().filter(|keys| **keys != saved) {
                match save(&dir, source.cache_file(), keys.clone()).await {
                    Ok(()) => saved.clone_from(keys),
                    Err(error) => {
                        tracing::warn!(%error, issuer = source.label(), "cannot save the signing keys")
                    }
                }
            }

            if must_pause {
                tokio::time::sleep(FETCH_PAUSE).await;
            }
            was_wanted = fetched.is_ok()
                && tokio::time::timeout(source.interval(), self.wanted.notified()).await.is_ok();
        }
    }

    /// Returns why the last attempt to fetch the keys has failed, if it has.
    pub(crate) fn failure(&self) -> Option<String> {
        self.last_fetch.borrow().failure.clone()
    }

    /// Calls `read` with the verifier, if there is one.
    pub(crate) fn with_verifier<T>(&self, read: impl FnOnce(&V) -> Option<T>) -> Option<T> {
        read(self.verifier.load().as_ref()?)
    }

    /// Verifies a token with `check`, and triggers a fetch if its key is unknown.
    pub(crate) fn verify<T>(
        &self,
        token: &str,
        check: impl FnOnce(&V) -> Result<T, TokenError>,
    ) -> Result<T, VerifyError> {
        // Subscribe first, so that a fetch that finishes during the check is not missed.
        let fetches = self.last_fetch.subscribe();
        let (failure, pause_ends, fetched_s) = {
            let last = fetches.borrow();
            (last.failure.clone(), last.pause_ends, last.time_s)
        };

        match self.with_verifier(|verifier| Some(check(verifier))) {
            Some(Err(TokenError::UnknownKey)) | None => {}
            Some(result) => return result.map_err(VerifyError::Invalid),
        }

        if let Some(why) = failure {
            return Err(VerifyError::Unverifiable { why: format!("cannot be read ({why})"), fetch: None });
        }
        if pause_ends.is_some_and(|end| Instant::now() < end) {
            // A token that is newer than the keys may have been signed after a rotation.
            let issued_s = UnverifiedClaims::of(token).ok().and_then(|claims| claims.iat.as_u64());
            if issued_s > Some(fetched_s) {
                let why = format!("lack its key, and are fetched at most every {FETCH_PAUSE:?}");
                return Err(VerifyError::Unverifiable { why, fetch: None });
            }
            return Err(VerifyError::Invalid(TokenError::UnknownKey));
        }
        self.wanted.notify_one();
        Err(VerifyError::Unverifiable {
            why: "are not known yet".to_owned(),
            fetch: Some(PendingFetch(fetches)),
        })
    }

    /// Verifies tokens with `keys` from now on. Unchanged keys keep their verifier, and its cache of tokens.
    fn adopt(
        &self,
        source: &impl KeySource<V>,
        keys: Vec<u8>,
        in_use: &mut Option<Vec<u8>>,
    ) -> Result<(), String> {
        if in_use.as_ref() != Some(&keys) {
            let verifier = source.verifier(&keys, self.verifier.load().as_deref())?;
            self.verifier.store(Some(Arc::new(verifier)));
            *in_use = Some(keys);
        }
        Ok(())
    }

    /// Records the outcome of a fetch, and logs the start and the end of an outage.
    fn publish(&self, source: &impl KeySource<V>, failure: Option<&String>, must_pause: bool) {
        let pause_ends = must_pause.then(|| Instant::now() + FETCH_PAUSE);
        let time_s = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let before =
            self.last_fetch.send_replace(LastFetch { failure: failure.cloned(), pause_ends, time_s });

        let issuer = source.label();
        match (before.failure, failure) {
            (None, Some(why)) => {
                tracing::warn!(
                    issuer,
                    why,
                    "cannot fetch the signing keys; only tokens signed with a known key are accepted"
                );
            }
            (Some(_), None) => tracing::info!(issuer, "fetched the signing keys again"),
            _ => {}
        }
    }
}

async fn save(dir: &DiskDir, file: String, keys: Vec<u8>) -> std::io::Result<()> {
    let dir = dir.clone();
    tokio::task::spawn_blocking(move || durable_file::write(&dir, &file, &keys)).await?
}
