//! Parsers for setting values, shared by flags, environment variables and the settings file.
//!
//! Whitespace and quotes around a value are ignored, because container env files pass them through. A plain
//! number is in the unit that ends the setting's name, and a number with its own unit (`5s`, `16MiB`) is
//! converted. An ambiguous value such as `16M` is rejected with an error that gives both interpretations.

use super::{InitialPeers, Issuers, LogFormat, Roles};
use balsa_backup::{Location, Retention, parse_cluster};
use balsa_engine::status::ClusterId;
use balsa_service::origins::AllowedOrigins;
use balsa_wire::address::{CLIENT_PORT, PEER_PORT, with_port};
use balsa_wire::duration::parse_ms;
use balsa_wire::secrets::masked;
use balsa_wire::setting::{self, bare, given};
use balsa_wire::size::{self, number};
use clap::builder::{OsStringValueParser, PossibleValue, TypedValueParser};
use clap::{Arg, Command, ValueEnum};
use std::ffi::OsStr;
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::path::PathBuf;

/// A type that a setting can have.
pub trait Value: Clone + Send + Sync + 'static {
    /// Parses a value of `setting`. The error describes the accepted format.
    fn read(setting: &str, text: &OsStr) -> Result<Self, String>;

    /// Returns the values to list in `--help`, if the type is an enumeration.
    fn choices() -> Option<Vec<PossibleValue>> {
        None
    }
}

/// Returns the clap value parser for the flag and environment variable of `setting`.
pub fn parser<T: Value>(setting: &'static str) -> impl TypedValueParser<Value = T> {
    Parser(setting, PhantomData)
}

#[derive(Clone)]
struct Parser<T>(&'static str, PhantomData<T>);

impl<T: Value> TypedValueParser for Parser<T> {
    type Value = T;

    fn parse_ref(&self, command: &Command, arg: Option<&Arg>, text: &OsStr) -> Result<T, clap::Error> {
        let setting = self.0;
        let read = OsStringValueParser::new().try_map(move |text| T::read(setting, &text));
        read.parse_ref(command, arg, text)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        T::choices().map(|choices| Box::new(choices.into_iter()) as Box<dyn Iterator<Item = _>>)
    }
}

/// Makes clap treat empty environment variables as unset. Compose files and Helm charts often pass an empty
/// variable for a value that the user has not set.
pub fn without_empty_variables(command: Command) -> Command {
    command.mut_args(|argument| {
        let is_empty = |name: &&OsStr| {
            std::env::var_os(name).is_some_and(|text| text.to_str().is_some_and(|text| bare(text).is_empty()))
        };
        match argument.get_env().filter(is_empty).map(|name| format!("{}=", name.display())) {
            // To ignore an empty variable, make clap read `NAME=` instead, which cannot be a variable's name
            // but looks the same in `--help`.
            Some(name) => argument.env(&*name.leak()).hide_env_values(true),
            None => argument,
        }
    })
}

impl Value for String {
    fn read(_: &str, text: &OsStr) -> Result<String, String> {
        given(text).map(str::to_owned)
    }
}

impl Value for InitialPeers {
    fn read(_: &str, text: &OsStr) -> Result<InitialPeers, String> {
        given(text)?.parse()
    }
}

impl Value for AllowedOrigins {
    fn read(_: &str, text: &OsStr) -> Result<AllowedOrigins, String> {
        given(text)?.parse()
    }
}

impl Value for Roles {
    fn read(_: &str, text: &OsStr) -> Result<Roles, String> {
        given(text)?.parse()
    }
}

impl Value for Issuers {
    fn read(_: &str, text: &OsStr) -> Result<Issuers, String> {
        balsa_wire::issuers::parse(given(text)?).map(Issuers)
    }
}

impl Value for Retention {
    fn read(_: &str, text: &OsStr) -> Result<Retention, String> {
        given(text)?.parse()
    }
}

impl Value for ClusterId {
    fn read(_: &str, text: &OsStr) -> Result<ClusterId, String> {
        parse_cluster(given(text)?).map(ClusterId)
    }
}

impl Value for LogFormat {
    fn read(_: &str, text: &OsStr) -> Result<LogFormat, String> {
        LogFormat::from_str(given(text)?, true).map_err(|_| "use text or json".into())
    }

    fn choices() -> Option<Vec<PossibleValue>> {
        Some(LogFormat::value_variants().iter().filter_map(LogFormat::to_possible_value).collect())
    }
}

impl Value for PathBuf {
    fn read(_: &str, text: &OsStr) -> Result<PathBuf, String> {
        setting::path(text)
    }
}

impl Value for Location {
    fn read(setting: &str, text: &OsStr) -> Result<Location, String> {
        match text.to_str().map(bare).filter(|text| Location::is_url(text)) {
            Some(url) => url.parse().map_err(|error: balsa_backup::Error| error.to_string()),
            // The status and the log show a location, so a key that was put into the wrong setting must not
            // become one.
            None if text.to_str().is_some_and(|text| masked(text) != text) => {
                Err("it contains a secret; expected s3://BUCKET/PREFIX/ or a path".into())
            }
            None => PathBuf::read(setting, text).map(Location::Local),
        }
    }
}

impl Value for SocketAddr {
    /// Parses a listen address. The only host name allowed is `localhost`: any other would need DNS, and
    /// could resolve to an address that this machine does not have yet.
    fn read(setting: &str, text: &OsStr) -> Result<SocketAddr, String> {
        let text = given(text)?;
        if let Ok(address) = text.parse() {
            return Ok(address);
        }

        // `*`, `*:PORT` and `:PORT` stand for all interfaces. `::` starts an IPv6 address instead.
        let rest = text.strip_prefix('*').unwrap_or(text);
        let is_wildcard = rest.is_empty() || (rest.starts_with(':') && !rest.starts_with("::"));
        let text = if is_wildcard { format!("0.0.0.0{rest}") } else { text.to_owned() };

        let default_port = if setting == "peer_listen" { PEER_PORT } else { CLIENT_PORT };
        let address = with_port(&text, default_port)?;
        let (host, port) = address.rsplit_once(':').unwrap_or((&address, ""));
        let ip = if host == "localhost" { "127.0.0.1" } else { host };
        format!("{ip}:{port}").parse().map_err(|_| {
            format!("use an IP address of this machine: 127.0.0.1:{port} for itself only, 0.0.0.0:{port} for all networks")
        })
    }
}

impl Value for u64 {
    fn read(setting: &str, text: &OsStr) -> Result<u64, String> {
        let text = given(text)?;
        if let Some(number) = number(text) {
            return Ok(number);
        }

        // The setting's name says which units the value may have.
        if setting.ends_with("_ms") {
            let ms = parse_ms(&text.replace(' ', "").to_lowercase());
            ms.ok_or_else(|| {
                "use a number of milliseconds, or one with ms, s, m, h or d, as in 500ms or 5s".into()
            })
        } else if setting.contains("_bytes") {
            size::parse(text)
        } else {
            Err("use a whole number, as in 3".into())
        }
    }
}

impl Value for bool {
    fn read(_: &str, text: &OsStr) -> Result<bool, String> {
        match &given(text)?.to_lowercase()[..] {
            "true" | "yes" | "on" | "1" => Ok(true),
            "false" | "no" | "off" | "0" => Ok(false),
            _ => Err("use true or false".into()),
        }
    }
}

impl Value for u32 {
    fn read(setting: &str, text: &OsStr) -> Result<u32, String> {
        u64::read(setting, text)?.try_into().map_err(|_| format!("it must be at most {}", u32::MAX))
    }
}

impl Value for usize {
    fn read(setting: &str, text: &OsStr) -> Result<usize, String> {
        u64::read(setting, text)?.try_into().map_err(|_| format!("it must be at most {}", usize::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read<T: Value>(setting: &str, text: &str) -> Result<T, String> {
        T::read(setting, OsStr::new(text))
    }

    #[test]
    fn numbers_accept_separators_and_units() {
        for (setting, text, number) in [
            ("slot", "5", 5),
            ("slot", " 5\r\n", 5),
            ("slot", "\"5\"", 5),
            ("slot", "' 5 '", 5),
            ("slot", "+5", 5),
            ("slot", "010", 10),
            ("slot", "0x10", 16),
            ("history_revisions", "1_000_000", 1_000_000),
            ("history_revisions", "1,000,000", 1_000_000),
            ("history_revisions", "1e6", 1_000_000),
            ("overlay_bytes", "1.6777216e+07", 16 << 20),
            ("overlay_bytes", "16777216", 16 << 20),
            ("overlay_bytes", "16MiB", 16 << 20),
            ("overlay_bytes", "16 mib", 16 << 20),
            ("quota_bytes", "1.5GiB", 3 << 29),
            ("value_bytes_max", "512Ki", 512 << 10),
            ("snapshot_bytes_per_second", "1Gi", 1 << 30),
            ("key_bytes_max", "100B", 100),
            ("request_timeout_ms", "5000", 5_000),
            ("request_timeout_ms", "5s", 5_000),
            ("request_timeout_ms", "5 S", 5_000),
            ("request_timeout_ms", "500ms", 500),
            ("idle_timeout_ms", "2m", 120_000),
        ] {
            assert_eq!(read::<u64>(setting, text), Ok(number), "{setting} {text}");
        }
    }

    #[test]
    fn invalid_and_ambiguous_numbers_are_rejected() {
        for (setting, text, says) in [
            ("slot", "", "it is empty"),
            ("slot", "x", "a whole number"),
            ("slot", "-1", "a whole number"),
            ("slot", "5s", "a whole number"),
            ("slot", "1.5", "a whole number"),
            ("slot", "1,5", "a whole number"),
            ("slot", "1.000", "a whole number"),
            ("slot", "1234,567", "a whole number"),
            ("slot", "1e-3", "a whole number"),
            ("slot", "1e30", "a whole number"),
            ("slot", "99999999999999999999", "a whole number"),
            ("overlay_bytes", "16M", "16000000 or 16777216 bytes; write the number, or 16MiB"),
            ("overlay_bytes", "16 kb", "16000 or 16384 bytes; write the number, or 16KiB"),
            ("overlay_bytes", "5s", "KiB, MiB or GiB"),
            ("overlay_bytes", "16xiB", "KiB, MiB or GiB"),
            ("overlay_bytes", "99999999999TiB", "KiB, MiB or GiB"),
            ("overlay_bytes", "0.1KiB", "KiB, MiB or GiB"),
            ("overlay_bytes", "-1KiB", "KiB, MiB or GiB"),
            ("request_timeout_ms", "16MiB", "as in 500ms or 5s"),
            ("request_timeout_ms", "5 days", "as in 500ms or 5s"),
        ] {
            let read = read::<u64>(setting, text);
            assert!(read.as_ref().is_err_and(|why| why.contains(says)), "{setting} {text}: {read:?}");
        }
        assert!(read::<u32>("slot", "4294967296").is_err_and(|why| why == "it must be at most 4294967295"));
    }

    #[test]
    fn listen_addresses_accept_common_forms() {
        for (setting, text, address) in [
            ("listen", "127.0.0.1:3000", "127.0.0.1:3000"),
            ("listen", "127.0.0.1:0", "127.0.0.1:0"),
            ("listen", "0.0.0.0", "0.0.0.0:3000"),
            ("peer_listen", "0.0.0.0", "0.0.0.0:3300"),
            ("listen", ":4000", "0.0.0.0:4000"),
            ("listen", "*:4000", "0.0.0.0:4000"),
            ("peer_listen", "*", "0.0.0.0:3300"),
            ("listen", "localhost", "127.0.0.1:3000"),
            ("listen", "LOCALHOST:4000", "127.0.0.1:4000"),
            ("listen", "http://0.0.0.0:4000/", "0.0.0.0:4000"),
            ("listen", "::", "[::]:3000"),
            ("listen", "[::]", "[::]:3000"),
            ("listen", "::1", "[::1]:3000"),
            ("listen", "[::1]:4000", "[::1]:4000"),
            ("listen", " \"0.0.0.0:4000\"\n", "0.0.0.0:4000"),
        ] {
            assert_eq!(read(setting, text), Ok(address.parse::<SocketAddr>().unwrap()), "{setting} {text}");
        }
        for (text, says) in [
            ("3000", "localhost:3000"),
            ("balsa-0:4000", "127.0.0.1:4000 for itself only, 0.0.0.0:4000 for all"),
            ("eth0", "0.0.0.0:3000 for all"),
            ("::1:4000", "[::1]:4000"),
            ("https://0.0.0.0:3000", "only http://"),
            ("127.0.0.1:99999", "HOST:PORT"),
            ("300.0.0.1:3000", "use an IP address"),
        ] {
            let read = read::<SocketAddr>("listen", text);
            assert!(read.as_ref().is_err_and(|why| why.contains(says)), "{text}: {read:?}");
        }
    }

    #[test]
    fn existing_paths_are_used_literally() {
        let folder = tempfile::tempdir().unwrap();
        let within = |name: &str| folder.path().join(name);
        let path = |path: PathBuf| PathBuf::read("data", path.as_os_str());
        assert_eq!(path(within("new folder")), Ok(within("new folder")));
        assert_eq!(path(within("new\n")), Ok(within("new")));
        std::fs::create_dir(within("old\n")).unwrap();
        assert_eq!(path(within("old\n")), Ok(within("old\n")));

        let home = std::env::home_dir().unwrap();
        assert_eq!(read("data", "~/no such/balsa"), Ok(home.join("no such/balsa")));
        assert_eq!(read("data", "~"), Ok(home));
        for text in ["~nobody/balsa", "$HOME/balsa", "/data/$(POD_NAME)"] {
            assert!(read::<PathBuf>("data", text).is_err_and(|why| why.contains("the whole path")), "{text}");
        }
        assert!(read::<PathBuf>("data", " ").is_err_and(|why| why.contains("empty")));
    }
}
