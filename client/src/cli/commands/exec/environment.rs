//! The conversion of keys to environment variables.
//!
//! A key whose name cannot be used is skipped with a warning. A variable whose value is in doubt is an error.

use crate::cli::args::ExecArgs;
use crate::cli::args::prefix::DELIMITER;
use crate::cli::error::CliError;
use crate::cli::files::formats::{Warnings, is_shell_variable, misreading_as_text, variable_name};
use crate::cli::output::Output;
use crate::cli::requests::keys;
use balsa_wire::kv::Item;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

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

const EMPTY: &str = "there is no key with this prefix";
const UNUSABLE: &str = "skipped, because a variable's name has only ASCII letters, digits and underscores, and \
                        starts with no digit";
const NOT_ALLOWED: &str = "skipped, because this variable controls what the command runs or trusts; \
                           --allow-variable NAME permits it";

/// The keys of a prefix, named without it.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Folder {
    pub(super) prefix: String,
    pub(super) items: Vec<Item>,
}

#[derive(Default)]
pub(super) struct Environment {
    pub(super) variables: BTreeMap<String, OsString>,
    pub(super) warnings: Warnings,
    /// The keys that the variables come from.
    pub(super) folders: Vec<Folder>,
    /// The variables whose text may mislead the command, each with its warning and its key.
    misread: BTreeMap<String, (&'static str, String)>,
}

impl Environment {
    pub(super) fn new(folders: Vec<Folder>, args: &ExecArgs) -> Result<Environment, CliError> {
        let mut environment = Environment::default();
        for folder in &folders {
            environment.add(folder, args)?;
        }

        if environment.variables.is_empty() {
            let skipped = environment.warnings.iter().find(|(why, _)| **why != EMPTY);
            return Err(CliError::Failed(match skipped {
                Some((why, keys)) => format!("no key can be used; `{}` was {why}", keys[0]),
                None => format!("no key starts with `{}`", args.prefixes.join("` or `")),
            }));
        }
        environment.check_values().map_err(CliError::Failed)?;

        for (problem, key) in environment.misread.values() {
            environment.warnings.entry(*problem).or_default().push(key.clone());
        }
        Ok(Environment { folders, ..environment })
    }

    /// Fails if a prefix has lost all its keys. The defaults of an earlier prefix would then take their
    /// place.
    pub(super) fn check_none_emptied(&self, before: &Environment) -> Result<(), CliError> {
        let was_empty = |prefix: &String| before.empty_prefixes().contains(prefix);
        match self.empty_prefixes().iter().find(|prefix| !was_empty(prefix)) {
            Some(prefix) => Err(CliError::Failed(format!(
                "`{prefix}` has lost all its keys, and --allow-empty is not set"
            ))),
            None => Ok(()),
        }
    }

    pub(super) fn warn(&self, output: &Output) {
        for (problem, keys) in &self.warnings {
            output.warn_about(keys.iter(), problem);
        }
    }

    fn empty_prefixes(&self) -> &[String] {
        self.warnings.get(EMPTY).map(Vec::as_slice).unwrap_or_default()
    }

    /// Adds the keys of a folder, which override those of earlier folders.
    fn add(&mut self, folder: &Folder, args: &ExecArgs) -> Result<(), CliError> {
        if folder.items.is_empty() {
            self.warnings.entry(EMPTY).or_default().push(folder.prefix.clone());
        }

        let mut keys_by_name = BTreeMap::new();
        for item in &folder.items {
            let key = format!("{}{}", folder.prefix, item.key);
            let value = keys::file_bytes(item);
            // Consul marks a folder with an empty value.
            if key.ends_with(DELIMITER) && value.is_empty() {
                continue;
            }

            let mut name = variable_name(&item.key);
            if !args.keep_case {
                name.make_ascii_uppercase();
            }
            if let Some(why) = reason_to_skip(&name, &args.allow_variable) {
                self.warnings.entry(why).or_default().push(key);
                continue;
            }

            if let Some(other) = keys_by_name.insert(name.clone(), key.clone()) {
                let why = format!("`{other}` and `{key}` would both become {name}; rename or delete one");
                return Err(CliError::Failed(why));
            }

            // An overridden value needs no warning.
            self.misread.remove(&name);
            if let Some(problem) = misreading_as_text(item) {
                self.misread.insert(name.clone(), (problem, key));
            }
            self.variables.insert(name, OsString::from_vec(value));
        }

        if args.require_all && keys_by_name.is_empty() {
            let why = if folder.items.is_empty() { "has no keys" } else { "has no key that can be used" };
            return Err(CliError::Failed(format!("`{}` {why}, and --require-all is set", folder.prefix)));
        }
        Ok(())
    }

    /// Fails unless the kernel can pass the variables to a command.
    fn check_values(&self) -> Result<(), String> {
        let advice = "`balsa sync` can write such keys to files";
        let mut total_bytes = 0;
        for (name, value) in &self.variables {
            let bytes = name.len() + value.len() + 2;
            if value.as_encoded_bytes().contains(&0) {
                return Err(format!("the variable {name} would contain a NUL byte; {advice}"));
            }
            if bytes > VARIABLE_BYTES_MAX {
                return Err(format!("the variable {name} would exceed {VARIABLE_BYTES_MAX} bytes; {advice}"));
            }
            // The kernel also counts a pointer to each variable.
            total_bytes += bytes + size_of::<usize>();
        }

        if total_bytes > TOTAL_BYTES_MAX {
            return Err(format!("all variables together would exceed {TOTAL_BYTES_MAX} bytes; {advice}"));
        }
        Ok(())
    }
}

fn reason_to_skip(name: &str, allowed: &[String]) -> Option<&'static str> {
    if !is_shell_variable(name) {
        return Some(UNUSABLE);
    }

    // Some protected variables, such as `http_proxy`, also work in lower case.
    let name = name.to_ascii_uppercase();
    let matches =
        |pattern: &str| pattern.strip_suffix('*').map_or(pattern == name, |start| name.starts_with(start));
    let is_protected = PROTECTED.iter().flat_map(|line| line.split(' ')).any(matches);
    let is_allowed = allowed.iter().any(|pattern| matches(&pattern.trim().to_ascii_uppercase()));
    (is_protected && !is_allowed).then_some(NOT_ALLOWED)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::args::{Args, Command};
    use crate::cli::files::value::{json_item, string};
    use clap::Parser as _;
    use serde_json::value::RawValue;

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
        assert_eq!(variables["DB_HOST"], "2");
        assert_eq!(variables["PORT"], "1");

        assert!(!is_usable(&[("db/host", "1"), ("db.host", "2")]));
    }

    #[test]
    fn a_list_an_object_or_null_gets_a_warning_unless_it_is_overridden() {
        let values = [("list", "[1]"), ("none", "null"), ("object", "{}"), ("old", "[1]"), ("port", "80")];
        let items = values
            .map(|(key, json)| json_item(key.to_owned(), RawValue::from_string(json.to_owned()).unwrap()));
        let base = Folder { prefix: "a/".to_owned(), items: items.to_vec() };
        let overlay = folder("b/", &[("old", "1,2"), ("text", "[1]")]);

        let environment = environment(&[base, overlay], "").unwrap();
        assert_eq!(environment.variables["LIST"], "[1]");
        assert_eq!(
            Vec::from_iter(environment.warnings.into_values().flatten()),
            ["a/list", "a/object", "a/none"]
        );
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
            // Without any variable, there is no environment.
            assert_eq!(environment(&[folder("a/", &[(key, "1")])], flags).is_ok(), is_set, "{key} {flags}");
        }
    }

    #[test]
    fn only_a_prefix_that_had_keys_counts_as_emptied() {
        let with = |second: &[(&str, &str)], third: &[(&str, &str)]| {
            environment(&[folder("a/", &[("x", "1")]), folder("b/", second), folder("c/", third)], "")
                .unwrap()
        };
        let before = with(&[("x", "2")], &[]);
        assert!(with(&[("x", "3")], &[]).check_none_emptied(&before).is_ok());
        assert!(with(&[], &[]).check_none_emptied(&before).is_err());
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
