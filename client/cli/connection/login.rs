//! The saved login of a context, and the renewal of its token.
//!
//! A login is an ordinary token file, which every client can read, and a second file beside it with the refresh
//! token. Any number of processes can renew it. They take turns, because a provider may accept a refresh token
//! only once.

use super::context_file::Contexts;
use super::oauth::{Grant, Oauth, OauthError};
use balsa_client::AtomicFile;
use balsa_client::internal::{DEFAULTS, Token};
use balsa_wire::issuers::Issuer;
use serde::{Deserialize, Serialize};
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::{Instant, timeout};

/// A command does not start with a token that has less time left, in seconds.
const EXPIRING_S: u64 = 20;
/// The time between two attempts to renew a token, in seconds.
const RETRY_S: u64 = 5;
/// The interval at which a running command checks whether its token is due.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long a process waits for another one's renewal.
const TURN_TIMEOUT: Duration = Duration::from_secs(25);
const TURN_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a finished command waits for the response to a refresh.
const EXIT_WAIT: Duration = Duration::from_secs(5);

/// Held from sending a refresh token until its successor is saved.
static EXCHANGE: Mutex<()> = Mutex::const_new(());

/// The point in a token's life from which it is renewed.
#[derive(Clone, Copy)]
pub(crate) enum Renewal {
    /// Half of the lifetime has passed.
    Due,
    /// The token is about to expire, so a command must wait for a new one.
    Expiring,
}

/// The contents of a login's file. Times are in seconds since the Unix epoch, by this machine's clock.
#[derive(Serialize, Deserialize)]
pub(crate) struct Login {
    pub(crate) issuer: Issuer,
    /// `None` if the provider has issued none, or has rejected it.
    pub(crate) refresh_token: Option<String>,
    token: String,
    received: u64,
    ends: u64,
    /// The time and the cause of the last attempt to renew the token, if it has failed.
    failure: Option<(u64, String)>,
}

/// The files of one login.
pub(crate) struct LoginFiles {
    pub(crate) token: PathBuf,
}

impl Login {
    pub(crate) fn new(issuer: Issuer, grant: Grant) -> Login {
        let Grant { token, lifetime, refresh_token } = grant;
        let received = now_s();
        Login {
            issuer,
            refresh_token,
            token,
            received,
            ends: received.saturating_add(lifetime.as_secs()),
            failure: None,
        }
    }

    pub(crate) fn has_expired(&self) -> bool {
        self.ends <= now_s()
    }

    fn needs(&self, renewal: Renewal) -> bool {
        let half = self.ends.saturating_sub(self.received) / 2;
        let margin = match renewal {
            Renewal::Due => half,
            Renewal::Expiring => half.min(EXPIRING_S),
        };

        // If the clock was set back, the token's age is unknown.
        !(self.received..self.ends - margin).contains(&now_s())
    }

    /// Returns whether a refresh is allowed now. After a failure, all processes pause.
    fn may_refresh(&self) -> bool {
        let has_just_failed =
            self.failure.as_ref().is_some_and(|(at, _)| (*at..at + RETRY_S).contains(&now_s()));
        self.refresh_token.is_some() && !has_just_failed
    }

    /// Requests a new token from the provider, and records the outcome. The guard delays the process's exit.
    async fn refresh(&mut self) -> Option<MutexGuard<'static, ()>> {
        let refresh_token = self.refresh_token.clone()?;
        let oauth = Oauth::discover(&self.issuer).await;

        let exchange = EXCHANGE.lock().await;
        let refreshing = async { oauth?.refresh(&refresh_token).await };
        match refreshing.await {
            Ok(mut grant) => {
                grant.refresh_token.get_or_insert(refresh_token);
                *self = Login::new(self.issuer.clone(), grant);
            }
            Err(error) => {
                self.failure = Some((now_s(), error.to_string()));
                match error {
                    OauthError::Rejected(_) => self.refresh_token = None,
                    OauthError::NoToken { refresh_token: Some(new), .. } => self.refresh_token = Some(new),
                    OauthError::NoToken { .. } | OauthError::Failed(_) => {}
                }
            }
        }
        Some(exchange)
    }

    /// Explains why the token has not been renewed.
    fn check_renewed(&self) -> Result<(), String> {
        let issuer = &self.issuer.name;
        match (&self.refresh_token, &self.failure) {
            (Some(_), None) => Ok(()),
            (Some(_), Some((_, why))) => Err(format!("The issuer `{issuer}` cannot renew the token ({why})")),
            (None, Some((_, why))) => {
                Err(format!("The issuer `{issuer}` has ended the login ({why}); run `balsa login` again"))
            }
            (None, None) => {
                Err(format!("The issuer `{issuer}` does not renew tokens; run `balsa login` again"))
            }
        }
    }
}

impl LoginFiles {
    /// Returns the files for a context, which are in a directory beside the file of contexts.
    pub(crate) fn of_context(name: &str) -> Option<LoginFiles> {
        let directory = std::path::absolute(Contexts::path()?).ok()?.with_extension("logins");
        let name = balsa_wire::percent::encode_segment(name);
        Some(LoginFiles { token: directory.join(format!("{name}.token")) })
    }

    /// Reads the login, if there is one.
    pub(crate) fn load(&self) -> io::Result<Option<Login>> {
        match fs::read(self.state()) {
            Ok(bytes) => Ok(Some(serde_json::from_slice(&bytes)?)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Saves a new login.
    pub(crate) async fn create(&self, login: &Login) -> io::Result<()> {
        if let Some(directory) = self.token.parent() {
            DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        }
        let _turn = self.take_turn().await?;
        self.save(login)
    }

    /// Deletes the files, and returns the login if there was a readable one.
    pub(crate) async fn remove(&self) -> io::Result<Option<Login>> {
        if !self.state().exists() && !self.token.exists() {
            return Ok(None);
        }

        let _turn = self.take_turn().await?;
        let login = self.load().ok().flatten();
        for path in [self.state(), self.token.clone(), self.lock()] {
            fs::remove_file(path)
                .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })?;
        }
        Ok(login)
    }

    /// Renews the token if it needs that. Returns the login, unless there is none or its token is fresh.
    async fn renew(&self, renewal: Renewal) -> io::Result<Option<Login>> {
        let is_current = |login: &Login| {
            fs::read(&self.token).is_ok_and(|text| text.trim_ascii() == login.token.as_bytes())
        };
        if self.load()?.is_none_or(|login| !login.needs(renewal) && is_current(&login)) {
            return Ok(None);
        }

        // Another process may have renewed the token during the wait.
        let _turn = self.take_turn().await?;
        let Some(mut login) = self.load()? else { return Ok(None) };
        if login.needs(renewal) && login.may_refresh() {
            // Saving first shows that the files are writable, before the refresh token is spent.
            self.save(&login)?;
            let _exchange = login.refresh().await;
            self.save(&login)?;
        } else if !is_current(&login) {
            self.save(&login)?;
        }
        Ok(Some(login).filter(|login| login.needs(renewal)))
    }

    /// Writes the refresh token first, because the token file can be restored from the same record.
    fn save(&self, login: &Login) -> io::Result<()> {
        write_private(&self.state(), &serde_json::to_string_pretty(login)?)?;
        write_private(&self.token, &login.token)
    }

    /// Waits until no other process changes the login, and excludes them until the file is dropped.
    async fn take_turn(&self) -> io::Result<File> {
        let file = File::create(self.lock())?;
        let deadline = Instant::now() + TURN_TIMEOUT;
        loop {
            match file.try_lock() {
                Ok(()) => return Ok(file),
                Err(TryLockError::WouldBlock) if Instant::now() < deadline => {
                    tokio::time::sleep(TURN_POLL_INTERVAL).await
                }
                Err(TryLockError::WouldBlock) => {
                    return Err(io::Error::other("another `balsa` process keeps it locked"));
                }
                Err(TryLockError::Error(error)) => return Err(error),
            }
        }
    }

    fn state(&self) -> PathBuf {
        self.token.with_added_extension("login")
    }

    fn lock(&self) -> PathBuf {
        self.token.with_added_extension("lock")
    }
}

/// Renews the token in `token_file` if that belongs to a login. The error is a sentence for the user.
///
/// Cancel-safe: the renewal continues, so that a new refresh token is not lost.
pub(crate) async fn renew(token_file: PathBuf, renewal: Renewal) -> Result<(), String> {
    let renewing = tokio::spawn(async move {
        let files = LoginFiles { token: token_file };
        match files.renew(renewal).await {
            Ok(login) => login.as_ref().map_or(Ok(()), Login::check_renewed),
            Err(error) => {
                Err(format!("The login in {} cannot be renewed ({error})", files.state().display()))
            }
        }
    });
    renewing.await.unwrap_or(Ok(()))
}

/// Returns the token file that the clients of this process use, if it belongs to a login.
pub(crate) fn token_file_in_use() -> Option<PathBuf> {
    let Token::File(token, _) = Token::from_environment(DEFAULTS.get()) else { return None };
    let files = LoginFiles { token };
    files.state().exists().then_some(files.token)
}

/// Keeps the token of this process's login fresh for as long as the process runs, also for its children.
///
/// A failure shows only once the cluster rejects the token, because the command may not need a new one.
pub(crate) async fn keep_fresh(command_timeout: Duration) {
    let Some(token_file) = token_file_in_use() else { return };
    let _ = timeout(command_timeout, renew(token_file.clone(), Renewal::Expiring)).await;

    tokio::spawn(async move {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let _ = renew(token_file.clone(), Renewal::Due).await;
        }
    });
}

/// Waits for a refresh that is under way, because the provider may already have invalidated the old refresh
/// token. Call this before the process exits.
pub(crate) async fn finish_renewal() {
    let _ = timeout(EXIT_WAIT, EXCHANGE.lock()).await;
}

fn write_private(path: &Path, text: &str) -> io::Result<()> {
    let mut file = AtomicFile::create_exact(path, 0o600)?;
    writeln!(file, "{text}")?;
    file.finish()
}

fn now_s() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}
