//! Bearer tokens of the form `balsa_ID_SECRET`. The cluster stores only a token's ID and its SHA-256 digest.

use crate::key::KeyError;
use balsa_wire::secrets::{ID_LENGTH, TOKEN_PREFIX};
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom, SystemRandom};

/// The entropy of a token's secret: 160 bits.
const SECRET_BYTES: usize = 20;
/// The token alphabet: lowercase letters and digits, without those that are easily confused.
const ALPHABET: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";

/// The SHA-256 digest of a token, which is stored instead of the token itself.
pub type Digest = [u8; 32];

/// A newly generated bearer token.
pub struct NewToken {
    /// The token's public ID.
    pub id: String,
    /// The full token, including its secret.
    pub text: String,
}

impl NewToken {
    /// Generates a random token.
    pub fn random() -> Result<NewToken, KeyError> {
        let mut random = [0; ID_LENGTH + SECRET_BYTES * 8 / 5];
        SystemRandom::new().fill(&mut random).map_err(|_| KeyError::Random)?;
        let letters: String =
            random.iter().map(|byte| char::from(ALPHABET[usize::from(byte % 32)])).collect();
        let (id, secret) = letters.split_at(ID_LENGTH);
        Ok(NewToken { id: id.to_owned(), text: format!("{TOKEN_PREFIX}{id}_{secret}") })
    }
}

/// Returns the SHA-256 digest under which the cluster stores a token.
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
