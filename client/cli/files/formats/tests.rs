//! Tests of the file formats, with files as people write and save them.

use super::*;
use crate::files::value::json_item;
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use serde_json::Value;
use std::collections::BTreeMap;

/// Decodes, parses and finishes a single file.
fn read(source: impl Read, name: &Path, given: Option<FileFormat>, flatten: bool) -> anyhow::Result<Parsed> {
    parse(&decode(source, name, given)?, name, given)?.finish(flatten)
}

fn values(name: &str, text: &str) -> anyhow::Result<String> {
    let all = read(text.as_bytes(), Path::new(name), None, false)?.items;
    let line = |item: &Item| format!("{}={}", item.key, value_json(item));
    Ok(all.iter().map(line).collect::<Vec<_>>().join(" "))
}

#[test]
fn files_are_read_as_people_save_them() {
    for (text, expected) in [
        (
            "# settings\nexport PORT=80\r\nNAME=\"a \\\"b\\\"\\nc\"   # more\n\nEMPTY=\nLONG='x\n# y'\nLAST='a#b' # c",
            r#"PORT="80" NAME="a \"b\"\nc" EMPTY="" LONG="x\n# y" LAST="a#b""#,
        ),
        ("# settings\rA=1\t# one\rdb.dir=C:\\users\\me", r#"A="1" db.dir="C:\\users\\me""#),
        ("{\"a\": 1.0,\n \"b/c\": {\n \"d\": 1\n}, \"e\": [1, 2]}", r#"a=1.0 b/c={"d":1} e=[1, 2]"#),
        ("{\"key\":\"a\",\"value\":1}\n{\"key\":\"b\",\"value\":2}\n", "a=1 b=2"),
        (
            r#"[{"key":"db/host","flags":0,"value":"ZGI="},{"key":"db/","flags":0,"value":""}]"#,
            r#"db/host="db" db/="""#,
        ),
        (r#"[{"key":"a","value":"YWJj\nZA=="},{"key":"db/"}]"#, r#"a="abcd" db/="""#),
        (r#"[{"Key":"a","Flags":0,"Value":null,"LockIndex":0}]"#, r#"a="""#),
        (
            r#"{"header":{"cluster_id":1,"revision":2},"kvs":[{"key":"YQ==","value":"/w=="}],"count":1}"#,
            r#"a="/w==""#,
        ),
    ] {
        assert_eq!(values("-", text).unwrap(), expected, "{text}");
    }
}

#[test]
fn a_file_that_would_be_misread_is_rejected_with_the_reason() {
    for (name, text, why) in [
        (".env", "a\nb", "line 1 is not"),
        (".env", "a=1\r\nb='x\ny", "line 2 begins a quote"),
        (".env", "a='it'\\''s'", "text after the closing quote"),
        ("-", "url:http://db?a=b", "--format"),
        ("-", "port = 80", "--format"),
        ("a.conf", "port = 80", "--format"),
        ("-", "error: refused", "--format"),
        (".env", "A=1\nA=2", "more than once"),
        ("a.properties", "a=1\n#---\nb=2", "line 2 starts a second document"),
        ("a.properties", r#"{"a": 1}"#, "--format json"),
        ("-", "url=jdbc\\:db", "Java properties"),
        ("-", "list=a,\\\nb=c", "continues"),
        ("app.properties", "a=\\u12", "Java properties"),
        ("app.toml", "a = 1\nb = c", "line 2"),
        ("app.toml", "a = nan", "nan"),
        ("-", "[server]\nhost=db", "--format"),
        ("a.yaml", "a: 1\n---\na: 2", "document"),
        ("a.yaml", "a: 1\na: 2", "duplicate"),
        ("a.yaml", "a: !secret b", "tag"),
        ("a.yaml", "- a", "mapping"),
        ("a.json", "error: refused", "not a JSON object"),
        ("a.json", "[1]", "not a JSON object"),
        ("a.yaml", "[1]", "mapping"),
        ("a.yml", "a: 1\n---\na: 2", "line 2 starts a second YAML document"),
        ("a.yaml", "apiVersion: v1\nkind: ConfigMap\nmetadata: {}", "--format yaml"),
        ("-", "<a b=\"c\"/>", "--format"),
        ("-", "{\"a\":", "not a JSON object"),
        ("-", r#"{"key":"a","value":1}"#, "--format items"),
        ("-", r#"{"key":"a","revision":1,"create_revision":1,"version":1}"#, "no value"),
        ("-", r#"{"key":"a","value":1,"content_type":"a/b","revision":1}"#, "must be a string"),
        ("-", r#"{"key":"a","key_base64":"/w==","value":1,"revision":1}"#, "key_base64"),
        ("a.json", r#"[{"key":"a","value":"true"}]"#, "from_entries"),
        ("a.json", r#"[{"key":"a","value":"a b"}]"#, "from_entries"),
        ("a.json", r#"[{"key":"a","flags":0,"value":80}]"#, "from_entries"),
        ("a.json", r#"[{"key":"a","label":"YQ=="}]"#, "no field `value`"),
        ("a.json", r#"[{"key":"a","flags":0,"value":"YQ=="},]"#, "trailing comma"),
        ("-", r#"[{"key":"a","flags":0,"value":"?"}]"#, "base64"),
        (
            "-",
            r#"{"header":{"cluster_id":1},"kvs":[{"key":"YQ==","value":"YQ=="}],"more":true}"#,
            "incomplete",
        ),
        ("-", r#"{"header":{"cluster_id":1},"kvs":[{"key":"YQ=="}]}"#, "--keys-only"),
        ("-", r#"{"header":{"cluster_id":1}}"#, "no values"),
        ("-", r#"{"action":"get","node":{}}"#, "etcd v2"),
        ("-", r#"{"request_id":"","lease_duration":0,"data":{}}"#, "Vault"),
        ("-", r#"{"apiVersion":"v1","kind":"ConfigMap","metadata":{}}"#, "Kubernetes"),
        ("-", r#"{"Parameters":[{"Name":"a","Value":"b"}]}"#, "AWS"),
        ("-", r#"{"items":[{"key":"a","value":1}],"more":false,"revision":1}"#, "list of items"),
    ] {
        let result = values(name, text);
        assert!(result.as_ref().is_err_and(|error| format!("{error:#}").contains(why)), "{text}: {result:?}");
    }
}

#[test]
fn an_edited_item_wins_over_its_exact_text() {
    let line = |value| format!(r#"{{"key":"a","value":{value},"revision":1,"value_text":"[\n1]"}}"#);
    assert_eq!(values("-", &line("[ 1]")).unwrap(), "a=[\n1]");
    assert_eq!(values("-", &line("[ 2]")).unwrap(), "a=[ 2]");
}

#[test]
fn documents_keep_their_meaning() {
    for (name, text, expected) in [
        (
            "a.yaml",
            "v: 1.10\nt: 12:30\nday: 2026-01-02\nport: 80 #web",
            r#"v=1.10 t="12:30" day="2026-01-02" port=80"#,
        ),
        ("a.yaml", "host: ${DB_HOST:localhost}", r#"host="${DB_HOST:localhost}""#),
        ("a.json", "// note\n{\"a\": \"//\", /* b */ \"c\": 1,}", r#"a="//" c=1"#),
        (".env", "A=x\nA=x\nB=\"${A} $A\"\nC=${B:-y}/$1\nD='${A}'", r#"A="x" B="x x" C="x x/$1" D="${A}""#),
        ("a.properties", "#---\na=1\n#---", r#"a="1""#),
        (
            "a.yaml",
            "id: 123456789012345678901234567890\n404: ~\non: true",
            "id=123456789012345678901234567890 404=null on=true",
        ),
        (
            "a.yaml",
            "a: 0x1234567890abcdef1234\nc: +123456789012345678901",
            r#"a="0x1234567890abcdef1234" c=123456789012345678901"#,
        ),
        ("a.yml", "a: &a {x: 1, y: 1}\nb:\n  <<: *a\n  y: 2", r#"a={"x":1,"y":1} b={"y":2,"x":1}"#),
        ("a.yaml", "---\na: |\n  x\n  y\nb: !!str 1\nd: !!int 2", r#"a="x\ny\n" b="1" d=2"#),
        ("a.yaml", "a: 1\n---\n", "a=1"),
        ("a.yaml", "# nothing\n", ""),
        ("a.toml", r#"["tool"]"#, "tool={}"),
        ("a.toml", "ports = [1, 2]\nday = 2026-01-02", r#"ports=[1,2] day="2026-01-02""#),
        ("a.toml", "[server]\nport=80", r#"server={"port":80}"#),
        ("-", "PORT=80\nLIST=[1]", r#"PORT="80" LIST="[1]""#),
        ("a.conf", "db.v=1.10", r#"db.v="1.10""#),
        (".env.local", "port = 80", r#"port="80""#),
        (
            "a.properties",
            "# C:\\users\n! x\na\\ b : \"q\" # r\nc d,\\\n  e\nf\ng=h\\",
            r#"a b="\"q\" # r" c="d,e" f="" g="h""#,
        ),
        ("a.properties", r"a=\u00e9é\uD83D\uDE00\\uD83D", r#"a="éé😀\\uD83D""#),
    ] {
        assert_eq!(
            values(name, text).map_err(|error| format!("{error:#}")).as_deref(),
            Ok(expected),
            "{text}"
        );
    }
    let latin1 = read(&b"a=caf\xe9"[..], Path::new("a.properties"), None, false);
    assert!(latin1.is_err_and(|error| error.to_string().contains("UTF-8")));
}

/// Returns the error or the hazards of a file, or an empty string.
fn problems(name: &str, text: &str) -> String {
    match read(text.as_bytes(), Path::new(name), None, false) {
        Ok(parsed) => parsed.hazards.into_iter().map(|(_, why)| why).collect(),
        Err(error) => error.to_string(),
    }
}

#[test]
fn an_error_names_each_ambiguous_entry() {
    for (name, text, expected) in [
        ("a.yaml", "a: {ip: 10.0.0.1, mode: 0440, none: 0, port: 80, tag: '0440', v: 1.10}", "`a/mode`: "),
        ("a.yaml", "a: [no, x, off, {b: [x, Yes]}, on]", "`a[0]`, `a[2]`, `a[3]/b[1]`, `a[4]`: "),
        ("a.yaml", "on: push\nx: &x No\ny: *x\nz: !!str yes\nw: \"on\"", "`x`: "),
        ("a.yaml", "a: 0X1F\nb: 1_0e3\nc: 0x1F\nd: 1.2.3\ne: .git\nf: +18446744073709551616", "`a`, `b`: "),
        (".env", "A=${B}\nB=1\nC=${A}\nD=$(id)\nE=${F:-1}", "`A`, `D`, `E`: "),
        ("a.json", r#"{"a": {"b": 1, "b": 2, "c": 1, "c": 1}}"#, "`a/b`: "),
    ] {
        assert!(problems(name, text).starts_with(expected), "{text}: {}", problems(name, text));
    }
}

#[test]
fn following_an_error_about_an_env_file_gives_the_intended_value() {
    for (written, advice, corrected, intended) in [
        ("p@ss #1", "whole value in quotes", "'p@ss #1'", "p@ss #1"),
        ("a#b #", "whole value in quotes", "'a#b #'", "a#b #"),
        (" #fff", "whole value in quotes", "'#fff'", "#fff"),
        ("80 #web", "space after the #", "80 # web", "80"),
        ("80 ##web", "space after the #", "80 ## web", "80"),
        ("it's#1", "double quotes if it has an apostrophe", "\"it's#1\"", "it's#1"),
        ("`a b`", "replace them with single quotes", "'a b'", "a b"),
        ("`it's`", "double quotes if it has an apostrophe", "\"it's\"", "it's"),
        (r#""a\tb""#, "the character itself", "\"a\tb\"", "a\tb"),
        (r#""C:\run""#, "single quotes to keep the backslash", r"'C:\run'", r"C:\run"),
        ("\"${NAME}\"", "write the value itself", "\"Shop\"", "Shop"),
        ("pa$word", "single quotes if the $ is literal", "'pa$word'", "pa$word"),
    ] {
        assert!(problems(".env", &format!("A={written}\nB=1")).contains(advice), "{written}");

        let text = format!("A={corrected}");
        assert_eq!(problems(".env", &text), "", "{corrected}");
        assert_eq!(values(".env", &text).unwrap(), format!("A={}", json(&intended)));
    }
}

#[test]
fn the_mistakes_in_a_handwritten_consul_export_are_named() {
    for (entries, expected) in [
        (r#"{"key":"a","flags":0,"value":"true"}"#, "not text"),
        (r#"{"key":"a","flags":0,"value":"WARN"}"#, "not text"),
        (r#"{"key":"a","flags":0,"vaule":"YQ=="}"#, "no field `value`"),
        (r#"{"key":"a","flags":1,"value":"YQ=="}"#, "flags"),
        (r#"{"key":"a","value":"YQ=="},{"key":"a","value":"Yg=="}"#, DUPLICATE),
    ] {
        assert!(problems("a.json", &format!("[{entries}]")).contains(expected), "{entries}");
    }

    let clean = r#"[{"key":"a/"},{"key":"b","flags":0,"value":null},{"key":"c","value":"YQpiCg=="}]"#;
    assert_eq!(problems("a.json", clean), "");
}

#[test]
fn a_consul_export_with_encoded_values_gets_no_advice_to_convert_it() {
    for entry in [r#"{"key":"a","flags":"0","value":"YQ=="}"#, r#"{"key":"a"},{"value":"YQ=="}"#] {
        let error = parse(&format!("[{entry}]"), Path::new("a.json"), None).err().unwrap();
        assert!(!error.to_string().contains("from_entries"), "{error}");
    }
}

#[test]
fn formats_without_types_omit_null_and_java_gets_no_json() {
    let items = object::read(r#"{"list":[1,{"a":2}],"none":null,"text":"[1]"}"#).unwrap();
    assert_eq!(write(&items, FileFormat::Env, false).unwrap(), "list='[1,{\"a\":2}]'\ntext=[1]\n");
    assert_eq!(write(&items, FileFormat::Properties, true).unwrap(), "list[0]=1\nlist[1].a=2\ntext=[1]\n");
    assert!(write(&items, FileFormat::Properties, false).is_err());
}

#[test]
fn flattened_keys_become_variables() {
    let items = |text: &str| read(text.as_bytes(), Path::new("a.yaml"), None, true).unwrap().items;
    let text = write(&items("db: {hash: $2b, key: a==, pool-size: 5}"), FileFormat::Env, true).unwrap();
    assert_eq!(text, "DB_HASH='$2b'\nDB_KEY=a==\nDB_POOL_SIZE=5\n");
    assert!(write(&items("a: {b: 1}\na_b: 2"), FileFormat::Env, true).is_err());
}

#[test]
fn size_depth_and_expansion_are_limited() {
    let doubling: String = (1..40).map(|n| format!("a{n}: &a{n} [*a{0}, *a{0}]\n", n - 1)).collect();
    let deep = "[".repeat(10_000) + &"]".repeat(10_000);
    for (name, text) in [
        ("a.yaml", format!("a0: &a0 x\n{doubling}")),
        ("a.yaml", format!("a: &a {}\nb: [{}]", "x".repeat(100_000), "*a,".repeat(1_000))),
        ("a.yaml", format!("a: {deep}")),
        (".env", format!("A=x\n{}", "A=${A}${A}\n".repeat(40))),
        ("a.toml", format!("a = {deep}")),
        ("a.toml", format!("{}a = 1", "a.".repeat(10_000))),
    ] {
        let error = format!("{:#}", values(name, &text).map(drop).unwrap_err());
        assert!(["limit", "Limit", "too large", "depth"].iter().any(|word| error.contains(word)), "{error}");
    }
    let endless = read(std::io::repeat(b'#'), Path::new("a.toml"), None, false);
    assert!(endless.is_err_and(|error| error.to_string().contains("16 MiB")));
}

#[test]
fn numbers_keep_their_digits_and_edits_are_noticed() {
    let items = |text: &str| read(text.as_bytes(), Path::new("a.yaml"), None, false).unwrap().items;
    let text = "a:\n  - 3.10\n  - 123456789012345678901234567890\n";
    assert_eq!(write(&items(text), FileFormat::Yaml, false).unwrap(), text);
    assert_eq!(write(&items("a: 1e-7"), FileFormat::Yaml, false).unwrap(), "a: 1.0e-7\n");
    assert!(write(&items(text), FileFormat::Toml, false).is_err());
    assert!(!is_export_of(&items(&text.replace("3.10", "3.1"))[0], &items(text)[0], FileFormat::Yaml));
    assert_eq!(
        write(&items("a: 0.9318983002724989"), FileFormat::Toml, false).unwrap(),
        "a = 0.9318983002724989\n"
    );
}

fn any_text() -> impl Strategy<Value = String> {
    prop_oneof![
        "(?s).{0,8}",
        r#"[ \n\r\t#:=!$'"\\a0./-]{0,6}"#,
        "no|~|null|true|1e3|0x1F|010|1_0|<<|---|(word ){30}"
    ]
}

fn any_value() -> impl Strategy<Value = Value> {
    let scalar = prop_oneof![
        any_text().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        any::<bool>().prop_map(Value::from),
        any::<i16>().prop_map(|n| Value::from(f64::from(n) / 8.0))
    ];
    scalar.prop_recursive(3, 12, 3, |inner| {
        prop_oneof![
            vec(inner.clone(), 0..3).prop_map(Value::from),
            btree_map(any_text(), inner, 0..3).prop_map(Value::from_iter)
        ]
    })
}

/// Writes a file, saves it in several ways, and checks that each reads back as `fields`.
fn round_trip<V: serde::Serialize>(fields: &BTreeMap<String, V>, format: FileFormat, nested: bool) {
    let item =
        |(key, value): (&String, &V)| json_item(key.clone(), serde_json::value::to_raw_value(value).unwrap());
    let text = write(&fields.iter().map(item).collect::<Vec<_>>(), format, nested).unwrap();
    let windows = format!("\u{FEFF}{}", text.replace('\n', "\r\n"));
    let [little, big] = [u16::to_le_bytes, u16::to_be_bytes]
        .map(|bytes| windows.encode_utf16().flat_map(bytes).collect::<Vec<u8>>());
    for saved in [text.as_bytes(), windows.as_bytes(), &little, &big] {
        let found = read(saved, Path::new("-"), Some(format), nested)
            .unwrap_or_else(|error| panic!("{text:?}: {error:#}"));
        let found: Value =
            found.items.iter().map(|item| (item.key.clone(), item.json::<Value>().unwrap())).collect();
        assert_eq!(found, serde_json::json!(fields), "{format:?}: {text:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn typed_formats_round_trip(fields in btree_map(any_text(), any_value(), 0..5)) {
        for format in [FileFormat::Json, FileFormat::Items, FileFormat::Yaml, FileFormat::Toml] {
            round_trip(&fields, format, false);
        }
    }

    #[test]
    fn properties_round_trip(fields in btree_map(any_text(), any_text(), 0..5)) {
        round_trip(&fields, FileFormat::Properties, false);
    }

    #[test]
    fn env_round_trips(fields in btree_map("[A-Z_][a-z0-9]{0,4}", any_text(), 0..5)) {
        round_trip(&fields, FileFormat::Env, false);
    }

    #[test]
    fn flattening_undoes_nesting(fields in btree_map("([ab]?/){0,3}[xy]", any_text(), 0..8)) {
        for format in [FileFormat::Json, FileFormat::Yaml, FileFormat::Toml, FileFormat::Properties] {
            round_trip(&fields, format, true);
        }
    }
}

#[test]
fn many_mistakes_below_a_long_name_do_not_repeat_it() {
    let name = "é".repeat(10_000);
    for (file, text) in [
        ("a.yaml", format!("? {name}\n: [{}]", "no, ".repeat(100))),
        ("a.json", format!(r#"{{"{name}": {{{} "a": 1}}}}"#, r#""a": 1, "a": 2, "#.repeat(50))),
    ] {
        let error = problems(file, &text);
        assert!(error.matches("`, `").count() == 99 && error.len() < 200 * PATH_BYTES_MAX, "{file}");
    }
}
