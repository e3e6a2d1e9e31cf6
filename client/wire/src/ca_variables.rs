//! Diagnosis of the standard variables that name CA certificates.

use crate::secrets::{masked, text_of};

/// Describes each of the variables `names` that is set, but does not name a file with a certificate. Each description
/// starts with `; `, for appending to an error about an untrusted server.
///
/// Such a variable is no error by itself, because the server may be trusted through another one.
pub fn problems(names: &[&str]) -> String {
    let problem = |name: &&str| {
        let path = std::env::var_os(name)?;
        let why = match std::fs::read(&path) {
            _ if path.is_empty() => return Some(format!("; {name} is set, but empty")),
            Ok(file) if text_of(&file).contains("-----BEGIN CERTIFICATE-----") => return None,
            Ok(_) => "has no certificate in PEM format".to_owned(),
            Err(error) => format!("cannot be read: {error}"),
        };
        // A certificate in place of its path would fill the message.
        Some(masked(&format!("; {name} names {:.200}, which {why}", path.to_string_lossy())))
    };
    names.iter().filter_map(problem).collect()
}
