//! Tokens by which callers are known: `balsa_ID_SECRET`. The cluster stores only the ID and the digest of the whole.

use crate::key::KeyError;
use balsa_wire::secrets::{ID_LENGTH, TOKEN_PREFIX};
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom, SystemRandom};

/// 160 bits.
const SECRET_BYTES: usize = 20;
/// Letters and digits that are hard to confuse.
const ALPHABET: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";

/// What is known of a token that nobody may read again.
pub type Digest = [u8; 32];

/// A new token.
pub struct NewToken {
    /// Its ID, which is no secret.
    pub id: String,
    /// The token.
    pub text: String,
}

impl NewToken {
    /// A random one.
    pub fn random() -> Result<NewToken, KeyError> {
        let mut random = [0; ID_LENGTH + SECRET_BYTES * 8 / 5];
        SystemRandom::new().fill(&mut random).map_err(|_| KeyError::Random)?;
        let letters: String =
            random.iter().map(|byte| char::from(ALPHABET[usize::from(byte % 32)])).collect();
        let (id, secret) = letters.split_at(ID_LENGTH);
        Ok(NewToken { id: id.to_owned(), text: format!("{TOKEN_PREFIX}{id}_{secret}") })
    }
}

/// What the cluster stores of a token, to recognise it.
pub fn digest_of(token: &str) -> Digest {
    let mut bytes = [0; 32];
    bytes.copy_from_slice(digest(&SHA256, token.as_bytes()).as_ref());
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use balsa_wire::secrets::id_of;

    #[test]
    fn a_token_has_49_characters_and_names_its_id() {
        let (one, two) = (NewToken::random().unwrap(), NewToken::random().unwrap());
        assert_eq!((one.text.len(), id_of(&one.text)), (49, Some(&one.id[..])));
        assert_ne!(one.text, two.text);
        assert_ne!(digest_of(&one.text).as_ref(), digest_of(&two.text).as_ref());
    }
}
