//! Tests against a scripted HTTP server. `tests/run backup-objects` uses a real store.

use super::*;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::thread::JoinHandle;

const KEY_ID: &str = "the-key-id";
const SECRET: &str = "the-secret";

fn variables(pairs: &[(&str, &str)]) -> impl Fn(&str) -> Option<String> {
    move |name| pairs.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned())
}

/// Starts a server that sends each of `responses` once, and returns the request heads that it has received.
fn serve(responses: Vec<String>) -> (Prefix, JoinHandle<Vec<String>>) {
    serve_with(&[("AWS_ACCESS_KEY_ID", KEY_ID), ("AWS_SECRET_ACCESS_KEY", SECRET)], responses)
}

/// Starts such a server for a client with these variables. An empty value stands for the server's URL.
fn serve_with(pairs: &[(&str, &str)], responses: Vec<String>) -> (Prefix, JoinHandle<Vec<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}/\n", listener.local_addr().unwrap());
    let server = std::thread::spawn(move || {
        let respond = |response: String| {
            let (mut connection, _) = listener.accept().unwrap();
            let mut request = BufReader::new(&connection);
            let head: Vec<String> =
                request.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
            let length = head
                .iter()
                .find_map(|line| line.strip_prefix("content-length: "))
                .map_or(0, |it| it.parse().unwrap());
            io::copy(&mut request.take(length), &mut io::sink()).unwrap();
            connection.write_all(response.as_bytes()).unwrap();
            head.join("\n")
        };
        responses.into_iter().map(respond).collect()
    });
    let pairs = pairs.iter().chain(&[("AWS_ENDPOINT_URL", ""), ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "")]);
    let pairs: Vec<_> =
        pairs.map(|&(name, value)| (name, if value.is_empty() { &endpoint } else { value })).collect();
    (Prefix::new("bucket", "orders", &variables(&pairs)).unwrap(), server)
}

fn response(status: u16, headers: &str, body: &str) -> String {
    format!(
        "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {}\r\n{headers}\r\n{body}",
        body.len()
    )
}

fn rejection(status: u16, code: &str, message: &str) -> String {
    response(status, "", &format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>"))
}

fn document(name: &str, content: &str) -> String {
    response(
        200,
        "",
        &format!(r#"<{name} xmlns="http://s3.amazonaws.com/doc/2006-03-01/">{content}</{name}>"#),
    )
}

/// Returns a listing of objects of five bytes.
fn listing(names: &[&str]) -> String {
    let entry = |name| {
        format!(
            "<Contents><Key>orders/{name}</Key><Size>5</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
        )
    };
    document("ListBucketResult", &names.iter().map(entry).collect::<String>())
}

#[test]
fn missing_credentials_are_named() {
    let error =
        |pairs: &[(&str, &str)]| Prefix::new("bucket", "", &variables(pairs)).unwrap_err().to_string();
    assert!(error(&[]).ends_with("AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY are not set"));
    assert!(
        error(&[("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", " ")])
            .ends_with(": AWS_SECRET_ACCESS_KEY is not set")
    );
}

#[test]
fn the_endpoint_follows_from_the_variables() {
    let url = |bucket, pairs: &[(&str, &str)]| {
        environment::bucket(bucket, &variables(pairs)).map(|it| it.url.to_string())
    };
    assert_eq!(
        url("b", &[("AWS_DEFAULT_REGION", "eu-west-1\n")]).unwrap(),
        "https://b.s3.eu-west-1.amazonaws.com/"
    );
    assert_eq!(url("a.b", &[]).unwrap(), "https://s3.us-east-1.amazonaws.com/a.b");
    assert_eq!(
        url("b", &[("AWS_ENDPOINT_URL", "store.example:9000")]).unwrap(),
        "https://store.example:9000/b"
    );
    assert!(url("b", &[("AWS_ENDPOINT_URL", "https://id:secret@store.example")]).is_err());
    assert!(url("b", &[("AWS_REGION", "x.example/")]).is_err());
    assert_eq!(
        url("Big", &[("AWS_REGION", "eusc-de-east-1")]).unwrap(),
        "https://s3.eusc-de-east-1.amazonaws.eu/Big"
    );
    let hosted =
        |endpoint| url("b", &[("AWS_S3_ADDRESSING_STYLE", "virtual"), ("AWS_ENDPOINT_URL", endpoint)]);
    assert_eq!(
        ["store.example", "b.store.example"].map(|endpoint| hosted(endpoint).unwrap()),
        ["https://b.store.example/"; 2]
    );
    assert!(hosted("127.0.0.1").is_err());
}

#[test]
fn each_failure_is_one_sentence_without_credentials() {
    let echo = format!("{KEY_ID} may not\nGET /");
    for (response, kind, expected) in [
        (rejection(404, "NoSuchBucket", ""), ErrorKind::NotFound, "the bucket bucket does not exist"),
        (rejection(404, "NoSuchKey", ""), ErrorKind::Settings, "must not include the name of the bucket"),
        (rejection(403, "SignatureDoesNotMatch", ""), ErrorKind::Credentials, "check AWS_SECRET_ACCESS_KEY"),
        (rejection(403, "InvalidAccessKeyId", KEY_ID), ErrorKind::Credentials, "AWS_ACCESS_KEY_ID"),
        (rejection(403, "AccessDenied", &echo), ErrorKind::Credentials, "AccessDenied (*** may not GET"),
        (
            response(301, "x-amz-bucket-region: eu-west-1\r\n", ""),
            ErrorKind::Settings,
            "eu-west-1; set AWS_REGION",
        ),
        (rejection(403, "RequestTimeTooSkewed", ""), ErrorKind::Settings, "clocks"),
        (rejection(403, "PathStyleDomainForbidden", ""), ErrorKind::Settings, "AWS_S3_ADDRESSING_STYLE"),
        (rejection(400, "ExpiredToken", ""), ErrorKind::Credentials, "has expired"),
        (rejection(507, "XMinioStorageFull", ""), ErrorKind::Full, "StorageFull"),
        (
            document("ListBucketResult", "<IsTruncated>true</IsTruncated>"),
            ErrorKind::Storage,
            "like an S3 store",
        ),
        (response(307, "location: http://127.0.0.1:1/\r\n", ""), ErrorKind::Storage, "307"),
        (response(200, "", "<html></html>"), ErrorKind::Storage, "does not respond like an S3 store"),
    ] {
        let (storage, server) = serve(vec![response]);
        let error = storage.list().unwrap_err();
        let message = error.to_string();
        assert!(error.kind() == kind && message.contains(expected), "{error:?}");
        assert!(![KEY_ID, SECRET].iter().any(|secret| message.contains(secret)), "{message}");
        server.join().unwrap();
    }
}

#[test]
fn a_listing_is_retried_and_follows_its_pages() {
    let page = |key: &str, more: &str| {
        document(
            "ListBucketResult",
            &format!(
                "<Contents><Key>orders/{key}</Key><Size>5</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>{more}"
            ),
        )
    };
    let more = "<IsTruncated>true</IsTruncated><NextContinuationToken>next</NextContinuationToken>";
    let (storage, server) = serve(vec![
        page("a", more),
        rejection(400, "RequestTimeout", ""),
        page("", more),
        page("b", "<CommonPrefixes><Prefix>orders//</Prefix></CommonPrefixes>"),
    ]);
    assert_eq!(storage.list().unwrap(), ["a", "b"].map(|name| Entry { name: name.into(), bytes: 5 }));
    assert!(server.join().unwrap()[2].contains("continuation-token=next"));
}

#[test]
fn responses_in_another_namespace_or_in_none_are_understood() {
    let listing = "<?xml version='1.0'?><ListBucketResult xmlns='http://doc.s3.amazonaws.com/2006-03-01'><Name>b</Name>\
                   <Contents><Key>orders/a</Key><Generation>1</Generation><Size>5</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents></ListBucketResult>";
    let created = "<InitiateMultipartUploadResult><UploadId>u</UploadId></InitiateMultipartUploadResult>";
    let (storage, server) = serve(vec![response(200, "", listing), response(200, "", created)]);
    assert_eq!(storage.list().unwrap(), [Entry { name: "a".into(), bytes: 5 }]);
    assert_eq!(storage.begin("name", &Capacity::default()).unwrap().id(), "u");
    server.join().unwrap();
}

#[test]
fn an_upload_has_equal_parts_and_signed_checksums_and_notices_a_late_error() {
    let created = document("InitiateMultipartUploadResult", "<UploadId>u</UploadId>");
    let stored = response(200, "etag: \"e\"\r\n", "");
    let (storage, server) =
        serve(vec![created, stored.clone(), stored, rejection(200, "InvalidPart", ""), listing(&[])]);
    let mut upload = storage.begin("name", &Capacity::default()).unwrap();
    upload.write_all(&vec![0; PART_BYTES + 1]).unwrap();
    assert!(upload.finish().unwrap_err().to_string().contains("InvalidPart"));
    let heads = server.join().unwrap();
    assert!(
        heads[1].contains(&format!("content-length: {PART_BYTES}")) && heads[2].contains("partNumber=2"),
        "{heads:?}"
    );
    assert!(
        heads[2].contains("content-md5: k7iFrf4NoInN9jSQT9WfcQ==")
            && heads[2].contains("SignedHeaders=content-md5;"),
        "{heads:?}"
    );
    assert!(
        !heads.iter().any(|head| head.contains("checksum") || head.contains("X-Amz-Signature")),
        "{heads:?}"
    );
}

#[test]
fn a_broken_download_is_not_mistaken_for_a_damaged_backup() {
    let (storage, server) = serve(vec!["HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\nbalsa-bk".to_owned()]);
    let error = storage.open("name").unwrap().read_to_end(&mut Vec::new()).unwrap_err();
    let error = Error::inside(&error).unwrap();
    assert!(error.kind() == ErrorKind::Unreachable && !error.to_string().contains(KEY_ID), "{error:?}");
    server.join().unwrap();
}

#[test]
fn a_broken_download_is_resumed() {
    let broken = "HTTP/1.1 200 OK\r\netag: \"e\"\r\ncontent-length: 6\r\n\r\nabc".to_owned();
    let (storage, _) =
        serve(vec![broken, response(206, "etag: \"e\"\r\ncontent-range: bytes 3-5/6\r\n", "def")]);
    assert_eq!(io::read_to_string(storage.open("name").unwrap()).unwrap(), "abcdef");
}

#[test]
fn a_download_is_resumed_for_as_long_as_it_makes_progress() {
    const TEXT: &str = "abcdefgh";
    for tag in ["etag: \"e\"\r\n", ""] {
        let one_byte = |at: usize| {
            let status =
                if at == 0 { "200 OK".into() } else { format!("206 X\r\ncontent-range: bytes {at}-7/8") };
            format!("HTTP/1.1 {status}\r\n{tag}content-length: {}\r\n\r\n{}", 8 - at, &TEXT[at..=at])
        };
        let (storage, _) = serve((0..8).map(one_byte).collect());
        assert_eq!(io::read_to_string(storage.open("name").unwrap()).unwrap(), TEXT);
    }
}

#[test]
fn an_upload_succeeds_if_only_the_response_to_its_completion_is_lost() {
    let created = document("InitiateMultipartUploadResult", "<UploadId>u</UploadId>");
    let lost = [response(504, "", "Gateway Timeout"), rejection(404, "NoSuchUpload", "")];
    for (contents, is_finished) in [("whole", true), ("other size", false)] {
        let start = [created.clone(), response(200, "etag: e\r\n", "")];
        let (storage, server) = serve([start, lost.clone(), [listing(&[]), listing(&["name"])]].concat());
        let mut upload = storage.begin("name", &Capacity::default()).unwrap();
        upload.write_all(contents.as_bytes()).unwrap();
        assert_eq!(upload.finish().is_ok(), is_finished);
        server.join().unwrap();
    }
}

#[test]
fn an_upload_succeeds_despite_a_truncated_response_and_a_failed_listing() {
    let created = document("InitiateMultipartUploadResult", "<UploadId>u</UploadId>");
    let start = [created, response(200, "etag: e\r\n", ""), response(200, "", "  ")];
    let (storage, server) =
        serve([start, [rejection(403, "Busy", ""), listing(&[]), listing(&["name"])]].concat());
    let mut upload = storage.begin("name", &Capacity::default()).unwrap();
    upload.write_all(b"whole").unwrap();
    upload.finish().unwrap();
    server.join().unwrap();
}

#[test]
fn objects_with_unusable_names_are_skipped() {
    let names =
        ["a", "Icon\r", "Icon&#13;", "Icon&#xD;", "&#x1;b", "tab\tb", "&#127;", ".", "..", "it&#39;s"];
    let (storage, _) = serve(vec![listing(&names)]);
    assert_eq!(storage.list().unwrap(), ["a", "it's"].map(|name| Entry { name: name.into(), bytes: 5 }));
}

#[test]
fn temporary_credentials_are_fetched_once_from_the_configured_source() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "proof\n").unwrap();
    let file = file.path().to_str().unwrap();
    let json = r#"{"AccessKeyId":"temporary","SecretAccessKey":"s","Token":"t","Expiration":"2200-01-01T00:00:00Z"}"#;
    let xml = "<Response><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>temporary</AccessKeyId>\
               <SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken><Expiration>2200-01-01T00:00:00Z</Expiration>\
               </Credentials></AssumeRoleWithWebIdentityResult></Response>";
    let container = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "");
    for (pairs, bodies, expected) in [
        (
            vec![("AWS_WEB_IDENTITY_TOKEN_FILE", file), ("AWS_ROLE_ARN", "role")],
            vec![xml],
            "WebIdentityToken=proof",
        ),
        (
            vec![container, ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", file)],
            vec![json],
            "authorization: proof",
        ),
        (vec![container, ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "proof")], vec![json], "authorization: proof"),
        (vec![container], vec![json], "GET / "),
        (vec![("AWS_EC2_METADATA_DISABLED", "false")], vec!["token", "role", json], "PUT /latest/api/token"),
    ] {
        let (storage, server) = serve_with(
            &pairs,
            bodies.iter().chain(&["", ""]).map(|body| response(200, "etag: e\r\n", body)).collect(),
        );
        storage.put("a", b"").and_then(|()| storage.delete("a")).unwrap();
        let heads = server.join().unwrap();
        assert!(
            heads[0].contains(expected) && heads.last().unwrap().contains("Credential=temporary/"),
            "{heads:?}"
        );

        let error =
            serve_with(&pairs, vec![rejection(400, "InvalidIdentityToken", "proof")]).0.list().unwrap_err();
        assert!(
            error.kind() == ErrorKind::Credentials && error.to_string().ends_with("InvalidIdentityToken"),
            "{error:?}"
        );
    }
}

#[test]
fn a_download_without_a_length_is_compared_with_the_listing() {
    let object = "<Contents><Key>orders/a</Key><Size>5</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>";
    for (body, is_whole) in [("whole", true), ("cut", false)] {
        let (storage, _) =
            serve(vec![format!("HTTP/1.1 200 OK\r\n\r\n{body}"), document("ListBucketResult", object)]);
        assert_eq!(io::read_to_string(storage.open("a").unwrap()).is_ok(), is_whole);
    }
}
