//! `balsa completion` and `balsa man`, both generated from the clap definition.

use crate::args::Args;
use crate::error::CliError;
use crate::output::Output;
use clap::{Command, CommandFactory};
use clap_complete::Shell;
use clap_mangen::Man;
use std::io;
use std::path::Path;

/// The addition to clap's bash script that completes keys, member slots and lock names by querying the
/// cluster.
const BASH: &str = r#"
_with_names_of_balsa() {
    _balsa "$@"
    # Bash begins a new word at each colon, and wants only what comes after the last one.
    local line=${COMP_LINE:0:COMP_POINT} name names=() words
    read -ra words <<< "$line"
    [[ $line == *[[:space:]] ]] && words+=("")
    local last=${words[${#words[@]}-1]}
    [[ $last == -* || ${#words[@]} -lt 3 ]] && return
    local before=""
    [[ $last == *:* && $COMP_WORDBREAKS == *:* ]] && before=${last%"${last##*:}"}
    while IFS= read -r name; do names+=("$(printf %q "${name#"$before"}")"); done \
        < <("${words[0]}" complete-names -- "${words[@]:1}" 2>/dev/null)
    [ ${#names[@]} = 0 ] && return
    COMPREPLY=("${names[@]}")
    compopt -o nospace 2>/dev/null
}
complete -F _with_names_of_balsa -o bashdefault -o default balsa
"#;
/// The addition to clap's zsh script that completes keys, member slots and lock names.
const ZSH: &str = r#"
_balsa_names() {
    local -a names
    names=(${(f)"$(balsa complete-names -- ${words[1,CURRENT]} 2>/dev/null)"})
    if (( $#names )); then compadd -S '' -a names; else _default; fi
}
"#;
/// The addition to clap's fish script that completes keys, member slots and lock names.
const FISH: &str = r#"
complete -c balsa -n "test (count (commandline -opc)) -ge 2" -a "(balsa complete-names -- (commandline -opc)[2..-1] (commandline -ct) 2>/dev/null)"
"#;
/// The arguments that take a key or a lock name, as they are called in the generated zsh script.
const NAMES: [&str; 6] = ["key", "keys", "prefix", "name", "a", "b"];

/// Prints a shell's completion script.
pub(super) fn completion(shell: Shell, output: &Output) -> Result<(), CliError> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Args::command(), "balsa", &mut script);
    let script = String::from_utf8_lossy(&script);
    printed(output, with_names(shell, &script).as_bytes())
}

/// Removes hidden commands from a generated completion script, and adds the completion of keys, member slots
/// and lock names.
fn with_names(shell: Shell, script: &str) -> String {
    let command = Args::command();
    let hidden: Vec<&str> =
        command.get_subcommands().filter(|command| command.is_hide_set()).map(Command::get_name).collect();
    let lines = script.lines().filter_map(|line| edit_line(shell, line, &hidden));
    let edited = lines.collect::<Vec<_>>().join("\n");

    match shell {
        Shell::Bash => edited + "\n" + BASH,
        Shell::Fish => edited + "\n" + FISH,
        // The zsh script calls `_balsa` on its last line, so the helper function must be defined earlier.
        Shell::Zsh => edited.replacen("_balsa() {", &format!("{}\n_balsa() {{", ZSH.trim()), 1) + "\n",
        _ => edited + "\n",
    }
}

/// Returns a line of a generated script without the `hidden` commands, or `None` to drop it.
fn edit_line(shell: Shell, line: &str, hidden: &[&str]) -> Option<String> {
    // Bash's script lists all commands on one line.
    if shell == Shell::Bash {
        return Some(hidden.iter().fold(line.to_owned(), |line, name| line.replace(&format!(" {name}"), "")));
    }

    let is_offered =
        |name: &&str| line.contains(&format!("'{name}:")) || line.contains(&format!("\"{name}\""));
    if hidden.iter().any(is_offered) {
        return None;
    }

    let takes_name = NAMES.iter().any(|name| line.contains(&format!(":{name} -- ")));
    Some(if takes_name { line.replace(":_default'", ":_balsa_names'") } else { line.to_owned() })
}

/// Prints the man page of a subcommand, or of `balsa` itself.
pub(super) fn page(of: Option<&str>, output: &Output) -> Result<(), CliError> {
    let mut root = Args::command();
    root.build();
    let command = match of {
        None => root,
        Some(name) => {
            let found: Option<&Command> = root.find_subcommand(name);
            let found = found.ok_or_else(|| CliError::Usage(format!("there is no command `{name}`")))?;
            found.clone().bin_name(format!("balsa {name}"))
        }
    };

    let mut roff = Vec::new();
    Man::new(command).render(&mut roff).map_err(failed)?;
    printed(output, &roff)
}

/// Writes the man pages of all commands to a directory, creating it if necessary.
pub(super) fn pages(directory: &Path) -> Result<(), CliError> {
    let written = std::fs::create_dir_all(directory)
        .and_then(|()| clap_mangen::generate_to(Args::command(), directory));
    written.map_err(|error| CliError::Failed(format!("{}: {error}", directory.display())))
}

fn printed(output: &Output, bytes: &[u8]) -> Result<(), CliError> {
    if output.bytes(bytes) { Ok(()) } else { Err(CliError::OutputClosed) }
}

fn failed(error: io::Error) -> CliError {
    CliError::Failed(format!("cannot write the manual: {error}"))
}
