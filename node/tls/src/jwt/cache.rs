//! A cache of verified tokens. Verifying a signature costs about a hundred times as much as the rest of a
//! request.

use jsonwebtoken::get_current_timestamp;
use parking_lot::Mutex;
use std::collections::HashMap;

/// The limit on the total length of the cached tokens.
const CACHED_BYTES_MAX: usize = 8 << 20;

/// The last characters of a token's signature. Hashing the whole token would take a fifth of a request's time.
/// The rest is compared only after these have matched, so that the comparison's timing tells a guesser nothing.
type Tail = [u8; 32];

/// The results of verifying tokens. It must be dropped when the verification keys change.
pub struct TokenCache<V>(Mutex<Entries<V>>);

struct Entries<V> {
    by_tail: HashMap<Tail, Entry<V>>,
    bytes: usize,
}

struct Entry<V> {
    token: Box<str>,
    ends: u64,
    result: V,
}

impl<V> Default for TokenCache<V> {
    fn default() -> Self {
        TokenCache(Mutex::new(Entries { by_tail: HashMap::new(), bytes: 0 }))
    }
}

impl<V: Clone> TokenCache<V> {
    /// Returns the result for a token, unless the token has expired.
    pub fn get(&self, token: &str) -> Option<V> {
        let entries = self.0.lock();
        let entry = entries.by_tail.get(token.as_bytes().last_chunk()? as &Tail)?;
        (*entry.token == *token && get_current_timestamp() < entry.ends).then(|| entry.result.clone())
    }

    /// Remembers a valid token until `ends`, in seconds since the Unix epoch. Invalid tokens must not be
    /// cached, because they could evict the valid ones.
    pub fn insert(&self, token: &str, ends: u64, result: V) {
        let Some(tail) = token.as_bytes().last_chunk() else { return };
        let mut entries = self.0.lock();

        // Expired tokens go before the table grows, so that its size follows the number of clients.
        if entries.by_tail.len() == entries.by_tail.capacity() {
            let now = get_current_timestamp();
            entries.by_tail.retain(|_, entry| now < entry.ends);
            entries.bytes = entries.by_tail.values().map(|entry| entry.token.len()).sum();
        }
        if entries.bytes + token.len() > CACHED_BYTES_MAX {
            *entries = Entries { by_tail: HashMap::new(), bytes: 0 };
        }

        entries.bytes += token.len();
        entries.by_tail.insert(*tail, Entry { token: token.into(), ends, result });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_unexpired_token_is_found() {
        let cache = TokenCache::default();
        let [valid, forged, expired] =
            [("a", "1"), ("b", "1"), ("a", "2")].map(|(claims, tail)| claims.to_owned() + &tail.repeat(32));
        cache.insert(&valid, u64::MAX, 1);
        cache.insert(&expired, get_current_timestamp(), 2);
        assert_eq!(
            [&valid, &forged, &expired, "short"].map(|token| cache.get(token)),
            [Some(1), None, None, None]
        );
    }

    #[test]
    fn expired_tokens_do_not_accumulate_and_valid_ones_are_bounded() {
        for (ends, count_max) in [(0, 8), (u64::MAX, CACHED_BYTES_MAX / 4_096)] {
            let cache = TokenCache::default();
            for number in 0..5_000 {
                cache.insert(&format!("{number:04096}"), ends, ());
                assert!(cache.0.lock().by_tail.len() <= count_max);
            }
        }
    }
}
