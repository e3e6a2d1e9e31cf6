//! Tests of the guards against files that would delete, replace or reveal keys by mistake.

use super::*;
use crate::args::FileFormat;
use crate::files::value::json_item;
use crate::requests::batch::Change;
use balsa_wire::kv::Item;
use serde_json::value::RawValue;
use std::fs;
use std::os::unix::fs::symlink;
use tempfile::TempDir;

const NO_FLAGS: SourceArgs = SourceArgs { format: None, plain: false, flatten: false, exclude: Vec::new() };
const ONE_KEY: (&str, &str) = ("a.json", r#"{"a":1}"#);

fn directory_with(files: &[(&str, &str)]) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    for (name, text) in files {
        let path = directory.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    directory
}

fn read_paths(paths: &[PathBuf], args: &SourceArgs) -> Result<Source, CliError> {
    read(paths, args, &Exclusions::new("app/", &args.exclude).unwrap())
}

/// Reads the first file, with the others as its overlays.
fn read_files(files: &[(&str, &str)], args: &SourceArgs) -> Result<Source, CliError> {
    let directory = directory_with(files);
    read_paths(&Vec::from_iter(files.iter().map(|(name, _)| directory.path().join(name))), args)
}

fn read_directory(directory: &TempDir, args: &SourceArgs) -> Result<Source, CliError> {
    read_paths(&[directory.path().to_owned()], args)
}

/// Returns the message of an error, or an empty string after a success.
fn error_of(result: Result<Source, CliError>) -> String {
    result.err().map(|error| error.to_string()).unwrap_or_default()
}

fn keys_of(source: &Source) -> Vec<&str> {
    source.parsed.items.iter().map(|item| item.key.as_str()).collect()
}

fn item(key: &str, json: &str) -> Item {
    json_item(key.to_owned(), RawValue::from_string(json.to_owned()).unwrap())
}

#[test]
fn an_empty_first_file_or_an_empty_result_is_a_hazard() {
    let is_hazard = |files: &[(&str, &str)]| {
        let source = read_files(files, &NO_FLAGS).unwrap();
        source.hazards.iter().any(|(hazard, _)| *hazard == Hazard::EmptyFile)
    };
    assert!(!is_hazard(&[ONE_KEY]));
    assert!(is_hazard(&[("empty.json", "{}"), ONE_KEY]));
    assert!(is_hazard(&[ONE_KEY, ("b.json", r#"{"a":null}"#)]));
}

#[test]
fn an_overlay_without_keys_is_skipped_and_is_blank_unless_it_has_content() {
    for (name, text, is_blank) in [
        ("b.conf", " \n", true),
        ("b.yaml", "null\n", true),
        ("b.conf", "# none\n", false),
        ("b.json", "{}", false),
    ] {
        let source = read_files(&[ONE_KEY, (name, text)], &NO_FLAGS).unwrap();
        assert_eq!(keys_of(&source), ["a"]);
        assert_eq!(source.blank_overlays.len(), usize::from(is_blank), "{text:?}");
    }
    assert!(blank::is_blank("---\n...\n"));
}

#[test]
fn a_blank_overlay_may_neither_remove_nor_replace_a_value() {
    let is_hazard = |old: &str, new: &str| {
        let change = Change { key: "a".to_owned(), old: Some(item("a", old)), new: Some(item("a", new)) };
        blank_overlay_hazard(Path::new("secrets.yaml"), &[change]).is_some()
    };
    assert!(is_hazard(r#"{"x":1,"y":1}"#, r#"{"x":1}"#));
    assert!(is_hazard("1", "2"));

    // Neither an empty value nor an unchanged field is a loss.
    assert!(!is_hazard(r#""""#, "2"));
    assert!(!is_hazard(r#"{"x":1}"#, r#"{"x":1,"y":1}"#));
}

#[test]
fn an_error_names_its_cause_and_quotes_no_value() {
    for (name, text, cause) in [
        ("a.json", r#""x4711""#, "expected"),
        ("a.json", "4711", "expected"),
        ("a.json", r#"{"a": x4711}"#, "line 1"),
        ("a.json", r#"["4711"]"#, "not a JSON object"),
        ("a.json", r#"[{"key": "a", "value": 4711}]"#, "not a string"),
        ("a.json", r#"{"header": {"cluster_id": 1}, "kvs": "4711"}"#, "etcdctl"),
        ("a.jsonl", r#"{"key": "a", "revision": 1, "value_base64": 4711}"#, "`value_base64`"),
        ("a.yaml", "a: *x4711", "line 1"),
        ("a.yaml", "a: !x4711", "tag"),
        ("a.yaml", "a: !x4711!y", "line 1"),
        ("a.yaml", "a: !!int x4711", "line 1"),
        ("a.yaml", "a: 4711e999", "finite"),
        ("a.yaml", "a: \"\\q4711\"", "line 1"),
        ("a.yaml", "a: @4711", "line 1"),
        ("a.toml", "a = x4711", "line 1"),
        ("a.toml", "a = 47114711471147114711", "line 1"),
        ("a.env", "A=\"4711", "line 1"),
        ("a.properties", "a=\\u4711\\ux4711", "properties"),
    ] {
        let error = error_of(read_files(&[(name, text)], &NO_FLAGS));
        let message = error.rsplit(name).next().unwrap();
        assert!(message.contains(cause) && !message.contains("4711"), "{text}: {error}");
    }
}

#[test]
fn a_directory_is_neither_converted_nor_merged_with_a_file() {
    let directory = directory_with(&[ONE_KEY]);
    assert!(read_directory(&directory, &NO_FLAGS).is_ok());
    assert!(read_directory(&directory, &SourceArgs { flatten: true, ..NO_FLAGS }).is_err());
    assert!(read_directory(&directory, &SourceArgs { format: Some(FileFormat::Json), ..NO_FLAGS }).is_err());

    let paths = [directory.path().to_owned(), directory.path().join(ONE_KEY.0)];
    assert!(error_of(read_paths(&paths, &NO_FLAGS)).contains("cannot be merged"));
}

#[test]
fn neither_a_directory_nor_a_link_in_it_reveals_private_files() {
    let outside = directory_with(&[("file", "1")]);
    let directory =
        directory_with(&[("public", "1"), ("secret", "1"), (".git/config", "1"), (".balsa/prefix", "1")]);
    let args = SourceArgs { exclude: vec!["secret".to_owned()], ..NO_FLAGS };
    assert_eq!(keys_of(&read_directory(&directory, &args).unwrap()), ["public"]);

    let link = directory.path().join("link");
    for (target, why) in [
        (outside.path().join("file"), "links out of"),
        (directory.path().join(".git/config"), "links out of"),
        (directory.path().join("secret"), "links to an excluded file"),
    ] {
        symlink(&target, &link).unwrap();
        assert!(error_of(read_directory(&directory, &args)).contains(why), "{target:?}");
        fs::remove_file(&link).unwrap();
    }
}

#[test]
fn a_directory_may_reach_the_size_limit_but_not_exceed_it() {
    // The large file is sparse, and is never read: the check after that of the size rejects the link to it.
    let outside = tempfile::NamedTempFile::new().unwrap();
    let directory = directory_with(&[("a", "1")]);
    symlink(outside.path(), directory.path().join("b")).unwrap();

    for (bytes, why) in [((256 << 20) - 1, "links out of"), (256 << 20, "limit of 256 MiB")] {
        outside.as_file().set_len(bytes).unwrap();
        assert!(error_of(read_directory(&directory, &NO_FLAGS)).contains(why), "{bytes}");
    }
}

#[test]
fn a_file_is_unfinished_only_if_it_has_both_signs() {
    for (text, expected) in [
        ("<<<<<<< a\n>>>>>>> b", Some(Hazard::ConflictMarkers)),
        ("<<<<<<< a\n", None),
        (">>>>>>> b\n<<<<<<< a", None),
        ("a: ENC[AES256_GCM,data:x]\nsops: {}", Some(Hazard::Encrypted)),
        ("a: ENC[AES256_GCM,data:x]", None),
        ("sops: {}", None),
    ] {
        assert_eq!(unfinished::find(text).map(|(hazard, _)| hazard), expected, "{text}");
    }
}
