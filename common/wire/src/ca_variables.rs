//! Reading and diagnosing the standard variables that name CA certificates.

use crate::base64;
use crate::secrets::{masked, text_of};

/// Returns the intact certificates in the files that the variables `names` name, in DER. Any text encoding is
/// accepted.
pub fn certificates(names: &[&str]) -> Vec<Vec<u8>> {
    names
        .iter()
        .filter_map(|name| std::fs::read(std::env::var_os(name)?).ok())
        .flat_map(|file| parse(&file))
        .collect()
}

/// Returns the intact certificates of a PEM file, in DER.
fn parse(file: &[u8]) -> Vec<Vec<u8>> {
    let certificate = |rest: &str| {
        let (body, _) = rest.split_once("-----END CERTIFICATE-----")?;
        let der = base64::decode(&body.split_whitespace().collect::<String>())?;

        // A certificate begins with its length, which shows whether a line is missing.
        let is_whole = match der[..] {
            [0x30, 0x81, length, ..] => der.len() == 3 + usize::from(length),
            [0x30, 0x82, high, low, ..] => der.len() == 4 + usize::from(u16::from_be_bytes([high, low])),
            _ => false,
        };
        is_whole.then_some(der)
    };
    text_of(file).split("-----BEGIN CERTIFICATE-----").skip(1).filter_map(certificate).collect()
}

/// Describes each of the variables `names` that is set, but does not name a file with a certificate. Each
/// description starts with `; `, for appending to an error about an untrusted server.
///
/// Such a variable is no error by itself, because the server may be trusted through another one.
pub fn problems(names: &[&str]) -> String {
    let problem = |name: &&str| {
        let path = std::env::var_os(name)?;
        let why = match std::fs::read(&path) {
            _ if path.is_empty() => return Some(format!("; {name} is set, but empty")),
            Ok(file) if !parse(&file).is_empty() => return None,
            Ok(_) => "has no intact certificate in PEM format".to_owned(),
            Err(error) => format!("cannot be read: {error}"),
        };
        // A certificate in place of its path would fill the message.
        Some(masked(&format!("; {name} names {:.200}, which {why}", path.to_string_lossy())))
    };
    names.iter().filter_map(problem).collect()
}
