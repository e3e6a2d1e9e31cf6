//! Protects nodes on a user's machine or network from web pages: requests that a browser marks as coming from
//! another origin are rejected. Programs do not send these headers, and are accepted.
//!
//! A page can also make its own host name point to the node (DNS rebinding), and then has the same origin. So
//! requests known to come from a page are accepted only if `Host` is an IP address or `localhost`, which no
//! page can take over. A read over plain HTTP looks like one from a program, so an anonymous request
//! needs a host name that no page can take over either.

use hyper::header::{HOST, HeaderMap, HeaderName, ORIGIN};
use std::net::{Ipv4Addr, Ipv6Addr};

/// The endings of names that public DNS never resolves.
const PRIVATE_DOMAINS: [&str; 5] = [".localhost", ".local", ".internal", ".home.arpa", ".svc"];
const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const SEC_FETCH_DEST: HeaderName = HeaderName::from_static("sec-fetch-dest");

/// The reason why a request from a web page was rejected.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OriginError {
    /// The `Origin` header names a different server.
    #[error(
        "the request comes from the web page origin `{origin}`; pages of other websites may not use this API, unless \
         --allowed-origins lists them"
    )]
    Foreign {
        /// The value of the `Origin` header.
        origin: String,
    },
    /// The `Sec-Fetch-Site` header is `cross-site`.
    #[error(
        "the request comes from a web page of another site; pages of other websites may not use this API, unless \
         --allowed-origins lists them"
    )]
    CrossSite,
    /// A web page on another port or subdomain loads the response as a script, image or frame.
    #[error(
        "the request comes from a web page on another port or subdomain; such pages may not use this API"
    )]
    SameSite,
    /// The requesting web page may control the name in the `Host` header (DNS rebinding).
    #[error(
        "web pages may use this API only through an IP address or localhost, not as `{host}`, since any page can make its own host \
         name point here; --console-hosts allows a name"
    )]
    UntrustedHost {
        /// The value of the `Host` header.
        host: String,
    },
    /// An anonymous request has a host name that a web page may control.
    #[error(
        "this node does not know its host name `{host}`, so the request may come from a web page that has made its own name \
         point here (DNS rebinding); add the name to the setting console_hosts, or use an IP address"
    )]
    UnknownHost {
        /// The name in the `Host` header.
        host: String,
    },
}

/// Rejects a `Host` header whose name somebody else could register in public DNS, unless it is in `hosts`, or is
/// one of this node's `own_names`.
pub(crate) fn check_host(host: &[u8], hosts: &[String], own_names: &[String]) -> Result<(), OriginError> {
    if is_ip_or_localhost(host) {
        return Ok(());
    }

    let name = name_in(host).trim_end_matches('.').to_ascii_lowercase();
    // A resolver's search domains complete a name, as `balsa.shop` to `balsa.shop.svc`.
    let abbreviates =
        |own: &String| format!("{}.", own.to_ascii_lowercase()).starts_with(&format!("{name}."));
    let is_known = !name.contains('.')
        || PRIVATE_DOMAINS.iter().any(|domain| name.ends_with(domain))
        || hosts.iter().any(|listed| listed.eq_ignore_ascii_case(&name))
        || own_names.iter().any(abbreviates);
    if is_known { Ok(()) } else { Err(OriginError::UnknownHost { host: name }) }
}

/// Rejects requests from web pages of other origins, and from web pages that reach this server by a host name
/// that is not in `hosts`.
pub(crate) fn check(headers: &HeaderMap, hosts: &[String]) -> Result<(), OriginError> {
    // Clients other than browsers send few headers, so scanning them is faster than two lookups.
    if !headers.keys().any(|name| name == ORIGIN || name == SEC_FETCH_SITE) {
        return Ok(());
    }

    let site_is = |wanted: &[u8]| {
        headers.get_all(SEC_FETCH_SITE).iter().any(|site| site.as_bytes().eq_ignore_ascii_case(wanted))
    };
    if site_is(b"cross-site") {
        return Err(OriginError::CrossSite);
    }

    // A proxy may rewrite `Host`, but the browser vouches that the page has called its own origin. Over plain
    // HTTP it does not. The console's header then proves the same, because a page of another origin could
    // send it only after a CORS preflight.
    let is_same_origin = site_is(b"same-origin")
        || !headers.contains_key(SEC_FETCH_SITE) && headers.contains_key("x-requested-with");
    let page_host = headers.get(ORIGIN).and_then(|origin| Some(origin.to_str().ok()?.split_once("://")?.1));
    let is_listed = |host: &[u8]| hosts.iter().any(|listed| listed.eq_ignore_ascii_case(name_in(host)));
    if is_same_origin && page_host.is_some_and(|host| is_listed(host.as_bytes())) {
        return Ok(());
    }

    let own = headers.get(HOST).map_or(&b""[..], |host| host.as_bytes());
    for origin in headers.get_all(ORIGIN) {
        if !is_own(origin.as_bytes(), own) {
            let origin = String::from_utf8_lossy(origin.as_bytes()).into_owned();
            return Err(OriginError::Foreign { origin });
        }
    }

    // Browsers load scripts and images without an `Origin` header. Following a link is allowed, because it
    // reveals nothing to the web page that has the link.
    if site_is(b"same-site") && headers.get(SEC_FETCH_DEST).is_none_or(|dest| dest != "document") {
        return Err(OriginError::SameSite);
    }

    // The page has the same origin, but may have achieved that by DNS rebinding.
    let is_from_page = headers.contains_key(ORIGIN) || site_is(b"same-origin") || site_is(b"same-site");
    if is_from_page && !is_ip_or_localhost(own) && !is_listed(own) {
        return Err(OriginError::UntrustedHost { host: String::from_utf8_lossy(own).into_owned() });
    }
    Ok(())
}

/// Returns the name in `host`, without its port.
fn name_in(host: &[u8]) -> &str {
    let host = std::str::from_utf8(host).unwrap_or_default();
    host.rsplit_once(':').map_or(host, |(name, _)| name)
}

/// Returns whether `host` is an IP address or `localhost`, with or without a port.
pub(crate) fn is_ip_or_localhost(host: &[u8]) -> bool {
    let Ok(host) = std::str::from_utf8(host) else { return false };
    if let Some((address, _)) = host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        return address.parse::<Ipv6Addr>().is_ok();
    }
    let name = host.split_once(':').map_or(host, |(name, _)| name);
    name.parse::<Ipv4Addr>().is_ok() || name.eq_ignore_ascii_case("localhost")
}

/// Returns whether `origin` names the same server as `host`. The scheme may differ, because a proxy may
/// terminate TLS.
fn is_own(origin: &[u8], host: &[u8]) -> bool {
    let lower = origin.to_ascii_lowercase();
    let (authority, default_port) = if let Some(authority) = lower.strip_prefix(b"http://") {
        (authority, &b":80"[..])
    } else if let Some(authority) = lower.strip_prefix(b"https://") {
        (authority, &b":443"[..])
    } else {
        return false; // not an HTTP origin: `null`, a local file or a browser extension
    };

    // Either side may omit the default port.
    let host = host.to_ascii_lowercase();
    let bare = |authority: &[u8]| authority.strip_suffix(default_port).unwrap_or(authority).to_vec();
    !authority.is_empty() && bare(authority) == bare(&host)
}

#[cfg(test)]
mod tests {
    use super::*;
    use hyper::header::HeaderValue;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.append(HeaderName::from_static(name), HeaderValue::from_static(value));
        }
        headers
    }

    #[test]
    fn same_origin_pages_and_programs_are_accepted() {
        for pairs in [
            &[("host", "localhost:3000")][..],
            &[("host", "localhost:3000"), ("origin", "http://localhost:3000")],
            &[("host", "LocalHost"), ("origin", "https://localHOST")],
            &[("host", "10.0.0.7:443"), ("origin", "https://10.0.0.7")],
            &[("host", "10.0.0.7"), ("origin", "http://10.0.0.7:80")],
            &[("host", "[::1]:3000"), ("origin", "http://[::1]:3000")],
            &[("host", "localhost"), ("sec-fetch-site", "same-origin")],
            &[("host", "localhost"), ("sec-fetch-site", "same-site"), ("sec-fetch-dest", "document")],
            &[("host", "balsa.example"), ("sec-fetch-site", "none")],
            &[("host", "balsa.example")],
            &[],
        ] {
            assert_eq!(check(&headers(pairs), &[]), Ok(()), "{pairs:?}");
        }
    }

    #[test]
    fn cross_origin_pages_are_rejected() {
        for pairs in [
            &[("host", "localhost:3000"), ("origin", "http://evil.example")][..],
            &[("host", "localhost:3000"), ("origin", "http://localhost:8080")],
            &[("host", "localhost:3000"), ("origin", "http://localhost")],
            &[("host", "localhost:3000"), ("origin", "null")],
            &[("host", "localhost:3000"), ("origin", "")],
            &[("host", ""), ("origin", "http://")],
            &[("host", "h:443"), ("origin", "http://h")],
            &[("origin", "http://localhost:3000")],
            &[("host", "localhost"), ("origin", "http://localhost"), ("origin", "http://evil")],
            &[("host", "h"), ("sec-fetch-site", "Cross-Site")],
            &[("host", "localhost"), ("origin", "http://localhost"), ("sec-fetch-site", "cross-site")],
            &[("host", "localhost:3000"), ("sec-fetch-site", "same-site"), ("sec-fetch-dest", "script")],
            &[("host", "localhost:3000"), ("sec-fetch-site", "same-site"), ("sec-fetch-dest", "image")],
            // DNS rebinding: the web page's own host name points to this node.
            &[("host", "evil.example:3000"), ("origin", "http://evil.example:3000")],
            &[("host", "evil.example:3000"), ("sec-fetch-site", "same-origin")],
            &[("host", "localhost.evil.example"), ("origin", "http://localhost.evil.example")],
            &[("host", "127.0.0.1.evil.example"), ("origin", "http://127.0.0.1.evil.example")],
            &[("host", "[evil]:3000"), ("origin", "http://[evil]:3000")],
        ] {
            assert!(check(&headers(pairs), &[]).is_err(), "{pairs:?}");
        }
    }

    #[test]
    fn a_host_is_known_unless_somebody_else_could_register_it() {
        let (hosts, own_names) = (vec!["kv.example".to_owned()], vec!["balsa.shop.svc".to_owned()]);
        for host in [
            "10.0.0.1:3000",
            "[::1]",
            "balsa-0:3000",
            "KV.example.:80",
            "balsa.shop",
            "a.b.svc.cluster.local",
        ] {
            assert_eq!(check_host(host.as_bytes(), &hosts, &own_names), Ok(()), "{host}");
        }
        for host in
            ["pages.example:3000", "a.kv.example", "balsa.sh", "balsa.shop.svc.example", "10.0.0.1.example"]
        {
            assert!(check_host(host.as_bytes(), &hosts, &own_names).is_err(), "{host}");
        }
    }

    #[test]
    fn pages_on_an_allowed_host_are_accepted() {
        let pairs = &[("host", "Balsa.example:3000"), ("origin", "http://balsa.example:3000")];
        assert_eq!(check(&headers(pairs), &["balsa.example".to_owned()]), Ok(()));
        assert!(check(&headers(pairs), &["other.example".to_owned()]).is_err());
    }

    #[test]
    fn over_plain_http_only_the_console_passes_a_proxy_that_rewrites_the_host() {
        let pairs =
            [("host", "10.0.0.1"), ("origin", "http://kv.example:8"), ("x-requested-with", "console")];
        assert_eq!(check(&headers(&pairs), &["kv.example".to_owned()]), Ok(()));
        assert!(check(&headers(&pairs[..2]), &["kv.example".to_owned()]).is_err());
        assert!(check(&headers(&pairs), &[]).is_err());
    }

    #[test]
    fn a_listed_site_works_behind_a_proxy_that_rewrites_the_host() {
        for (origin, site, is_accepted) in [
            ("https://kv.example", "same-origin", true),
            ("https://kv.example:8", "same-site", false),
            ("https://other.example", "same-origin", false),
        ] {
            let headers = [(HOST, "10.0.0.1:3000"), (ORIGIN, origin), (SEC_FETCH_SITE, site)];
            let headers = headers.into_iter().map(|(name, value)| (name, value.parse().unwrap())).collect();
            assert_eq!(check(&headers, &["kv.example".to_owned()]).is_ok(), is_accepted, "{origin}");
        }
    }
}
