//! Hashing and checking of passwords. bcrypt is slow by design, so it runs on few blocking threads, which
//! clients get in turn.

use balsa_engine::limit::Limit;
use balsa_engine::request::{ReadError, Unavailable};
use balsa_shell::fair::{FairPermit, FairSemaphore, Holder};
use parking_lot::Mutex;
use std::collections::HashSet;
use std::time::Instant;

/// The bcrypt cost of new hashes, which is etcd's default.
const COST: u32 = 10;
/// The highest cost of a hash that was computed elsewhere. Checking it takes about two seconds.
const COST_MAX: u32 = 15;
/// The length of a password from which bcrypt ignores the rest.
pub const PASSWORD_BYTES_MAX: usize = 72;
/// The maximum number of successful checks that are remembered.
const VERIFIED_MAX: usize = 65_536;
/// The number of cores for each concurrent hash.
const CORES_PER_HASH: usize = 4;

const OVERLOADED: ReadError = ReadError::Unavailable(Unavailable::Overloaded(Limit::PasswordChecks));

/// Returns whether passwords can be checked against a hash that was computed elsewhere.
pub fn is_supported_hash(hash: &str) -> bool {
    hash.parse::<bcrypt::HashParts>().is_ok_and(|parts| (4..=COST_MAX).contains(&parts.get_cost()))
}

/// The identifiers of a check of a password against a hash.
pub(crate) struct Fingerprints {
    pub(crate) of_password: Vec<u8>,
    /// Includes the client's address. Only this one lets a client skip the queue, where others could
    /// otherwise test their guesses faster than bcrypt allows.
    pub(crate) of_client: Vec<u8>,
}

/// The limit on concurrent hashes, and the checks that need not be repeated.
pub(crate) struct Passwords {
    permits: FairSemaphore,
    /// The fingerprints of successful checks.
    verified: Mutex<HashSet<Vec<u8>>>,
}

impl Passwords {
    pub(crate) fn new() -> Passwords {
        let threads =
            std::thread::available_parallelism().map_or(1, |cores| cores.get().div_ceil(CORES_PER_HASH));
        Passwords { permits: FairSemaphore::new(threads, threads), verified: Mutex::default() }
    }

    /// Hashes a new password.
    pub(crate) async fn hash(
        &self,
        password: String,
        holder: Holder,
        deadline: Instant,
    ) -> Result<String, ReadError> {
        let permit = self.permit(holder, deadline).await?;
        run(permit, move || bcrypt::hash(password, COST).ok()).await.ok_or(OVERLOADED)
    }

    /// Returns whether this client has passed this check before.
    pub(crate) fn is_verified(&self, fingerprints: &Fingerprints) -> bool {
        self.verified.lock().contains(&fingerprints.of_client)
    }

    /// Checks a password against a hash, and remembers a success.
    pub(crate) async fn verify(
        &self,
        password: String,
        hash: String,
        fingerprints: Fingerprints,
        holder: Holder,
        deadline: Instant,
    ) -> Result<bool, ReadError> {
        let permit = self.permit(holder, deadline).await?;

        // Many clients may be waiting with the same password. A wrong one still takes a whole turn, so
        // guessing is no faster.
        let is_known = self.verified.lock().contains(&fingerprints.of_password);
        if !is_known && run(permit, move || bcrypt::verify(password, &hash).ok()).await != Some(true) {
            return Ok(false);
        }

        let mut verified = self.verified.lock();
        if verified.len() >= VERIFIED_MAX {
            verified.clear();
        }
        verified.extend([fingerprints.of_password, fingerprints.of_client]);
        Ok(true)
    }

    async fn permit(&self, holder: Holder, deadline: Instant) -> Result<FairPermit, ReadError> {
        tokio::time::timeout_at(deadline.into(), self.permits.acquire(holder)).await.map_err(|_| OVERLOADED)
    }
}

/// Runs `work` on the blocking pool. The permit stays taken even if the request is cancelled.
async fn run<T: Send + 'static>(
    permit: FairPermit,
    work: impl FnOnce() -> Option<T> + Send + 'static,
) -> Option<T> {
    // The permit is returned too, so that the result is recorded before the next request starts.
    let (result, _permit) = tokio::task::spawn_blocking(move || (work(), permit)).await.ok()?;
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bcrypt_hashes_of_a_bearable_cost_are_supported() {
        let hash = bcrypt::hash("secret", 4).unwrap();
        assert!(is_supported_hash(&hash) && is_supported_hash(&hash.replacen("$2b$04", "$2a$15", 1)));
        for other in [&hash.replacen("$04", "$16", 1), &hash[..40], "secret", ""] {
            assert!(!is_supported_hash(other), "{other}");
        }
    }
}
