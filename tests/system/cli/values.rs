//! Values across APIs and tools: whichever way a value was written, and whichever tool it passed through, the
//! HTTP API and the etcd API return the same bytes and type.
//!
//! The property test is seeded. Set `PROPTEST_RNG_SEED`, as for all property tests, to try other keys and
//! values.

use super::shell;
use balsa_client::Client;
use balsa_harness::cluster::{Cluster, OWN_ADDRESS, WAIT_TIMEOUT};
use balsa_harness::failure::{Context, Outcome};
use balsa_harness::http::{Request, Response, send};
use balsa_harness::keys::KeyFiles;
use balsa_harness::random::Random;
use balsa_harness::{backup, binary};
use balsa_wire::base64::{decode, encode};
use balsa_wire::kv::Item;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::process::{Output, Stdio};
use tempfile::TempDir;

const PREFIX: &str = "v/";
const KEYS: usize = 42;
/// Fragments that shells, terminals, URLs, JSON or env files treat specially.
const FRAGMENTS: [&str; 26] = [
    "a",
    "1",
    " ",
    "\n",
    "\r\n",
    "\r",
    "\t",
    "\"",
    "'",
    "\\",
    "\\n",
    "$(id)",
    "`id`",
    ";",
    " #",
    "=",
    "/",
    "/../",
    "%2F",
    "?",
    "+",
    "é",
    "😀",
    "\x1b[31m",
    "\u{9b}",
    "// balsa: ",
];
const JSON_SCALARS: [&str; 7] =
    ["null", "250.00", "-0", "1e400", "18446744073709551617", r#""\u0041\/""#, r#""\ud800""#];
const JSON_SPACES: [&str; 6] = ["", "", " ", "\n", "\r\n", "\t"];
/// A fake editor that wraps the file's contents in brackets, which keeps JSON valid.
const EDITOR: &str = r#"f() { { printf '['; cat "$1"; printf ']'; } >"$1.new" && mv "$1.new" "$1"; }; f"#;

#[derive(Clone, PartialEq, Eq, Debug)]
struct Stored {
    bytes: Vec<u8>,
    /// The value's content type, or `None` for JSON.
    content_type: Option<String>,
}

/// The stored values by key, with the test's key prefix removed from the keys.
type State = BTreeMap<String, Stored>;

#[derive(Clone, Copy, Debug)]
enum Way {
    HttpJson,
    HttpRaw,
    Transaction,
    Etcd,
    Cli,
    Import,
    Lock,
}

const WAYS: [Way; 7] =
    [Way::HttpJson, Way::HttpRaw, Way::Transaction, Way::Etcd, Way::Cli, Way::Import, Way::Lock];

fn arbitrary_text(random: &mut Random) -> String {
    (0..random.below(7)).map(|_| *random.pick(&FRAGMENTS)).collect()
}

fn arbitrary_json(random: &mut Random, depth: u64) -> String {
    let space = *random.pick(&JSON_SPACES);
    match random.below(if depth == 0 { 2 } else { 5 }) {
        0 => (*random.pick(&JSON_SCALARS)).to_owned(),
        1 => json!(arbitrary_text(random)).to_string(),
        2 => format!("{{{space}{}:{}}}", json!(arbitrary_text(random)), arbitrary_json(random, depth - 1)),
        _ => format!("[{},{space}{}]", arbitrary_json(random, depth - 1), arbitrary_json(random, depth - 1)),
    }
}

fn arbitrary_value(random: &mut Random, way: Way) -> Stored {
    let content_type = *match way {
        Way::HttpJson | Way::Lock => &None,
        Way::HttpRaw => random.pick(&[Some("text/plain; charset=utf-8"), Some("image/png")]),
        Way::Transaction => {
            random.pick(&[None, Some("multipart/form-data"), Some("application/x-www-form-urlencoded")])
        }
        Way::Etcd => &Some(""),
        Way::Cli | Way::Import => random.pick(&[None, Some("text/plain")]),
    };
    let bytes = match (content_type, random.below(4)) {
        (None, _) | (_, 0) => arbitrary_json(random, 2).into_bytes(),
        (_, 1) => random.draw().to_le_bytes().to_vec(),
        _ => arbitrary_text(random).into_bytes(),
    };
    Stored { bytes, content_type: content_type.map(str::to_owned) }
}

/// One node that serves both APIs, and a directory in which scripts run.
pub(super) struct Store {
    pub(super) cluster: Cluster,
    pub(super) client: Client,
    directory: TempDir,
    /// The token that scripts use, or an empty string.
    token: String,
}

impl Store {
    pub(super) async fn start(settings: &[&str]) -> Outcome<Store> {
        let cluster = Cluster::start(1, &[&["--etcd-listen", OWN_ADDRESS], settings].concat()).await?;
        let client = Client::connect(&format!("http://{}", cluster.address(0))).context("connect")?;
        Ok(Store {
            cluster,
            client,
            token: String::new(),
            directory: tempfile::tempdir().context("create a directory")?,
        })
    }

    /// Starts a node that has a cluster key, and so can have roles and tokens, but lets anybody do
    /// everything else. Scripts run as an administrator.
    pub(super) async fn with_key(keys: &KeyFiles) -> Outcome<Store> {
        let store = Store::start(&["--cluster-key", binary::text(&keys.key())?]).await?;
        let store = Store { token: keys.admin_token()?, ..store };
        store.sh("$balsa role put anonymous --allow =admin", "").await?;
        Ok(store)
    }

    /// Runs a bash script with the CLI in `$balsa`, and `argument` in `$1`.
    pub(super) async fn try_sh(&self, script: &str, argument: &str) -> Outcome<Output> {
        let mut command = shell::bash();
        command.args(["-eo", "pipefail", "-c", script, "bash", argument]).current_dir(self.directory.path());
        command
            .env("balsa", binary::cli()?)
            .env("BALSA_TOKEN", &self.token)
            .env("BALSA_ENDPOINTS", format!("http://{}", self.cluster.address(0)));
        command.env("VISUAL", EDITOR).env("NO_COLOR", "1").stdin(Stdio::null());
        command.output().await.context("run bash")
    }

    /// Runs a script that must succeed, and returns its standard output and standard error.
    pub(super) async fn sh(&self, script: &str, argument: &str) -> Outcome<(String, String)> {
        let output = self.try_sh(script, argument).await?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        assert!(output.status.success(), "{script} with {argument:?}: {}", text(&output.stderr));
        Ok((text(&output.stdout), text(&output.stderr)))
    }

    pub(super) fn address(&self) -> String {
        self.cluster.address(0).to_string()
    }

    pub(super) fn etcd_address(&self) -> Outcome<String> {
        self.cluster.argument(0, "--etcd-listen")
    }

    pub(super) fn log(&mut self) -> String {
        self.cluster.process(0).log()
    }

    pub(super) fn save(&self, bytes: impl AsRef<[u8]>) -> Outcome<()> {
        std::fs::write(self.directory.path().join("file"), bytes).context("write a file")
    }

    async fn http(&self, method: &str, path: &str, body: &str) -> Outcome<Response> {
        let request = Request { method, path, headers: &[("content-type", "application/json")], body };
        self.cluster.request(0, request).await.context(path)
    }

    async fn etcd(&self, call: &str, body: &Value) -> Outcome<Response> {
        let request = Request {
            method: "POST",
            path: &format!("/v3/kv/{call}"),
            headers: &[],
            body: &body.to_string(),
        };
        send(&self.etcd_address()?, request, WAIT_TIMEOUT).await.context(call)
    }

    async fn etcd_put(&self, key: &str, value: &[u8]) -> Outcome<Response> {
        self.etcd("put", &json!({"key": encode(key.as_bytes()), "value": encode(value)})).await
    }

    async fn write(&self, way: Way, key: &str, value: &Stored) -> Outcome<()> {
        let text = String::from_utf8_lossy(&value.bytes);
        let fields = match &value.content_type {
            None => format!(r#""key":{},"value":{text}"#, json!(key)),
            Some(kind) => format!(
                r#""key":{},"value_base64":"{}","content_type":"{kind}""#,
                json!(key),
                encode(&value.bytes)
            ),
        };
        let kind = value.content_type.as_deref().unwrap_or("application/json");
        let response = match way {
            Way::HttpJson => {
                let path = format!("/v1/kv/{}", balsa_wire::percent::encode_segment(key));
                self.http("PUT", &path, &format!(r#"{{"value":{text}}}"#)).await?
            }
            Way::Transaction => {
                self.http("POST", "/v1/txn", &format!(r#"{{"then":[{{"put":{{{fields}}}}}]}}"#)).await?
            }
            Way::Lock => {
                let path = format!("/v1/locks/{}", balsa_wire::percent::encode_segment(key));
                self.http("POST", &path, &format!(r#"{{"ttl":"10m",{fields}}}"#)).await?
            }
            Way::Etcd => self.etcd_put(key, &value.bytes).await?,
            Way::HttpRaw => {
                return self.client.put_raw(key, kind, value.bytes.clone()).await.context("put").map(drop);
            }
            Way::Cli if value.bytes.trim_ascii().is_empty() => {
                let script = format!(r#"$balsa put "$1" '{text}' --content-type {kind}"#);
                return self.sh(&script, key).await.map(drop);
            }
            Way::Cli => {
                self.save(&value.bytes)?;
                return self
                    .sh(&format!(r#"$balsa put "$1" - --content-type {kind} <file"#), key)
                    .await
                    .map(drop);
            }
            Way::Import => {
                let exact = value.content_type.is_none().then(|| format!(r#","value_text":{}"#, json!(text)));
                let fields = fields.replace(['\n', '\r'], " ");
                self.save(format!("{{{fields}{}}}", exact.unwrap_or_default()))?;
                return self
                    .sh("$balsa import '' file --format items --allow empty-prefix", "")
                    .await
                    .map(drop);
            }
        };
        response.ensure_success(&format!("{way:?}")).map(drop)
    }

    /// Reads the keys below a prefix through both the HTTP API and the etcd API, which must agree.
    async fn state(&self, prefix: &str) -> Outcome<State> {
        let items: Vec<Item> = self.client.range().prefix(prefix).await.context("read a range")?;
        let response: Value = self.etcd("range", &etcd_range(prefix)).await?.json()?;
        let kvs = response["kvs"].as_array().cloned().unwrap_or_default();
        assert_eq!(items.len(), kvs.len());
        let mut state = State::new();
        for (item, kv) in items.into_iter().zip(kvs) {
            let bytes = match (&item.value, &item.content_type) {
                (Some(json), None) => json.get().into(),
                (Some(_), Some(_)) => item.json::<String>().context("read text")?.into_bytes(),
                (None, _) => decode(item.value_base64.as_deref().unwrap()).unwrap(),
            };
            let field = |name: &str| decode(kv[name].as_str().unwrap_or_default()).unwrap();
            assert_eq!((field("key"), field("value")), (item.key.clone().into_bytes(), bytes.clone()));
            state.insert(
                item.key[prefix.len()..].to_owned(),
                Stored { bytes, content_type: item.content_type },
            );
        }
        Ok(state)
    }

    async fn assert_state(&self, prefix: &str, expected: &State, after: &str) -> Outcome<()> {
        let found = self.state(prefix).await?;
        for key in expected.keys().chain(found.keys()) {
            assert_eq!(found.get(key), expected.get(key), "the key {key:?} after {after}");
        }
        Ok(())
    }

    pub(super) async fn revision(&self) -> Outcome<u64> {
        Ok(self.client.range().keys_only().limit(1).page().await.context("read a page")?.unwrap().revision)
    }
}

/// Returns the etcd range of a prefix that ends with a slash.
fn etcd_range(prefix: &str) -> Value {
    let end = format!("{}0", prefix.trim_end_matches('/'));
    json!({"key": encode(prefix.as_bytes()), "range_end": encode(end.as_bytes())})
}

#[tokio::test]
async fn every_tool_preserves_every_value() -> Outcome<()> {
    let seed = std::env::var("PROPTEST_RNG_SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut random = Random::new(seed);
    let mut store = Store::start(&[]).await?;
    let mut expected = State::new();
    for (number, way) in WAYS.into_iter().cycle().take(KEYS).enumerate() {
        let key = format!("{}{number}", arbitrary_text(&mut random));
        let value = arbitrary_value(&mut random, way);
        store.write(way, &format!("{PREFIX}{key}"), &value).await?;
        expected.insert(key, value);
    }
    store.assert_state(PREFIX, &expected, "writing").await?;

    check_export_and_import(&store, &expected).await?;
    check_edit_and_undo(&store, &expected).await?;
    check_undo_of_a_deleted_tree(&store, &expected).await?;

    let file = store.directory.path().join("backup");
    backup::take(store.cluster.address(0), &file).await?;
    store.cluster.kill(0)?;
    store.cluster.wipe(0)?;
    backup::restore(&mut store.cluster, 0, &file, true).await?;
    store.cluster.restart(0)?;
    store.cluster.wait_until_ready(0).await?;
    store.client = Client::connect(&format!("http://{}", store.cluster.address(0))).context("connect")?;
    store.assert_state(PREFIX, &expected, "backup and restore").await
}

async fn check_export_and_import(store: &Store, expected: &State) -> Outcome<()> {
    // Lock values are leased, and some of the random names start with a slash.
    let copy = "$balsa export v/ --format items >export; $balsa import copy/ export --include-leased --allow empty-prefix";
    store.sh(copy, "").await?;
    store.assert_state("copy/", expected, "export and import").await?;
    store.sh("! $balsa export v/ --format json", "").await?;

    let revision = store.revision().await?;
    store.sh("$balsa import v/ export --prune", "").await?;
    assert_eq!(store.revision().await?, revision, "importing an unchanged export wrote something");
    Ok(())
}

async fn check_edit_and_undo(store: &Store, expected: &State) -> Outcome<()> {
    let texts =
        || expected.iter().filter_map(|(key, old)| Some((key, old, std::str::from_utf8(&old.bytes).ok()?)));
    for (key, ..) in texts() {
        store.sh(r#"$balsa edit "v/$1""#, key).await?;
    }
    let edited = store.state(PREFIX).await?;
    for (key, old, text) in texts() {
        let new = String::from_utf8_lossy(&edited[key].bytes);
        assert_eq!(edited[key].content_type, old.content_type, "{key:?}");
        let squeezed = |json: &str| json.replace([' ', '\t', '\r', '\n'], "");
        match serde_json::from_str::<String>(text) {
            _ if old.content_type.is_some() => assert_eq!(new, format!("[{text}]")),
            Ok(string) => assert_eq!(new, json!(format!("[{string}]")).to_string()),
            Err(_) => assert_eq!(squeezed(&new), squeezed(&format!("[{text}]"))),
        }
        store.sh(r#"$balsa undo "v/$1""#, key).await?;
    }
    store.assert_state(PREFIX, expected, "edit and undo").await
}

async fn check_undo_of_a_deleted_tree(store: &Store, expected: &State) -> Outcome<()> {
    let revision = store.revision().await?;
    let items: Vec<Item> = store.client.range().prefix(PREFIX).await.context("read a range")?;
    store.etcd("deleterange", &etcd_range(PREFIX)).await?.ensure_success("a deletion")?;
    store.sh("$balsa undo --prefix v/ --to $1", &revision.to_string()).await?;
    // `undo` restores a key that had a lease only if the key is named explicitly.
    for item in items.iter().filter(|item| item.lease.is_some()) {
        store.sh(r#"$balsa undo "$1""#, &item.key).await?;
    }
    store.assert_state(PREFIX, expected, "deleting and undo").await
}

#[tokio::test]
async fn undo_removes_a_mistaken_lease_and_keeps_one_that_the_key_had() -> Outcome<()> {
    let store = Store::start(&[]).await?;
    store.etcd_put("k", b"a").await?.ensure_success("a put")?;
    let script = "lease=$($balsa lease grant 10m | cut -f1); $balsa put k 1 --json --lease $lease >&2
        $balsa undo k >&2; $balsa -o json get k";
    let item: Item = serde_json::from_str(&store.sh(script, "").await?.0).context("parse an item")?;
    assert_eq!(
        (item.json::<String>().unwrap().as_str(), item.content_type.as_deref(), item.lease),
        ("a", Some(""), None)
    );

    let grant = Request { method: "POST", path: "/v3/lease/grant", headers: &[], body: r#"{"TTL": 600}"# };
    let lease = send(&store.cluster.argument(0, "--etcd-listen")?, grant, WAIT_TIMEOUT)
        .await
        .context("grant a lease")?;
    let put = json!({"key": encode(b"k"), "value": encode(b"a"), "lease": lease.json::<Value>()?["ID"]});
    store.etcd("put", &put).await?.ensure_success("a put")?;
    let script = "$balsa edit k >&2; $balsa put k 2 --ttl 10m >&2; $balsa undo k >&2; $balsa -o json get k";
    let (item, _) = store.sh(script, "").await?;
    assert!(
        item.contains("[a]") && item.contains("ttl_ms") && item.contains(r#""content_type":"""#),
        "{item}"
    );
    Ok(())
}

#[tokio::test]
async fn a_shell_reads_an_env_export_as_it_was_stored() -> Outcome<()> {
    let store = Store::start(&[]).await?;
    let text = FRAGMENTS.concat() + "\n";
    store.client.put("v/TEXT", &text).await.context("put")?;
    let script =
        r#"$balsa export v/ --format env >env; . ./env; printf %s "$TEXT"; $balsa import copy/ env >&2"#;
    assert_eq!(store.sh(script, "").await?.0, text);
    store.assert_state("copy/", &store.state(PREFIX).await?, "export and import").await?;
    assert_eq!(store.sh("$balsa get v/TEXT --exact", "").await?.0, text);

    store.sh("$balsa import copy/ env --plain", "").await?;
    assert_eq!(store.state("copy/").await?["TEXT"].bytes, text.as_bytes());

    let script =
        "$balsa put v/NUMBER 1 >&2; $balsa export v/ --format env >env; $balsa import v/ env --prune";
    assert!(store.sh(script, "").await?.0.contains("nothing"));

    for (number, name) in ["$(id)", "a;b", "a/b", "a.b", "1a", "é"].into_iter().enumerate() {
        store.client.put(format!("{number}/{name}"), &1).await.context("put")?;
        let output = store.try_sh("$balsa export $1/ --format env", &number.to_string()).await?;
        assert_eq!((output.status.code(), output.stdout.len()), (Some(1), 0), "{name}");
    }
    Ok(())
}

#[tokio::test]
async fn a_fenced_write_needs_the_lock() -> Outcome<()> {
    let store = Store::start(&[]).await?;
    let script = r#"$balsa lock job -- sh -c '$balsa put a 1 --fence job --if-absent; $balsa put b x --plain --fence job --prev
            $balsa put a 2 --fence job --if-absent; $balsa delete b --fence job --prev; echo $BALSA_LOCK_TOKEN >token'
        export BALSA_LOCK_TOKEN=$(cat token); ! $balsa put a 3 --fence job --if-exists; ! $balsa delete a --fence job; $balsa get a"#;
    let (printed, said) = store.sh(script, "").await?;
    assert_eq!(printed, "revision 1\nrevision 2\ndeleted, revision 3\n\"x\"\n1\n");
    assert_eq!(
        (said.matches("(precondition_failed)").count(), said.matches("(lock_lost)").count()),
        (1, 2),
        "{said}"
    );
    Ok(())
}

#[tokio::test]
async fn the_value_limit_applies_to_every_way_in_and_ignores_escapes() -> Outcome<()> {
    let store = Store::start(&["--value-bytes-max", "1000"]).await?;
    for (letters, fits) in [(499, true), (500, false)] {
        let json = format!("\"{}\"", "\\u0436".repeat(letters));
        let responses = [
            store.http("PUT", "/v1/kv/v/put", &format!(r#"{{"value":{json}}}"#)).await?,
            store
                .http(
                    "POST",
                    "/v1/txn",
                    &format!(r#"{{"then":[{{"put":{{"key":"v/txn","value":{json}}}}}]}}"#),
                )
                .await?,
            store
                .http("POST", &format!("/v1/locks/{letters}"), &format!(r#"{{"key":"lock","value":{json}}}"#))
                .await?,
            store.etcd_put("v/etcd", &vec![0xff; 2 * letters + 2]).await?,
        ];
        assert_eq!(responses.map(|response| response.is_success()), [fits; 4], "{letters} letters");
    }
    check_undo_of_a_deleted_tree(&store, &store.state(PREFIX).await?).await
}

#[tokio::test]
async fn undo_restores_the_largest_values_that_the_defaults_allow() -> Outcome<()> {
    // A debug build on a busy machine takes seconds to decode megabytes of JSON.
    let store = Store::start(&["--request-timeout-ms", "20000"]).await?;
    store.etcd_put("v/etcd", &vec![0xff; (1536 << 10) - 100]).await?.ensure_success("a put")?;
    let body = format!(r#"{{"value":"{}"}}"#, "\\u0436".repeat((1 << 19) - 1));
    store.http("PUT", "/v1/kv/v/escaped", &body).await?.ensure_success("a put")?;
    let before = store.state(PREFIX).await?;
    store
        .sh(
            "$balsa delete-prefix v/; $balsa --timeout 30s undo --prefix v/ --to $1",
            &store.revision().await?.to_string(),
        )
        .await?;
    assert!(store.state(PREFIX).await? == before, "the values differ");
    Ok(())
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs `ulimit -d` to limit mapped memory")]
async fn exporting_a_mebibyte_of_any_depth_needs_less_than_100_mb() -> Outcome<()> {
    let store = Store::start(&[]).await?;
    for depth in [7, 15, 1_000, (1 << 19) - 1] {
        let elements = vec!["1"; (1 << 19) - depth].join(",");
        let body = format!(r#"{{"value":{}{elements}{}}}"#, "[".repeat(depth), "]".repeat(depth));
        store.http("PUT", "/v1/kv/v/deep", &body).await?.ensure_success("a put")?;
        // The memory limit of `ulimit -d` is in KiB, and includes thread stacks.
        store
            .sh(
                "ulimit -d 97000; TOKIO_WORKER_THREADS=2 $balsa export v/ >/dev/null",
                &format!("depth {depth}"),
            )
            .await?;
    }
    Ok(())
}

#[tokio::test]
async fn a_terminal_gets_text_and_no_escape_sequences() -> Outcome<()> {
    let store = Store::start(&[]).await?;
    let key = "k\x1b[31m\u{9b}";
    store.etcd_put(key, "one\n\x1b]0;title\x07".as_bytes()).await?.ensure_success("a put")?;
    store.save(
        json!({"then": [{"range": {"prefix": "k"}}, {"put": {"key": format!("{key}2"), "value": 1}}]})
            .to_string(),
    )?;
    let script = r#"export key=$1 lease=$($balsa lease grant 10m | cut -f1)
        $balsa put "leased$key" '"\u009b"' --lease $lease; $balsa put text $'a: 1\nb: 2\n'; $balsa put text $'a: 1\nb: 3\n'
        on-terminal '$balsa get "$key" "leased$key"; $balsa get "$key" --text; $balsa get "$key" -r; $balsa wait "$key"
            $balsa lease get $lease; $balsa txn file; $balsa -o json range k; $balsa export k --allow open-prefix; $balsa get "absent$key"
            $balsa delete "$key" --prev; $balsa get text; $balsa history text --diff'"#;
    let (shown, _) = store.sh(script, key).await?;
    assert!(!shown.contains(['\x1b', '\x07', '\u{9b}']), "{shown:?}");
    for text in
        ["one\r\n\\u001b]0;title", "leasedk\\u001b", "put k\\u001b", "\na: 1\r\nb: 3\r\n", "- b: 2\r\n+ b: 3"]
    {
        assert!(shown.contains(text), "no {text:?} in {shown:?}");
    }
    Ok(())
}
