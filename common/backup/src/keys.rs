//! The backup key: a file of [age](https://age-encryption.org) identities, as `age-keygen` writes it.

use crate::{Error, ErrorKind};
use age::secrecy::ExposeSecret;
use age::stream::{StreamReader, StreamWriter};
use age::{DecryptError, Decryptor, Encryptor, Identity, IdentityFile, Recipient, x25519};
use balsa_wire::secrets::{masked, text_of};
use std::fmt::{self, Display};
use std::io::{self, Read, Write};
use std::path::Path;

/// Generates a backup key, and returns the contents of its file.
#[expect(
    deprecated,
    reason = "the age tool reads post-quantum keys only since version 1.3, which many systems lack"
)]
pub fn new_key() -> String {
    let identity = x25519::Identity::generate();
    format!("# public key: {}\n{}\n", identity.to_public(), identity.to_string().expose_secret())
}

/// The keys in a backup key file. The first one encrypts, and all of them decrypt.
pub struct Keys {
    recipient: Box<dyn Recipient + Send>,
    identities: Vec<Box<dyn Identity + Send + Sync>>,
}

impl Keys {
    /// Reads a backup key file.
    pub fn read(path: &Path) -> Result<Keys, Error> {
        let unusable = |why: &dyn Display| {
            Error::new(
                ErrorKind::Key,
                masked(&format!("cannot use the backup key {}: {why}", path.display())),
            )
        };
        let file = std::fs::read(path).map_err(|error| unusable(&error))?;
        Keys::parse(&file).map_err(|why| unusable(&why))
    }

    pub(crate) fn parse(file: &[u8]) -> Result<Keys, String> {
        let advice = "`balsa-node new-backup-key` or `age-keygen` creates one";
        let text = text_of(file);
        let lines: Vec<&str> = text.lines().map(str::trim).collect();
        if lines.iter().any(|line| line.starts_with("age1")) {
            return Err(format!(
                "it is a public key, but verifying a backup needs the private key; {advice}"
            ));
        }

        // The library's errors name a line, and never quote it.
        let file = IdentityFile::from_buffer(lines.join("\n").as_bytes())
            .map_err(|error| format!("{error}; {advice}"))?;
        let first = file.to_recipients().ok().and_then(|recipients| recipients.into_iter().next());
        let recipient = first.ok_or_else(|| format!("the file has no key; {advice}"))?;
        Ok(Keys { recipient, identities: file.into_identities().map_err(|error| error.to_string())? })
    }

    pub(crate) fn encrypt<W: Write>(&self, output: W) -> io::Result<StreamWriter<W>> {
        let recipient: &dyn Recipient = self.recipient.as_ref();
        Encryptor::with_recipients([recipient].into_iter()).map_err(io::Error::other)?.wrap_output(output)
    }

    pub(crate) fn decrypt<R: Read>(&self, input: R) -> Result<StreamReader<R>, DecryptError> {
        Decryptor::new(input)?
            .decrypt(self.identities.iter().map(|identity| identity.as_ref() as &dyn Identity))
    }
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keys").field("count", &self.identities.len()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_file_is_read_however_it_was_saved() {
        let key = new_key();
        let windows = format!("\u{FEFF}{}", key.replace('\n', " \r\n"));
        let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for file in [key.trim().as_bytes(), windows.as_bytes(), &utf16] {
            assert!(Keys::parse(file).is_ok());
        }
        let (public, secret) = key.trim_start_matches("# public key: ").split_once('\n').unwrap();
        for (file, cause) in [("", "no key"), (public, "public key"), (&secret[..40], "line 1")] {
            let error = Keys::parse(file.as_bytes()).unwrap_err();
            assert!(error.contains(cause) && !error.contains(&secret[20..40]), "{error}");
        }
    }
}
