//! Parser for the JSON settings file.
//!
//! The parser is lenient, because files come from editors, scripts and templates. A field may be spelled like
//! the flag or the environment variable, and its value may be a string or a number, regardless of the
//! setting's type. `null` and an empty string mean unset. Unknown and duplicate fields are errors, because
//! they would silently have no effect.

use super::essential;
use super::value::Value;
use super::{ConfigError, Settings};
use balsa_wire::environment::similar;
use balsa_wire::setting::bare;
use balsa_wire::text;
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::Value as Json;
use std::ffi::OsStr;
use std::fmt;
use std::io::Read as _;
use std::path::Path;

/// Reads the settings file at `path`, or standard input if `path` is `-`.
pub(super) fn read(path: &Path) -> Result<Settings, ConfigError> {
    let mut bytes = Vec::new();
    let read = if path.as_os_str() == "-" {
        std::io::stdin().lock().read_to_end(&mut bytes)
    } else {
        std::fs::File::open(path).and_then(|mut file| file.read_to_end(&mut bytes))
    };
    read.map_err(|error| ConfigError::Unreadable { path: path.to_owned(), why: error.to_string() })?;

    // An empty file is an error, but `/dev/null` stands for no settings.
    if bytes.is_empty() && path == Path::new("/dev/null") {
        return Ok(Settings::default());
    }
    settings(bytes).map_err(|error| ConfigError::Malformed { path: path.to_owned(), why: error.to_string() })
}

/// The reason why the contents of a settings file are invalid.
#[derive(Debug, thiserror::Error)]
enum FileError {
    #[error("it is not UTF-8")]
    NotUtf8,
    #[error("it is empty; write {{}} for no settings")]
    Empty,
    #[error("{error}{hint}")]
    Json { error: serde_json::Error, hint: &'static str },
    #[error("{error}{}", line.map_or_else(String::new, |line| format!(" (line {line})")))]
    Field { error: FieldError, line: Option<usize> },
}

/// The reason why one field of a settings file is invalid.
#[derive(Debug, thiserror::Error)]
pub(super) enum FieldError {
    #[error("there is no setting `{name}`{}", similar.as_ref().map_or_else(String::new, |name| format!("; did you mean `{name}`?")))]
    Unknown { name: String, similar: Option<String> },
    #[error("{setting} is {text}: {why}")]
    Invalid { setting: &'static str, text: String, why: String },
    #[error("{0} is set twice")]
    Duplicate(&'static str),
}

fn settings(bytes: Vec<u8>) -> Result<Settings, FileError> {
    let text = &text::decode(&bytes).ok_or(FileError::NotUtf8)?;
    if text.trim().is_empty() {
        return Err(FileError::Empty);
    }

    let Fields(fields) =
        serde_json::from_str(text).map_err(|error| FileError::Json { hint: hint(text, &error), error })?;

    let mut settings = Settings::default();
    for (name, value) in fields {
        settings.set(&name, &text_of(&value)).map_err(|error| {
            // The parsed fields have no positions, so search the text for the name.
            let quoted = format!("\"{name}\"");
            let line = text.lines().enumerate().filter(|(_, line)| line.contains(&quoted)).last();
            FileError::Field { error, line: line.map(|(at, _)| at + 1) }
        })?;
    }
    Ok(settings)
}

/// Returns a hint to append to a JSON syntax error for common mistakes, such as comments or a YAML file.
fn hint(text: &str, error: &serde_json::Error) -> &'static str {
    let line = text.lines().nth(error.line().saturating_sub(1)).unwrap_or_default();
    let before = line.char_indices().nth(error.column().saturating_sub(1)).map_or(line.len(), |(at, _)| at);

    if error.is_data() {
        "" // no syntax hint for valid JSON of the wrong type
    } else if !text.trim_start().starts_with('{') {
        "; the file must be JSON, as in {\"listen\": \"127.0.0.1:3000\"}, not YAML, TOML or a list of variables"
    } else if line[before..].starts_with(['/', '#']) {
        "; JSON has no comments"
    } else if line[before..].starts_with('\'') {
        "; JSON has only double quotes"
    } else {
        ""
    }
}

/// The fields of a JSON object, in order. A map would hide duplicate names.
struct Fields(Vec<(String, Json)>);

impl<'de> Deserialize<'de> for Fields {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Fields, D::Error> {
        struct Object;
        impl<'de> Visitor<'de> for Object {
            type Value = Fields;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object with settings")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Fields, A::Error> {
                std::iter::from_fn(|| object.next_entry().transpose()).collect::<Result<_, _>>().map(Fields)
            }
        }
        from.deserialize_map(Object)
    }
}

/// Converts a JSON value to the text that the equivalent flag would take. An array becomes a comma-separated
/// list, and a flat object a list of `NAME=VALUE` pairs. An object that contains objects stays JSON.
fn text_of(value: &Json) -> String {
    let list = |texts: &mut dyn Iterator<Item = String>| texts.collect::<Vec<_>>().join(",");
    match value {
        Json::Null => String::new(),
        Json::String(text) => text.clone(),
        Json::Number(number) => {
            let text = number.to_string();
            text.strip_suffix(".0").unwrap_or(&text).to_owned()
        }
        Json::Bool(_) => value.to_string(),
        Json::Array(values) => list(&mut values.iter().map(text_of)),
        Json::Object(fields) if fields.values().any(Json::is_object) => value.to_string(),
        Json::Object(fields) => {
            list(&mut fields.iter().map(|(name, value)| format!("{name}={}", text_of(value))))
        }
    }
}

/// Returns the canonical name of a setting, given its spelling as a flag, an environment variable or a JSON
/// field.
pub(super) fn setting(name: &str) -> Result<&'static str, FieldError> {
    let plain = |name: &str| name.replace(['-', '_', '.', ' '], "").to_lowercase();
    let wanted = plain(name);
    let wanted = wanted.strip_prefix("balsa").unwrap_or(&wanted);

    let found = Settings::NAMES.iter().find(|setting| plain(setting) == wanted);
    found.copied().ok_or_else(|| {
        let similar = similar(&name.to_uppercase().replace('-', "_")).map(str::to_lowercase);
        let similar = similar.filter(|similar| Settings::NAMES.contains(&similar.as_str()));
        FieldError::Unknown { name: name.to_owned(), similar }
    })
}

/// Parses `text` and stores it as the setting's `value`. Fails if the text is invalid or the setting is
/// already set.
pub(super) fn put<T: Value>(
    setting: &'static str,
    value: &mut Option<T>,
    text: &str,
) -> Result<(), FieldError> {
    if bare(text).is_empty() && essential::is_essential(setting) {
        return Err(FieldError::Invalid {
            setting,
            text: "empty".to_owned(),
            why: essential::IF_EMPTY.to_owned(),
        });
    }
    if bare(text).is_empty() {
        return Ok(());
    }
    let read = T::read(setting, OsStr::new(text)).map_err(|why| FieldError::Invalid {
        setting,
        text: text.to_owned(),
        why,
    })?;
    match value.replace(read) {
        None => Ok(()),
        Some(_) => Err(FieldError::Duplicate(setting)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{InitialPeers, LogFormat};

    #[test]
    fn encodings_and_spellings_of_the_file_are_equivalent() {
        let expected = Settings {
            slot: Some(1),
            overlay_bytes: Some(16 << 20),
            election_timeout_ms: Some(1_000),
            log_format: Some(LogFormat::Json),
            ..Settings::default()
        };
        let plain =
            r#"{"slot": 1, "overlay_bytes": 16777216, "election_timeout_ms": 1000, "log_format": "json"}"#;
        let utf16 = |unit: fn(u16) -> [u8; 2]| {
            "\u{FEFF}".encode_utf16().chain(plain.encode_utf16()).flat_map(unit).collect()
        };
        for file in [
            plain.to_owned().into_bytes(),
            format!("\u{FEFF}{plain}").into_bytes(),
            plain.replace(", ", ",\r\n").into_bytes(),
            utf16(u16::to_le_bytes),
            utf16(u16::to_be_bytes),
            br#"{"slot": "1", "overlay_bytes": "16MiB", "election_timeout_ms": "1s", "log_format": "JSON"}"#.into(),
            br#"{"slot": 1.0, "overlay_bytes": 1.6777216e7, "election_timeout_ms": 1e3, "log_format": "json"}"#.into(),
            br#"{"slot": 1, "overlay-bytes": "16 MiB", "--election-timeout-ms": "1s", "log-format": "json"}"#.into(),
            br#"{"BALSA_SLOT": 1, "overlayBytes": "16MiB", "BALSA_ELECTION_TIMEOUT_MS": 1000, "LOG_FORMAT": "json"}"#.into(),
            format!("{}, \"join\": \"\", \"advertise\": null}}", plain.trim_end_matches('}')).into_bytes(),
        ] {
            assert_eq!(settings(file.clone()).unwrap(), expected, "{}", String::from_utf8_lossy(&file));
        }
    }

    #[test]
    fn peers_may_be_a_list_or_an_object() {
        let expected = InitialPeers(vec![(0, "a:1".into()), (1, "b:1".into())]);
        for peers in [r#""0=a:1, 1=b:1""#, r#"["0=a:1", "1=b:1"]"#, r#"{"0": "a:1", "1": "b:1"}"#] {
            let read = settings(format!("{{\"initial_peers\": {peers}}}").into_bytes()).unwrap();
            assert_eq!(read.initial_peers.as_ref(), Some(&expected), "{peers}");
        }
    }

    #[test]
    fn errors_give_the_line_and_a_hint() {
        for (file, says) in [
            ("", "it is empty; write {}"),
            (" \n", "it is empty"),
            ("{\n  \"slot\": 1,\n  // the first\n}", "line 3 column 3; JSON has no comments"),
            ("{\n  \"slot\": 1 # the first\n}", "line 2 column 13; JSON has no comments"),
            ("{\n  \"slot\": 1,\n}", "trailing comma at line 3"),
            ("{'slot': 1}", "only double quotes"),
            ("{\"slot\": 1", "EOF while parsing an object at line 1"),
            ("slot: 1\n", "must be JSON"),
            ("---\nslot: 1\n", "must be JSON"),
            ("listen = \"127.0.0.1:3000\"\n", "must be JSON"),
            ("BALSA_SLOT=1\n", "must be JSON"),
            ("[1]", "invalid type: sequence, expected an object with settings"),
            ("{\n\"slots\": 1}", "there is no setting `slots`; did you mean `slot`? (line 2)"),
            ("{\"data-dir\": \"x\"}", "there is no setting `data-dir`; did you mean `data`?"),
            ("{\"slot\": true}", "slot is true: use a whole number"),
            ("{\"slot\": 1,\n\"SLOT\": 1}", "slot is set twice (line 2)"),
        ] {
            let read = settings(file.into());
            assert!(read.as_ref().is_err_and(|error| error.to_string().contains(says)), "{file}\n{read:?}");
        }
        assert!(
            settings(b"{\"slot\": \"\xFF\"}".into()).is_err_and(|error| error.to_string().contains("UTF-8"))
        );
    }
}
