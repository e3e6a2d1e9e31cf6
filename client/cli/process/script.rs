//! The script of a running shell, as evidence of what the shell does with a signal.

use super::table::arguments_of;
use std::collections::BTreeSet;
use std::path::PathBuf;

/// The commands with which scripts send signals.
const SENDERS: [&str; 4] = ["kill", "killall", "pkill", "start-stop-daemon"];

/// The words of a script and of the files that it sources, without comments.
pub(super) struct Script(BTreeSet<String>);

impl Script {
    /// Reads the script of a shell. Returns `None` if it cannot be found, as when it comes from a pipe.
    pub(super) fn of(shell: i32) -> Option<Script> {
        // The shell may have changed its directory, and another user's is not visible.
        let directories = [PathBuf::from(format!("/proc/{shell}/cwd")), PathBuf::new()];
        let read = |name: &str| {
            let path =
                directories.iter().map(|directory| directory.join(name)).find(|path| path.is_file())?;
            Some(String::from_utf8_lossy(&std::fs::read(path).ok()?).into_owned())
        };
        Script::from_arguments(arguments_of(shell).get(1..)?, read)
    }

    fn from_arguments(arguments: &[String], read: impl Fn(&str) -> Option<String>) -> Option<Script> {
        let is_inline = |argument: &str| {
            argument.starts_with('-') && !argument.starts_with("--") && argument.contains('c')
        };
        let text = arguments.iter().enumerate().find_map(|(at, argument)| {
            if is_inline(argument) { Some(arguments[at + 1..].join("\n")) } else { read(argument) }
        })?;

        let own = words(&text);
        let sourced = own.windows(2).filter(|pair| pair[0] == "." || pair[0] == "source");
        let sourced: Vec<String> =
            sourced.filter_map(|pair| read(&pair[1])).flat_map(|text| words(&text)).collect();
        Some(Script(own.into_iter().chain(sourced).collect()))
    }

    pub(super) fn sends_signals(&self) -> bool {
        self.0.iter().any(|word| SENDERS.contains(&word.rsplit('/').next().unwrap_or_default()))
    }

    /// Returns whether the script uses `wait`. Otherwise, its shell can only be waiting for a foreground program.
    pub(super) fn waits_for_jobs(&self) -> bool {
        self.0.contains("wait")
    }
}

fn words(text: &str) -> Vec<String> {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let code = lines.map(|line| line.split(" #").next().unwrap_or_default());
    let is_separator = |sign: char| sign.is_whitespace() || ";&|(){}'\"`".contains(sign);
    code.flat_map(|line| line.split(is_separator))
        .filter(|word| !word.is_empty())
        .map(str::to_owned)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_script_and_its_commands() {
        let read = |name: &str| match name {
            "plain" => Some("# The OOM kill\ntrap 'rm skill' EXIT # wait\nserver".to_owned()),
            "sourcing" => Some(". ./lib; server & wait".to_owned()),
            "./lib" => Some("stop(){ /bin/kill $!; }".to_owned()),
            _ => None,
        };
        for (arguments, expected) in [
            (&["-euo", "pipefail", "plain", "-c", "kill"][..], Some((false, false))),
            (&["sh", "sourcing"], Some((true, true))),
            (&["-ec", "trap \"kill $!\" TERM;wait"], Some((true, true))),
            (&["-s"], None),
        ] {
            let arguments: Vec<String> = arguments.iter().map(|it| it.to_string()).collect();
            let script = Script::from_arguments(&arguments, read);
            assert_eq!(script.map(|it| (it.sends_signals(), it.waits_for_jobs())), expected, "{arguments:?}");
        }
    }
}
