//! Parsing of node addresses: `HOST:PORT`, with IPv6 hosts in brackets.
//!
//! The node and the client share these functions, so that both accept the same addresses in settings,
//! endpoints and messages. Only the syntax is checked.

use std::net::Ipv6Addr;

/// The default port on which a node serves clients.
pub const CLIENT_PORT: u16 = 3000;
/// The default port on which a node serves other nodes.
pub const PEER_PORT: u16 = 3300;

/// Splits `HOST:PORT`, and removes the brackets from an IPv6 host. Returns `None` if the syntax is invalid or
/// the port is 0.
pub fn host_and_port(address: &str) -> Option<(&str, u16)> {
    const BYTES_MAX: usize = 253 + 6; // the longest DNS name, plus a colon and a port
    let (host, port) = address.rsplit_once(':')?;
    let (host, is_bracketed) = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(host) => (host, true),
        None => (host, false),
    };

    let is_host_byte =
        |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'.' | b'_') || (is_bracketed && b == b':');
    let is_host = !host.is_empty() && host.bytes().all(is_host_byte);
    // `parse` alone would also accept a leading `+`.
    let is_number = port.bytes().all(|b| b.is_ascii_digit());
    let port = port.parse().ok().filter(|port| *port != 0)?;
    (is_host && is_number && address.len() <= BYTES_MAX).then_some((host, port))
}

/// Extracts `HOST:PORT` from an endpoint, which must be `HOST:PORT` or `http://HOST:PORT` with an optional
/// trailing slash.
pub fn of_endpoint(endpoint: &str) -> Option<&str> {
    let address = match endpoint.strip_prefix("http://") {
        Some(rest) => rest.strip_suffix('/').unwrap_or(rest),
        None => endpoint,
    };
    host_and_port(address).map(|_| address)
}

/// Splits a list of endpoints at commas, semicolons and whitespace. Strips quotes, because some readers of
/// environment files leave them in the value.
pub fn endpoints(list: &str) -> impl Iterator<Item = &str> {
    let separates = |c: char| c == ',' || c == ';' || c.is_whitespace();
    list.split(separates)
        .map(|endpoint| endpoint.trim_matches(is_padding))
        .filter(|endpoint| !endpoint.is_empty())
}

/// Normalizes a user-supplied endpoint to lowercase `HOST:PORT`. The port defaults to [`CLIENT_PORT`];
/// [`with_port`] lists the accepted forms.
pub fn endpoint(text: &str) -> Result<String, String> {
    with_port(text, CLIENT_PORT)
}

/// Normalizes an endpoint that may be a reverse proxy to `HOST:PORT`, followed by its path prefix, if any.
/// Without a port, `https://` means 443, and `http://` with a path means 80.
pub fn with_path(text: &str) -> Result<String, String> {
    let encrypted = without_tls(text);
    let text = encrypted.as_deref().unwrap_or(text).trim_matches(is_padding);
    let Some(rest) = text.strip_prefix("http://") else { return endpoint(text) };
    let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let path = path.trim_end_matches('/');

    // A URL of the API or the console is no path prefix. `endpoint` rejects it with advice, and handles plain
    // `http://` without a path.
    let is_api_url = path.contains(['?', '#']) || matches!(path.split('/').nth(1), Some("v1" | "ui"));
    if is_api_url || (path.is_empty() && encrypted.is_none()) {
        return endpoint(text);
    }
    Ok(with_port(host, if encrypted.is_some() { 443 } else { 80 })? + path)
}

/// Returns the host of an endpoint that [`with_path`] has normalized.
pub fn host_of(endpoint: &str) -> &str {
    endpoint.split('/').next().and_then(host_and_port).map_or(endpoint, |(host, _)| host)
}

/// Normalizes a user-supplied address to lowercase `HOST:PORT`.
///
/// Accepts `HOST:PORT`, `http://HOST:PORT` with an optional trailing slash, and a bare `HOST`, which gets the
/// port `missing`. The error explains the mistake and suggests a correction.
pub fn with_port(text: &str, missing: u16) -> Result<String, String> {
    let text = text.trim_matches(is_padding);
    let (scheme, rest) = text.split_once("://").map_or((None, text), |(scheme, rest)| (Some(scheme), rest));
    let (address, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    let (user, address) = address.rsplit_once('@').map_or((None, address), |(user, at)| (Some(user), at));

    // The suggestions come from a recursive call, so that they are valid themselves.
    match scheme.map(str::to_ascii_lowercase).as_deref() {
        None | Some("http") => {}
        Some("https") => return Err("only http:// can be used here".into()),
        Some(_) => return Err(format!("nodes speak HTTP; use http://{}", with_port(address, missing)?)),
    }
    if user.is_some() || !path.trim_end_matches('/').is_empty() {
        return Err(format!("give only host and port, as in {}", with_port(address, missing)?));
    }

    let address = add_missing_port(address, missing, scheme.is_some())?;
    match host_and_port(&address) {
        Some(_) => Ok(address.to_ascii_lowercase()),
        None => Err("use HOST:PORT, as in localhost:3000 or [::1]:3000".into()),
    }
}

/// Appends the port `missing` to a bare host, and leaves `HOST:PORT` as it is. `is_url` says whether the
/// address had a scheme.
fn add_missing_port(address: &str, missing: u16, is_url: bool) -> Result<String, String> {
    let is_ipv6 = |text: &str| text.parse::<Ipv6Addr>().is_ok();
    match address.rsplit_once(':') {
        // `::1:3000` is a valid IPv6 address, but the user most likely means `[::1]:3000`.
        Some((host, port)) if is_ipv6(host) && port.parse::<u16>().is_ok() => {
            Err(format!("put the IPv6 address in brackets, as in [{host}]:{port}"))
        }
        Some(("", port)) => Err(format!("add the host, as in localhost:{port}")),
        // The last colon is not inside an IPv6 address, so a port follows it.
        Some(_) if !is_ipv6(address) && !address.ends_with(']') => Ok(address.to_owned()),
        None if address.parse::<u16>().is_ok() => Err(format!("add the host, as in localhost:{address}")),
        _ => {
            let host = if is_ipv6(address) { format!("[{address}]") } else { address.to_owned() };
            // A URL without a port means port 80, which is not a node's default. Require the port instead of
            // guessing.
            if is_url && !host.is_empty() {
                return Err(format!("add the port, as in http://{host}:{missing}"));
            }
            Ok(format!("{host}:{missing}"))
        }
    }
}

/// Replaces the `https://` scheme of an endpoint with `http://`. Returns `None` if the endpoint does not use
/// `https://`.
pub fn without_tls(endpoint: &str) -> Option<String> {
    let (scheme, rest) = endpoint.trim_matches(is_padding).split_once("://")?;
    scheme.eq_ignore_ascii_case("https").then(|| format!("http://{rest}"))
}

/// Returns whether `c` is whitespace or a quote, which are trimmed from both ends of an endpoint.
fn is_padding(c: char) -> bool {
    c.is_whitespace() || matches!(c, '"' | '\'')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_parsed_leniently() {
        for (text, address) in [
            ("http://a:3000", "a:3000"),
            ("http://a:3000/", "a:3000"),
            ("HTTP://A.Example:3000", "a.example:3000"),
            ("a:3000", "a:3000"),
            ("a:3000/", "a:3000"),
            (" \"a:3000\"\n", "a:3000"),
            ("localhost", "localhost:3000"),
            ("10.0.0.1", "10.0.0.1:3000"),
            ("[::1]", "[::1]:3000"),
            ("::1", "[::1]:3000"),
            ("fd00::a:b", "[fd00::a:b]:3000"),
            ("[::1]:3001", "[::1]:3001"),
            ("http://[2001:DB8::1]:3000/", "[2001:db8::1]:3000"),
            ("balsa.default.svc.cluster.local.:3000", "balsa.default.svc.cluster.local.:3000"),
        ] {
            assert_eq!(endpoint(text).as_deref(), Ok(address), "{text}");
        }
        for (text, says) in [
            ("https://a:3000", "only http://"),
            ("tcp://a:3000", "speak HTTP; use http://a:3000"),
            ("http://a", "add the port, as in http://a:3000"),
            ("http://[::1]", "add the port, as in http://[::1]:3000"),
            ("http://::1", "add the port, as in http://[::1]:3000"),
            ("http://a:3000/v1/kv", "only host and port, as in a:3000"),
            ("http://u:p@a:3000", "only host and port, as in a:3000"),
            ("http://a/v1", "as in a:3000"),
            ("::1:3000", "brackets, as in [::1]:3000"),
            (":3000", "add the host, as in localhost:3000"),
            ("3000", "add the host, as in localhost:3000"),
            ("http://", "HOST:PORT"),
            ("a:0", "HOST:PORT"),
            ("a:65536", "HOST:PORT"),
            ("a:http", "HOST:PORT"),
            ("", "HOST:PORT"),
            ("a b:1", "HOST:PORT"),
            ("http:/a:3000", "HOST:PORT"),
        ] {
            assert!(endpoint(text).is_err_and(|why| why.contains(says)), "{text}: {:?}", endpoint(text));
        }
    }

    #[test]
    fn endpoint_lists_accept_any_separator() {
        for list in [
            "a:1,b:2",
            "a:1, b:2,",
            "a:1 b:2",
            "\"a:1,b:2\"",
            "'a:1','b:2'",
            "a:1;b:2",
            "\n  a:1,\n  b:2\n",
            ",,a:1,,b:2",
        ] {
            assert_eq!(endpoints(list).collect::<Vec<_>>(), ["a:1", "b:2"], "{list}");
        }
        assert_eq!(endpoints(" , \"\" ").count(), 0);
    }

    #[test]
    fn addresses() {
        for (text, host, port) in [
            ("127.0.0.1:3300", "127.0.0.1", 3300),
            ("balsa-0.balsa:3300", "balsa-0.balsa", 3300),
            ("[::1]:3300", "::1", 3300),
            ("h:1", "h", 1),
            ("h:65535", "h", 65535),
        ] {
            assert_eq!(host_and_port(text), Some((host, port)));
        }
        for text in ["", "h", "h:", ":1", "h:0", "h:65536", "h:+1", "http://h:1", "h h:1", "[]:1", "::1:1"] {
            assert_eq!(host_and_port(text), None, "{text}");
        }
    }

    #[test]
    fn of_endpoint_is_strict() {
        for (endpoint, address) in [
            ("http://a:3000", "a:3000"),
            ("http://a:3000/", "a:3000"),
            ("a.b.c:3000", "a.b.c:3000"),
            ("http://[::1]:3000", "[::1]:3000"),
        ] {
            assert_eq!(of_endpoint(endpoint), Some(address));
        }
        for endpoint in [
            "",
            "a",
            "http://",
            "http://a",
            "http://a/",
            "https://a:3000",
            "http://a:3000/path",
            "http://u@a:3000",
        ] {
            assert_eq!(of_endpoint(endpoint), None, "{endpoint}");
        }
    }

    #[test]
    fn a_proxy_may_have_a_path_and_a_default_port() {
        for (text, expected) in [
            ("https://KV.example", "kv.example:443"),
            ("http://a/Team/kv/", "a:80/Team/kv"),
            ("https://[::1]:8/b", "[::1]:8/b"),
            ("a", "a:3000"),
        ] {
            assert_eq!(with_path(text).as_deref(), Ok(expected));
        }
        for text in ["http://a", "http://a:1/v1/kv", "https://a:1/b?c", "https://user@a:1/b"] {
            assert!(with_path(text).is_err(), "{text}");
        }
        assert_eq!(host_of("a:1/localhost:2"), "a");
    }
}
