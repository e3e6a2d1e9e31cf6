//! Handling of secrets: the token format, reading tokens and PEM files, and masking secrets in messages.

use crate::setting::bare;
use std::sync::LazyLock;

/// The prefix of every token, which lets people and secret scanners recognize one. A token has the form
/// `balsa_ID_SECRET`.
pub const TOKEN_PREFIX: &str = "balsa_";
/// The length of a token's ID, in characters.
pub const ID_LENGTH: usize = 10;

/// The text that replaces a secret in a message.
const MASK: &str = "***";
/// The start of a PEM block's header line.
const BEGIN: &str = "-----BEGIN ";
const PRIVATE: &str = "PRIVATE KEY";
/// The prefix of a private key for age, the format of encrypted backups.
const AGE_KEY_PREFIX: &str = "AGE-SECRET-KEY-";
const DASHES: &str = "-----";
/// The minimum number of alphanumeric characters after a token ID that are masked as a secret. Truncated
/// tokens are masked too.
const SECRET_LENGTH_MIN: usize = 16;

/// The S3 secrets in the environment of this process. They have no recognizable form, so they are masked by
/// value. Short ones are left out, because they would match ordinary words.
static S3_SECRETS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let values = ["AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"].into_iter().flat_map(std::env::var);
    values.map(|value| bare(&value).to_owned()).filter(|value| value.len() >= SECRET_LENGTH_MIN).collect()
});

/// Returns the ID part of a token, or `None` if the text does not have the form `balsa_ID_SECRET`.
pub fn id_of(token: &str) -> Option<&str> {
    let (id, secret) = token.strip_prefix(TOKEN_PREFIX)?.split_once('_')?;
    (!id.is_empty() && !secret.is_empty()).then_some(id)
}

/// Decodes a file that holds a token, keys or certificates. Removes every byte order mark, because the file
/// may be a concatenation of several files. Invalid UTF-8 is replaced instead of rejected, because only the
/// ASCII content matters.
pub fn text_of(file: &[u8]) -> String {
    encoding_rs::UTF_8.decode(file).0.replace('\u{FEFF}', "")
}

/// Removes the byte order mark, whitespace, quotes and `Bearer ` with which people save or paste a token.
pub fn bare_token(saved: &[u8]) -> String {
    bare(&text_of(saved)).trim_start_matches("Bearer ").to_owned()
}

/// Extracts a token from the contents of a file or an environment variable. The error never quotes the input,
/// which could be some other secret.
pub fn token_in(file: &[u8]) -> Result<String, &'static str> {
    match bare_token(file).as_str() {
        "" => Err("it is empty"),
        token if token.bytes().all(|byte| byte.is_ascii_graphic()) => Ok(token.to_owned()),
        _ => Err("it is not a token; `balsa token new` and `balsa-node admin-token` print one"),
    }
}

/// Masks the tokens, private keys, S3 credentials and passwords of URLs in a message. Users sometimes pass a
/// secret where a path or an ID is expected, and error messages quote those arguments.
pub fn masked(message: &str) -> String {
    let message = S3_SECRETS.iter().fold(message.to_owned(), |message, secret| message.replace(secret, MASK));
    without_tokens(&without_passwords(&without_private_keys(&message)))
}

/// Masks the body of every PEM block with a private key. If the block has no end, masks the rest of it.
fn without_private_keys(message: &str) -> String {
    let parts = message.split(BEGIN).map(|part| match part.split_once(DASHES) {
        Some((kind, rest)) if kind.ends_with(PRIVATE) => {
            format!("{kind}{DASHES}{MASK}{}", rest.find(DASHES).map_or("", |end| &rest[end..]))
        }
        _ => part.to_owned(),
    });
    parts.collect::<Vec<_>>().join(BEGIN)
}

/// Masks the credentials in every URL of the form `SCHEME://USER:PASSWORD@HOST`. A password may contain
/// slashes.
fn without_passwords(message: &str) -> String {
    let words = message.split_inclusive(char::is_whitespace).map(|word| {
        let parts = word.split_once("://").and_then(|(scheme, url)| Some((scheme, url.rsplit_once('@')?)));
        match parts {
            Some((scheme, (user, host))) if has_password(user) => format!("{scheme}://{MASK}@{host}"),
            _ => word.to_owned(),
        }
    });
    words.collect()
}

/// Returns whether the part of a URL between its scheme and an `@` is `USER:PASSWORD`, rather than
/// `HOST:PORT/PATH`.
fn has_password(text: &str) -> bool {
    let (authority, path) = text.split_once('/').map_or((text, None), |(start, rest)| (start, Some(rest)));
    authority.split_once(':').is_some_and(|(_, after)| path.is_none() || after.parse::<u16>().is_err())
}

fn without_tokens(message: &str) -> String {
    let is_between_words = |letter: char| !letter.is_ascii_alphanumeric() && !"._-".contains(letter);

    let mut masked = String::new();
    for piece in message.split_inclusive(is_between_words) {
        // A dot is part of a JWT, but at the end of a word it ends the sentence.
        let word = piece.trim_end_matches(is_between_words).trim_end_matches('.');
        let secret = secret_in(word);

        masked.push_str(&word[..word.len() - secret.len()]);
        if !secret.is_empty() {
            masked.push_str(MASK);
        }
        masked.push_str(&piece[word.len()..]);
    }
    masked
}

/// Returns the secret suffix of `word`: the last part of `balsa_ID_SECRET` or of an age key, or the signature
/// of a JWT. Returns an empty string if there is none.
fn secret_in(word: &str) -> &str {
    if let Some((_, token)) = word.split_once(TOKEN_PREFIX)
        && let Some((id, secret)) = token.split_once('_')
        && id.len() == ID_LENGTH
        && secret.bytes().take_while(u8::is_ascii_alphanumeric).count() >= SECRET_LENGTH_MIN
    {
        return secret;
    }

    if let Some((_, key)) = word.split_once(AGE_KEY_PREFIX) {
        return key;
    }

    // A JWT starts with `eyJ`, which is `{"` in base64. Its third part is the signature.
    word.split_once("eyJ").and_then(|(_, jwt)| jwt.splitn(3, '.').nth(2)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_token_has_an_id() {
        assert_eq!(id_of("balsa_a_b"), Some("a"));
        for none in ["", "balsa_", "balsa_a", "balsa_a_", "balsa__a", "other_a_b", "alsa_a_b"] {
            assert_eq!(id_of(none), None, "{none}");
        }
    }

    #[test]
    fn a_token_is_one_word_however_it_was_saved() {
        let utf16: Vec<u8> = "\u{FEFF}a.b\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for file in ["a.b".as_bytes(), " a.b\n\n".as_bytes(), "\u{FEFF}a.b\r\n".as_bytes(), &utf16] {
            assert_eq!(token_in(file).as_deref(), Ok("a.b"), "{file:?}");
        }
        for file in ["", "\u{FEFF}\r\n", "a b", "a\nb", "é"] {
            assert!(token_in(file.as_bytes()).is_err(), "{file:?}");
        }
        assert_eq!(text_of("\u{FEFF}a\n".repeat(2).as_bytes()), "a\na\n");
        assert!(text_of(b"# caf\xE9\n-----BEGIN").ends_with("\n-----BEGIN"));
    }

    #[test]
    fn the_password_of_any_url_is_masked() {
        for password in ["p", "1234", "p@ss", "a/b", "a:b"] {
            assert_eq!(masked(&format!("at `https://me:{password}@a:1`")), "at `https://***@a:1`");
        }
        let harmless = "http://a:3000/v1/kv/me@example.com";
        assert_eq!(masked(harmless), harmless);
    }

    #[test]
    fn only_secrets_are_masked() {
        let token = format!("balsa_k3f7m2xq9a_{}", "s".repeat(32));
        let key = |text| format!("-----BEGIN PRIVATE KEY-----{text}-----END PRIVATE KEY-----");
        for (message, shown) in [
            (format!("/v1/tokens/{token}"), "/v1/tokens/balsa_k3f7m2xq9a_***".to_owned()),
            (format!("%20{}.txt?a", &token[..40]), "%20balsa_k3f7m2xq9a_***?a".to_owned()),
            (
                "-----BEGIN EC PRIVATE KEY-----\nMIG, ".repeat(2),
                "-----BEGIN EC PRIVATE KEY-----***".repeat(2),
            ),
            ("is AGE-SECRET-KEY-1QQPZ: no".to_owned(), "is AGE-SECRET-KEY-***: no".to_owned()),
            ("'s3://id:se/cret@b/x' s3://b/a:b@c".to_owned(), "'s3://***@b/x' s3://b/a:b@c".to_owned()),
            (format!("é{token}. é"), "ébalsa_k3f7m2xq9a_***. é".to_owned()),
            ("in 'eyJh.eyJz.c2-l_n': no".to_owned(), "in 'eyJh.eyJz.***': no".to_owned()),
            (format!("is {0}\n{0}: no", key("\nMIG\n")), format!("is {0}\n{0}: no", key("***"))),
        ] {
            assert_eq!(masked(&message), shown);
        }
        for harmless in
            ["", "balsa_http_connections", "eyJ.json", "a.b.c ... ü", "-----BEGIN CERTIFICATE-----"]
        {
            assert_eq!(masked(harmless), harmless);
        }
    }
}
