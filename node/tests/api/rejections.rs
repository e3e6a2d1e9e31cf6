//! Tests of requests that are rejected before they reach the engine: bad routes, methods, names, parameters
//! and origins.

use super::client::send_bytes;
use super::server::start;
use balsa_wire::problem::{Code, Outcome};

#[tokio::test]
async fn reserved_names_are_not_keys_at_the_root() {
    let server = start().await;
    for name in ["v1", "clear", "metrics", "livez", "readyz", "healthz", "ui", "openapi.json", "favicon.ico"]
    {
        for method in ["PUT", "DELETE"] {
            let body = if method == "PUT" { "{\"value\":1}" } else { "" };
            for target in [format!("/{name}"), format!("/%{:02x}{}", name.as_bytes()[0], &name[1..])] {
                let responded = server.send(method, &target, &[], body).await;
                let problem = responded.problem();
                assert_eq!((responded.status, problem.code), (400, Code::ReservedName), "{method} {target}");
                assert!(problem.detail.contains("/v1/kv/{key}"), "{problem:?}");
                assert_eq!(problem.outcome, Some(Outcome::NotApplied));
            }
        }
        assert_eq!(server.put(&format!("/v1/kv/{name}"), "1").await.status, 200);
        assert_eq!(server.get(&format!("/v1/kv/{name}")).await.status, 200);
    }
    assert_eq!(server.get("/v1").await.problem().code, Code::NoSuchRoute);
}

#[tokio::test]
async fn a_405_lists_the_supported_methods() {
    let server = start().await;
    let key = "GET, HEAD, PUT, DELETE";
    for (method, target, allow) in [
        ("POST", "/a", key),
        ("PATCH", "/v1/kv/a", key),
        ("OPTIONS", "/a", key),
        ("BREW", "/a", key),
        ("GET", "/clear", "POST"),
        ("GET", "/v1/sessions", "POST"),
        ("PUT", "/v1/cluster", "GET, HEAD"),
        ("GET", "/v1/cluster/members", "POST"),
        ("GET", "/v1/cluster/members/1", "DELETE"),
        ("GET", "/v1/cluster/members/1/promote", "POST"),
        ("GET", "/v1/cluster/transfer-leadership", "POST"),
        ("POST", "/livez", "GET, HEAD"),
        ("POST", "/readyz", "GET, HEAD"),
        ("POST", "/metrics", "GET, HEAD"),
    ] {
        let responded = server.send(method, target, &[], "").await;
        assert_eq!((responded.status, responded.header("allow")), (405, Some(allow)), "{method} {target}");
        assert_eq!(responded.problem().code, Code::MethodNotAllowed);
    }
}

#[tokio::test]
async fn unknown_parameters_are_named() {
    let server = start().await;
    for (method, target, says) in [
        ("GET", "/a?foo=1", "`foo`"),
        ("GET", "/a?prev", "`prev`"),
        ("DELETE", "/a?raw", "`raw`"),
        ("DELETE", "/v1/kv/a?x%20y", "`x y`"),
        ("POST", "/clear?all", "`all`"),
        ("POST", "/v1/sessions?ttl=1", "`ttl`"),
        ("PUT", "/v1/kv/a?revision=1", "`revision`"),
        ("POST", "/v1/compact?x", "`x`"),
        ("GET", "/v1/cluster?x", "`x`"),
        ("POST", "/v1/cluster/transfer-leadership?x", "`x`"),
    ] {
        let body = if method == "PUT" { "{\"value\":1}" } else { "" };
        let responded = server.send(method, target, &[], body).await;
        let problem = responded.problem();
        assert_eq!((responded.status, problem.code), (400, Code::UnknownParameter), "{target}");
        assert!(problem.detail.contains(says), "{target}: {}", problem.detail);
    }
    for target in ["/a?raw=maybe", "/a?consistency=lease", "/a?raw&raw", "/a?consistency=%"] {
        assert_eq!(server.get(target).await.problem().code, Code::InvalidParameter, "{target}");
    }
    assert_eq!(server.taken(), 0);
}

#[tokio::test]
async fn unknown_fields_in_bodies_are_rejected() {
    let server = start().await;
    for (method, target) in [("DELETE", "/a"), ("POST", "/clear"), ("POST", "/v1/sessions")] {
        let responded = server.send(method, target, &[], "{\"prefix\":\"a\"}").await;
        assert_eq!((responded.status, responded.problem().code), (400, Code::UnknownMember), "{target}");
        assert!(responded.problem().detail.contains("`prefix`"));
        let responded = server.send(method, target, &[], "x".repeat(20_000)).await;
        assert_eq!((responded.status, responded.problem().code), (413, Code::TooLarge), "{target}");
    }
    assert_eq!(server.taken(), 0);
}

#[tokio::test]
async fn a_client_that_is_still_sending_can_read_the_error() {
    let server = start().await;
    let large = format!("{{\"value\":\"{}\"}}", "v".repeat(4_000_000));
    for (method, target, status) in [
        ("PUT", "/clear", 400),
        ("PUT", "/a?x", 400),
        ("PATCH", "/a", 405),
        ("POST", "/no/route", 404),
        ("PUT", "/a", 413),
    ] {
        let responded = server.send(method, target, &[], large.clone()).await;
        assert_eq!(responded.status, status, "{target}");
        responded.problem();
    }
}

#[tokio::test]
async fn unknown_paths_get_a_404() {
    let server = start().await;
    for target in [
        "//",
        "/a/",
        "/v1/",
        "/v1/txn//",
        "/v1/nothing",
        "/v1/leases/",
        "/v1/cluster/members/",
        "/v1/cluster/members//promote",
    ] {
        for method in ["GET", "PUT", "POST", "DELETE"] {
            let responded = server.send(method, target, &[], "").await;
            let problem = responded.problem();
            assert_eq!((responded.status, problem.code), (404, Code::NoSuchRoute), "{method} {target}");
            assert_eq!(problem.outcome.is_some(), method != "GET");
        }
    }
}

#[tokio::test]
async fn extra_slashes_around_a_route_are_ignored() {
    let server = start().await;
    server.put("//v1/kv/a/b", "1").await;
    for target in [
        "/v1/kv/a/b",
        "/v1//kv/a/b",
        "//v1/kv?prefix=a/b",
        "/v1/kv/?prefix=a/",
        "/v1/cluster/",
        "//v1/leases",
    ] {
        assert_eq!(server.get(target).await.status, 200, "{target}");
    }
    // Every slash in a key is significant.
    for target in ["/v1/kv//a/b", "/v1/kv/a/b/", "/v1/kv/a//b"] {
        assert_eq!(server.get(target).await.problem().code, Code::KeyNotFound, "{target}");
    }
    assert_eq!(
        server.delete("/v1/kv/?prefix=a/").await.text(),
        r#"{"deleted":1,"revision":2,"revisions":"2"}"#
    );
}

/// An unset shell variable leaves the name in a path empty. Such a request must fail instead of reaching
/// another route.
#[tokio::test]
async fn a_missing_name_is_an_error() {
    let server = start().await;
    server.put("/a", "1").await;
    for (method, target, says) in [
        ("GET", "/v1/kv/", "/v1/kv?prefix={prefix}"),
        ("GET", "/v1/kv/?raw", "the key is empty"),
        ("DELETE", "/v1/kv/", "1 to 4096 bytes"),
        ("DELETE", "/v1/kv/?prefix=", "add all=true"),
        ("GET", "/v1/locks/", "/v1/locks"),
        ("GET", "/v1/leases/", "add the name or ID after the last slash"),
        ("DELETE", "/v1/cluster/members/", "add the name or ID after the last slash"),
        ("PUT", "/", "/v1/kv/{key}"),
    ] {
        let responded = server.send(method, target, &[], "").await;
        assert!(matches!(responded.status, 400 | 404 | 405), "{method} {target}: {responded:?}");
        assert!(responded.problem().detail.contains(says), "{method} {target}: {responded:?}");
    }
    assert_eq!(server.get("/a").await.status, 200);
}

#[tokio::test]
async fn a_wrong_health_check_path_gets_a_hint() {
    let server = start().await;
    assert!(server.get("/health").await.problem().detail.contains("/livez and /readyz"));
    assert!(!server.get("/v1/kv/health").await.problem().detail.contains("/livez"));
    server.put("/health", "1").await;
    assert_eq!(server.get("/health").await.status, 200, "it is a key like any other");
}

#[tokio::test]
async fn cross_origin_requests_are_rejected() {
    let server = start().await;
    let own = format!("origin: http://{}", server.address);
    let elsewhere = [
        &["origin: http://evil.example"][..],
        &["origin: null"],
        &["origin: http://localhost"],
        &["sec-fetch-site: cross-site"],
        &[&own, "sec-fetch-site: cross-site"],
    ];
    for headers in elsewhere {
        for (method, target) in [
            ("POST", "/clear"),
            ("GET", "/a"),
            ("PUT", "/v1/kv/a"),
            ("GET", "/v1/cluster"),
            ("GET", "/metrics"),
        ] {
            let responded = server.send(method, target, headers, "").await;
            assert_eq!((responded.status, responded.problem().code), (403, Code::CrossOrigin), "{headers:?}");
        }
    }
    assert_eq!(server.taken(), 0);
    for headers in [&[own.as_str(), "sec-fetch-site: same-origin"][..], &["sec-fetch-site: none"], &[]] {
        assert_eq!(server.send("POST", "/clear", headers, "").await.status, 200);
    }
}

#[tokio::test]
async fn malformed_http_is_rejected_and_closed() {
    let server = start().await;
    for (bytes, status) in [
        (&b"nonsense\r\n\r\n"[..], "400"),
        (b"GET / HTTP/1.1\r\nno colon\r\n\r\n", "400"),
        (b"PUT /a HTTP/1.1\r\nhost: h\r\ncontent-length: x\r\n\r\n", "400"),
        (b"GET /\xff HTTP/1.1\r\nhost: h\r\n\r\n", "400"),
    ] {
        let responded = send_bytes(server.address, bytes).await;
        assert!(responded.starts_with(&format!("HTTP/1.1 {status} ")), "{responded}");
    }
    let long = format!("GET /{} HTTP/1.1\r\nhost: h\r\n\r\n", "a".repeat(70_000));
    let responded = send_bytes(server.address, long.as_bytes()).await;
    assert!(responded.starts_with("HTTP/1.1 414 "), "{responded}");
    let many = format!("GET /a HTTP/1.1\r\nhost: h\r\n{}\r\n", "x: y\r\n".repeat(200));
    let responded = send_bytes(server.address, many.as_bytes()).await;
    assert!(responded.starts_with("HTTP/1.1 431 "), "{responded}");
    assert_eq!(server.get("/livez").await.status, 200);
}

/// A request body of whitespace is valid for `POST /clear`, so only the body's size can cause the error.
#[tokio::test]
async fn a_body_without_a_length_is_limited_too() {
    let server = start().await;
    let chunks = format!("2710\r\n{}\r\n", " ".repeat(10_000)).repeat(2);
    let head = "POST /clear HTTP/1.1\r\nhost: h\r\ntransfer-encoding: chunked\r\nconnection: close\r\n\r\n";
    let responded = send_bytes(server.address, format!("{head}{chunks}0\r\n\r\n").as_bytes()).await;
    assert!(responded.starts_with("HTTP/1.1 413 "), "{responded}");
}

#[tokio::test]
async fn invalid_timeouts_are_rejected() {
    let server = start().await;
    for asked in ["", "0", "999", "1e4", "-5000", "10000000", "5s"] {
        let header = format!("balsa-timeout-ms: {asked}");
        let responded = server.send("DELETE", "/v1/kv/a", &[&header], "").await;
        assert_eq!((responded.status, responded.problem().code), (400, Code::InvalidHeader), "{asked}");
    }
    assert_eq!(server.taken(), 0);
    assert_eq!(server.send("DELETE", "/v1/kv/a", &["balsa-timeout-ms: 1000"], "").await.status, 200);
}
