//! Tests of values: JSON is stored byte for byte, and raw bytes keep their content type.

use super::server::start;
use balsa_wire::kv::Item;
use balsa_wire::problem::Code;
use proptest::prelude::*;
use proptest::test_runner::TestRunner;
use std::sync::Arc;

#[tokio::test]
async fn json_is_kept_byte_for_byte() {
    let server = start().await;
    for value in [
        "18446744073709551617",
        "1.0",
        "1e400",
        "0.1000",
        "-0",
        "null",
        "true",
        "{ \"b\" : 1,\t\"a\":2, \"b\":3 }",
        "\"\\u0041\\/\\ud83d\\ude00\"",
        "[]",
        "\"\"",
    ] {
        server.put("/v1/kv/a", value).await;
        let got = server.get("/v1/kv/a").await;
        assert_eq!(got.json::<Item>().value.unwrap().get(), value);
        let raw = server.get("/v1/kv/a?raw").await;
        assert_eq!((raw.text(), raw.header("content-type")), (value, Some("application/json")));
    }
}

/// Generates arbitrary JSON text, including whitespace and numbers that do not fit into a float.
fn json() -> impl Strategy<Value = String> {
    let string = any::<String>().prop_map(|text| serde_json::to_string(&text).unwrap());
    let leaf = prop_oneof![
        Just("null".to_owned()),
        any::<bool>().prop_map(|b| b.to_string()),
        any::<f64>().prop_filter("a JSON number", |n| n.is_finite()).prop_map(|n| format!("{n:?}")),
        (any::<u128>(), 0..400).prop_map(|(n, e)| format!("{n}e{e}")),
        any::<u128>().prop_map(|n| n.to_string()),
        string.clone(),
    ];
    let space = prop_oneof![Just(""), Just(" "), Just("\n\t ")];
    leaf.prop_recursive(4, 64, 8, move |inner| {
        let member =
            (string.clone(), space.clone(), inner.clone()).prop_map(|(k, s, v)| format!("{k}{s}:{s}{v}"));
        prop_oneof![
            (proptest::collection::vec(inner, 0..8), space.clone())
                .prop_map(|(items, s)| format!("[{s}{}{s}]", items.join(&format!("{s},")))),
            (proptest::collection::vec(member, 0..8), space.clone())
                .prop_map(|(members, s)| format!("{{{s}{}{s}}}", members.join(&format!(",{s}")))),
        ]
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_json_round_trips() {
    let server = Arc::new(start().await);
    let runtime = tokio::runtime::Handle::current();
    let run = tokio::task::spawn_blocking(move || {
        let mut runner = TestRunner::new(ProptestConfig { cases: 64, ..ProptestConfig::default() });
        runner.run(&json(), |value| {
            runtime.block_on(async {
                prop_assert_eq!(server.put("/a", &value).await.status, 200);
                let got = server.get("/a").await;
                let item: Item = got.json();
                let kept = item.value.unwrap();
                prop_assert_eq!(kept.get(), value.as_str());
                let raw = server.send("GET", "/a", &["accept: application/octet-stream"], "").await;
                prop_assert_eq!(raw.text(), value.as_str());
                Ok(())
            })
        })
    });
    run.await.unwrap().unwrap();
}

#[tokio::test]
async fn raw_bytes_keep_their_type() {
    let server = start().await;
    for (content_type, kept, bytes) in [
        (Some("text/plain; charset=utf-8"), "text/plain; charset=utf-8", &b"he said \"hi\"\n\x01"[..]),
        (Some("image/png"), "image/png", &b"\x89PNG\xff\x00"[..]),
        (None, "application/octet-stream", &b"{\"value\":1}"[..]),
        (None, "application/octet-stream", &b""[..]),
    ] {
        let header = content_type.map(|content_type| format!("content-type: {content_type}"));
        let headers: Vec<&str> = header.iter().map(String::as_str).collect();
        let put = server.send("PUT", "/v1/kv/a", &headers, bytes).await;
        assert_eq!(put.status, 200);
        for raw in [
            server.get("/v1/kv/a?raw").await,
            server.send("GET", "/v1/kv/a", &["accept: application/octet-stream"], "").await,
            server.get("/a?raw").await,
        ] {
            assert_eq!(raw.header("content-type"), Some(kept));
            assert_eq!(raw.body, bytes);
            // A stored web page must not run scripts with the viewer's access to the API.
            assert_eq!(raw.header("content-security-policy"), Some("sandbox; default-src 'none'"));
            assert_eq!(raw.header("x-content-type-options"), Some("nosniff"));
        }
        let item: Item = server.get("/v1/kv/a").await.json();
        assert_eq!(item.content_type.as_deref(), Some(kept));
        match std::str::from_utf8(bytes) {
            Ok(text) => {
                assert_eq!(serde_json::from_str::<String>(item.value.unwrap().get()).unwrap(), text);
                assert_eq!(item.value_base64, None);
            }
            Err(_) => {
                assert!(item.value.is_none());
                assert_eq!(item.value_base64.as_deref(), Some("iVBOR/8A"));
            }
        }
    }
}

#[tokio::test]
async fn the_error_for_forms_says_what_to_do() {
    let server = start().await;
    for form in ["application/x-www-form-urlencoded", "multipart/form-data; boundary=x"] {
        let put = server.send("PUT", "/v1/kv/a", &[&format!("content-type: {form}")], "value=1").await;
        let problem = put.problem();
        assert_eq!((put.status, problem.code), (415, Code::UnsupportedMediaType));
        let line = "curl -X PUT -H 'Content-Type: application/json' -d '{\"value\": \"text\"}' http://HOST/v1/kv/KEY";
        assert!(problem.detail.contains(line), "{problem:?}");
        assert!(problem.detail.contains("curl -T FILE"), "{problem:?}");
    }
    for target in ["/a", "/v1/kv/a"] {
        let headers = &["content-type: application/json", "content-encoding: gzip"];
        assert_eq!(server.send("PUT", target, headers, "{\"value\":1}").await.status, 415);
    }
    assert_eq!(server.taken(), 0);
}

#[tokio::test]
async fn json_is_accepted_with_a_form_type_or_a_byte_order_mark() {
    let server = start().await;
    for (headers, body) in [
        // Clients send JSON with a form's content type, because `curl -d` labels every body as a form.
        (&["content-type: application/x-www-form-urlencoded"][..], "{\"value\":1}"),
        // Editors on Windows begin files with a byte order mark.
        (&["content-type: application/json; charset=utf-8"], "\u{feff}{\"value\":1}\r\n"),
    ] {
        assert_eq!(server.send("PUT", "/v1/kv/a", headers, body).await.status, 200, "{headers:?}");
        assert_eq!(server.get("/v1/kv/a?raw").await.text(), "1");
    }
    let body = "\u{feff}{\"then\":[{\"get\":{\"key\":\"a\"}}]}";
    assert_eq!(server.send("POST", "/v1/txn", &[], body).await.status, 200);
}

#[tokio::test]
async fn invalid_envelopes_are_rejected() {
    let server = start().await;
    for (body, code, says) in [
        ("", Code::InvalidJson, "EOF"),
        ("exampleValue", Code::InvalidJson, "expected value"),
        ("{\"value\":", Code::InvalidJson, "EOF"),
        ("{\"value\":1}}", Code::InvalidJson, "trailing"),
        ("{\"value\":1,}", Code::InvalidJson, "trailing comma"),
        ("{}", Code::InvalidJson, "missing field `value`"),
        ("[1]", Code::InvalidJson, "array"),
        ("{\"value\":1,\"value\":2}", Code::InvalidJson, "duplicate field `value`"),
        ("{\"value\":1,\"ttl\":\"3s\"}", Code::UnknownMember, "`ttl`"),
        ("{\"Value\":1}", Code::UnknownMember, "`Value`"),
    ] {
        for target in ["/a", "/v1/kv/a"] {
            let put = server.send("PUT", target, &["content-type: application/json"], body).await;
            let problem = put.problem();
            assert_eq!((put.status, problem.code), (400, code), "{body}");
            assert!(problem.detail.contains(says), "{body}: {}", problem.detail);
        }
    }
    assert_eq!(server.taken(), 0);
}

#[tokio::test]
async fn a_chunked_body_is_accepted() {
    let server = start().await;
    let request = b"PUT /a HTTP/1.1\r\nhost: h\r\ntransfer-encoding: chunked\r\nconnection: close\r\n\r\n\
        5\r\n{\"val\r\n4\r\nue\":\r\n3\r\n1 }\r\n0\r\n\r\n";
    let responded = super::client::send_bytes(server.address, request).await;
    assert!(responded.starts_with("HTTP/1.1 200 OK\r\n"), "{responded}");
    assert_eq!(server.get("/a").await.json::<Item>().value.unwrap().get(), "1");
}

#[tokio::test]
async fn a_raw_put_stores_a_json_document_without_its_wrapper() {
    let server = start().await;
    for headers in
        [&[][..], &["content-type: application/json"], &["content-type: application/x-www-form-urlencoded"]]
    {
        for path in ["/a?raw", "/v1/kv/a?raw"] {
            assert_eq!(server.send("PUT", path, headers, "\u{FEFF}{\"value\": [1.0]}\r\n").await.status, 200);
            let item: Item = server.get("/a").await.json();
            assert_eq!((item.value.unwrap().get(), item.content_type), (r#"{"value": [1.0]}"#, None));
            assert_eq!(server.send("PUT", path, headers, "{} {}").await.status, 400);
        }
    }
}

#[tokio::test]
async fn an_increment_is_applied_once_and_only_to_a_safe_integer() {
    let server = start().await;
    let add = async |by: &str, headers: &[&str]| {
        server.send("POST", &format!("/v1/increment/a/?by={by}"), headers, "").await
    };
    for _ in 0..2 {
        assert_eq!(
            add("+5", &["idempotency-key: first"]).await.text().trim(),
            r#"{"key":"a/","value":5,"revision":1}"#
        );
    }
    server.send("PUT", "/v1/kv/a/?ttl=1h", &["content-type: text/plain"], "7\n").await;
    add("-9", &[]).await;
    let item: Item = server.get("/v1/kv/a/").await.json();
    assert_eq!((item.json::<String>().unwrap().as_str(), item.lease.is_some()), ("-2", true));
    assert_eq!(add("", &[]).await.status, 400);
    for value in ["\"5\"", "1.5", "null", "9007199254740991", "-9007199254740992"] {
        server.put("/v1/kv/a/", value).await;
        assert_eq!(add("1", &[]).await.json::<serde_json::Value>()["code"], "not_a_counter", "{value}");
        assert_eq!(server.get("/v1/kv/a/?raw").await.text(), value);
    }
}

#[tokio::test]
async fn an_increment_gives_its_ttl_only_to_a_counter_without_one() {
    let server = start().await;
    let add =
        async |target: &str| server.send("POST", &format!("/v1/increment/{target}"), &[], "").await.status;
    let lease_of = async |key: &str| server.get(&format!("/v1/kv/{key}")).await.json::<Item>().lease;

    assert_eq!(add("window?ttl=1h").await, 200);
    let lease = lease_of("window").await;
    assert!(lease.is_some());
    assert_eq!(add("window?ttl=2h").await, 200);
    assert_eq!(lease_of("window").await, lease);

    add("total").await;
    assert_eq!(add("total?ttl=1h").await, 200);
    assert!(lease_of("total").await.is_some());

    for ttl in ["", "0s", "-1s", "soon"] {
        assert_eq!(add(&format!("invalid?ttl={ttl}")).await, 400, "{ttl}");
    }
}

#[tokio::test]
async fn reading_a_folder_as_a_key_suggests_a_listing() {
    let server = start().await;
    for (path, is_folder) in [("/v1/kv/app/", true), ("/v1/kv/app%2F", true), ("/v1/kv/app", false)] {
        assert_eq!(server.get(path).await.text().contains("/v1/kv?prefix="), is_folder, "{path}");
    }
}
