//! The conversion of keys to environment variables.
//!
//! A command gets all of its settings, or does not start.

use super::layers::{self, Setting, Settings};
use crate::args::prefix::DELIMITER;
use crate::args::{ANY_PREFIX, ExecArgs};
use crate::error::CliError;
use crate::files::formats::{is_null, is_shell_variable, scalars, variable_name};
use crate::files::mistakes::Mistakes;
use crate::requests::keys;
use anyhow::ensure;
use balsa_wire::kv::Item;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::process::Command;

/// The variables with which a writer of keys could run code, or redirect the command's connections. A final
/// `*` stands for any text.
const PROTECTED: [&str; 9] = [
    "PATH HOME SHELL TMPDIR XDG_* EDITOR VISUAL PAGER BROWSER BALSA_*",
    "LD_* DYLD_* GCONV_PATH GLIBC_TUNABLES LOCPATH NLSPATH HOSTALIASES OPENSSL_*",
    "IFS CDPATH BASH_* BASHOPTS SHELLOPTS PS4 PROMPT_COMMAND ZDOTDIR GIT_CONFIG* GIT_SSH* GIT_EXEC_PATH",
    "PYTHONPATH PYTHONHOME PYTHONSTARTUP PYTHONUSERBASE PYTHONWARNINGS NODE_OPTIONS NODE_PATH NPM_CONFIG_*",
    "PERL5* PERLLIB RUBYOPT RUBYLIB GEM_HOME GEM_PATH LUA_* PHPRC PHP_INI_SCAN_DIR",
    "CLASSPATH JAVA_HOME JAVA_OPTS JAVA_TOOL_OPTIONS JDK_JAVA_OPTIONS _JAVA_OPTIONS DOTNET_STARTUP_HOOKS CORECLR_*",
    "HTTP_PROXY HTTPS_PROXY ALL_PROXY SSL_CERT_FILE SSL_CERT_DIR NODE_EXTRA_CA_CERTS",
    "CURL_CA_BUNDLE CURL_HOME REQUESTS_CA_BUNDLE SSLKEYLOGFILE GIT_ASKPASS SSH_ASKPASS KUBECONFIG",
    "GUNICORN_CMD_ARGS CATALINA_OPTS ERL_FLAGS ERL_AFLAGS ERL_ZFLAGS BUNDLE_GEMFILE",
];

/// Linux's limit on one variable, with its name, `=` and final NUL.
const VARIABLE_BYTES_MAX: usize = 128 << 10;
/// The limit on all variables. It is below the systems' limits, so that a restart does not fail after the
/// stop.
const TOTAL_BYTES_MAX: usize = 768 << 10;

const EMPTY: &str = "no key starts with this prefix; if it is an optional overlay, add --allow-empty=PREFIX";
const NOT_LISTED: &str = "--allow-empty names this folder, but the command does not read it; list it too, as in \
                          `base/ local/ --allow-empty local/`";
const UNUSABLE: &str = "not the name of a variable, which has only ASCII letters, digits and underscores, and starts with \
                        no digit; rename the key, or move it out of this folder";
const NOT_ALLOWED: &str = "this variable controls what the command runs or trusts; to let the key set it, add --allow-variable NAME";
const COLLISION: &str = "these keys would become the same variable; rename or delete one";
const NUL_BYTE: &str = "a variable cannot contain a NUL byte; `balsa sync` can write such keys to files";
const TOO_LARGE: &str = "a variable cannot exceed 128 KiB; `balsa sync` can write such keys to files";
/// The separator between the parts of a name in .NET's variables.
const DOTNET_SEPARATOR: &str = "__";

/// The keys of a prefix, named without it.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Folder {
    pub(super) prefix: String,
    pub(super) items: Vec<Item>,
}

pub(super) struct Environment {
    /// The values by their names. `None` unsets an inherited variable.
    pub(super) variables: BTreeMap<String, Option<OsString>>,
    /// The keys that the variables come from.
    pub(super) folders: Vec<Folder>,
}

impl Environment {
    /// Converts the folders, of which later ones override earlier ones.
    pub(super) fn new(folders: Vec<Folder>, args: &ExecArgs) -> Result<Environment, CliError> {
        let variables = variables(&folders, args).map_err(|error| CliError::Failed(format!("{error:#}")))?;
        Ok(Environment { variables, folders })
    }

    pub(super) fn pass_to(&self, mut command: Command) -> Command {
        for (name, value) in &self.variables {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        command
    }
}

fn variables(folders: &[Folder], args: &ExecArgs) -> anyhow::Result<BTreeMap<String, Option<OsString>>> {
    let mut mistakes = Mistakes::default();
    for optional in &args.allow_empty {
        if optional != ANY_PREFIX && !folders.iter().any(|folder| folder.prefix == *optional) {
            mistakes.add(NOT_LISTED, optional);
        }
    }

    let mut settings = Settings::new();
    for folder in folders {
        let overlay = settings_of(folder, args, &mut mistakes)?;
        layers::overlay(&mut settings, overlay, &mut mistakes);
    }
    ensure!(!settings.is_empty(), "no key starts with `{}`", args.prefixes.join("` or `"));

    let variable = |Setting { name, item, .. }| {
        (name, (!is_null(&item)).then(|| OsString::from_vec(keys::file_bytes(&item))))
    };
    let variables = settings.into_values().map(variable).collect();

    let total_bytes = check_values(&variables, &mut mistakes);
    mistakes.check()?;
    ensure!(
        total_bytes <= TOTAL_BYTES_MAX,
        "all variables together would exceed {TOTAL_BYTES_MAX} bytes; `balsa sync` can write such keys to files"
    );
    Ok(variables)
}

fn settings_of(folder: &Folder, args: &ExecArgs, mistakes: &mut Mistakes) -> anyhow::Result<Settings> {
    let mut items = Vec::from_iter(folder.items.iter().filter(|item| !keys::is_folder_marker(item)).cloned());
    let is_optional = |optional: &String| optional == ANY_PREFIX || *optional == folder.prefix;
    if items.is_empty() && !args.allow_empty.iter().any(is_optional) {
        mistakes.add(EMPTY, &folder.prefix);
    }
    if args.dotnet {
        items = scalars(&items, DELIMITER, |index| format!("{DELIMITER}{index}"))?;
    }

    let mut settings = Settings::new();
    for item in items {
        let key = format!("{}{}", folder.prefix, item.key);
        let name = name_of(&item.key, args);
        if let Some(problem) = problem_of(&name, args) {
            mistakes.add(problem, &key);
        }

        // .NET ignores the case of names.
        let identity = if args.dotnet { name.to_ascii_uppercase() } else { name.clone() };
        if let Some(other) = settings.insert(identity, Setting { name, key: key.clone(), item }) {
            mistakes.add(COLLISION, other.key);
            mistakes.add(COLLISION, key);
        }
    }
    Ok(settings)
}

fn name_of(key: &str, args: &ExecArgs) -> String {
    if args.dotnet {
        key.replace(['/', ':'], DOTNET_SEPARATOR)
    } else if args.keep_case {
        variable_name(key)
    } else {
        variable_name(key).to_ascii_uppercase()
    }
}

/// Returns the reason why a key cannot set a variable.
fn problem_of(name: &str, args: &ExecArgs) -> Option<&'static str> {
    // The names of .NET's loggers have dots, which only a shell cannot pass on.
    if !is_shell_variable(&variable_name(name)) {
        return Some(UNUSABLE);
    }

    // Some protected variables, such as `http_proxy`, also work in lower case.
    let name = name.to_ascii_uppercase();
    let matches =
        |pattern: &str| pattern.strip_suffix('*').map_or(pattern == name, |start| name.starts_with(start));
    let is_protected = PROTECTED.iter().flat_map(|line| line.split(' ')).any(matches);
    let is_allowed = args.allow_variable.iter().any(|pattern| matches(&pattern.trim().to_ascii_uppercase()));
    (is_protected && !is_allowed).then_some(NOT_ALLOWED)
}

/// Notes the variables that the kernel cannot pass to a command, and returns the size of all.
fn check_values(variables: &BTreeMap<String, Option<OsString>>, mistakes: &mut Mistakes) -> usize {
    let mut total_bytes = 0;
    for (name, value) in variables {
        let Some(value) = value else { continue };
        let bytes = name.len() + value.len() + 2;
        if value.as_encoded_bytes().contains(&0) {
            mistakes.add(NUL_BYTE, name);
        }
        if bytes > VARIABLE_BYTES_MAX {
            mistakes.add(TOO_LARGE, name);
        }
        // The kernel also counts a pointer to each variable.
        total_bytes += bytes + size_of::<usize>();
    }
    total_bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{Args, Command};
    use crate::files::formats::parse;
    use crate::files::value::{json_item, string};
    use clap::Parser as _;
    use serde_json::value::RawValue;
    use std::path::Path;

    fn folder(prefix: &str, items: &[(&str, &str)]) -> Folder {
        let item = |(key, value): &(&str, &str)| json_item((*key).to_owned(), string(value).unwrap());
        Folder { prefix: prefix.to_owned(), items: items.iter().map(item).collect() }
    }

    fn environment(folders: &[Folder], flags: &str) -> Result<Environment, CliError> {
        let line = format!("balsa exec a/ {flags} -- true");
        let Command::Exec(args) = Args::parse_from(line.split_whitespace()).command else {
            unreachable!("{line}")
        };
        Environment::new(folders.to_vec(), &args)
    }

    fn is_usable(items: &[(&str, &str)]) -> bool {
        environment(&[folder("a/", items)], "").is_ok()
    }

    #[test]
    fn a_later_folder_overrides_a_variable_but_a_key_of_the_same_folder_does_not() {
        let folders = [folder("a/", &[("db/host", "1"), ("port", "1")]), folder("b/", &[("db.host", "2")])];
        let variables = environment(&folders, "").unwrap().variables;
        assert_eq!([&variables["DB_HOST"], &variables["PORT"]], [&Some("2".into()), &Some("1".into())]);

        assert!(!is_usable(&[("db/host", "1"), ("db.host", "2")]));
    }

    #[test]
    fn null_unsets_a_variable_and_dotnet_gets_one_for_each_field() {
        let values = [("Db/Host", "null"), ("Log", r#"{"a.b":1,"List":["x"]}"#)];
        let items = values
            .map(|(key, json)| json_item(key.to_owned(), RawValue::from_string(json.to_owned()).unwrap()));
        let folders = [Folder { prefix: "a/".to_owned(), items: items.to_vec() }];

        let listed = |flags| format!("{:?}", environment(&folders, flags).unwrap().variables);
        assert_eq!(listed(""), r#"{"DB_HOST": None, "LOG": Some("{\"a.b\":1,\"List\":[\"x\"]}")}"#);
        assert_eq!(
            listed("--dotnet"),
            r#"{"Db__Host": None, "Log__List": None, "Log__List__0": Some("x"), "Log__a.b": Some("1")}"#
        );
    }

    #[test]
    fn no_value_of_an_earlier_folder_survives_its_overlay() {
        let layered = |base: &str, overlay: &str, flags| {
            let folders = [base, overlay].map(|json| Folder {
                prefix: "a/".to_owned(),
                items: parse(json, Path::new("a.json"), None).unwrap().items,
            });
            let variables = environment(&folders, flags).ok()?.variables.into_iter();
            let set = variables.filter_map(|(name, value)| Some(format!("{name}={}", value?.display())));
            Some(Vec::from_iter(set).join(" "))
        };

        for (base, overlay, flags, expected) in [
            (r#"{"db/host":1,"db_pool":1}"#, r#"{"db":null}"#, "", Some("DB_POOL=1")),
            (r#"{"db/host":1}"#, r#"{"db":{"host":2}}"#, "", None),
            (r#"{"db":{"host":1}}"#, r#"{"db/host":2}"#, "", None),
            (r#"{"db.host":1}"#, r#"{"db":{"host":2}}"#, "", None),
            (r#"{"db":{"host":1}}"#, r#"{"DB_HOST":2}"#, "", None),
            (r#"{"db.host":1}"#, r#"{"db":null}"#, "", Some("")),
            (r#"{"a/0":1,"a/1":1}"#, r#"{"a":[2]}"#, "", None),
            (r#"{"db/host":1}"#, r#"{"db":{"a/b":2}}"#, "", Some(r#"DB={"a/b":2} DB_HOST=1"#)),
            (r#"{"Db":{"Host":1,"Port":1}}"#, r#"{"db/host":2}"#, "--dotnet", Some("Db__Port=1 db__host=2")),
            (r#"{"Db":{"Host":1}}"#, r#"{"Db":null}"#, "--dotnet", Some("")),
            (r#"{"A":[1,1],"B":[1]}"#, r#"{"A":[2],"B":[]}"#, "--dotnet", Some("A__0=2")),
        ] {
            assert_eq!(layered(base, overlay, flags).as_deref(), expected, "{base} {overlay}");
        }
    }

    #[test]
    fn only_an_empty_value_with_a_final_slash_is_a_folder_marker() {
        let folders = [folder("a/", &[("marker/", ""), ("full/", "1"), ("empty", "")])];
        let variables = environment(&folders, "").unwrap().variables;
        assert_eq!(Vec::from_iter(variables.into_keys()), ["EMPTY", "FULL_"]);
    }

    #[test]
    fn a_protected_variable_is_set_only_if_it_is_allowed() {
        for (key, flags, is_set) in [
            ("path", "", false),
            ("path_style", "", true),
            ("ld/preload", "", false),
            ("http_proxy", "--keep-case", false),
            ("path", "--allow-variable path", true),
            ("path", "--allow-variable HOME", false),
            ("ld/preload", "--allow-variable LD_*", true),
            ("1st", "--allow-variable 1st", false),
            ("a=b", "", false),
        ] {
            assert_eq!(
                environment(&[folder("a/", &[(key, "1"), ("other", "1")])], flags).is_ok(),
                is_set,
                "{key} {flags}"
            );
        }
    }

    #[test]
    fn an_empty_prefix_must_be_allowed() {
        let folders = [folder("a/", &[("x", "1")]), folder("b/", &[("", "")])];
        assert!(environment(&folders, "").is_err());
        assert!(environment(&folders, "--allow-empty").is_ok());
        assert!(environment(&folders, "--allow-empty=b/").is_ok());
        assert!(environment(&folders, "--allow-empty a/").is_err());
        assert!(environment(&folders[..1], "--allow-empty c/").is_err());
        assert!(environment(&folders[1..], "--allow-empty").is_err());
    }

    #[test]
    fn a_variable_may_reach_the_size_limit_but_has_no_nul_byte() {
        let longest = "x".repeat(VARIABLE_BYTES_MAX - "A=\0".len());
        assert!(is_usable(&[("a", longest.as_str())]));
        assert!(!is_usable(&[("ab", longest.as_str())]));
        assert!(!is_usable(&[("a", "\0")]));
    }

    #[test]
    fn all_variables_may_reach_their_size_limit_but_not_exceed_it() {
        let value = "x".repeat(TOTAL_BYTES_MAX / 8 - "A=\0".len() - size_of::<usize>());
        for (last, is_accepted) in [("h", true), ("hh", false)] {
            let items = ["a", "b", "c", "d", "e", "f", "g", last].map(|key| (key, value.as_str()));
            assert_eq!(is_usable(&items), is_accepted);
        }
    }
}
