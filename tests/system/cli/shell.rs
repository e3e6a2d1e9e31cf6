//! The shell for test scripts. The scripts also run on macOS, which has bash 3.2 and the BSD tools.

use tokio::process::Command;

/// The directory with `on-terminal`, and with substitutes for the Linux tools that macOS lacks.
const TOOLS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/cli/tools");

/// Returns a command that starts bash with the default signal actions, and with [`TOOLS`] last on its `PATH`.
pub(super) fn bash() -> Command {
    // A script cannot reset the signals that the test runner ignores, as under `nohup` or in a background
    // job.
    let mut command = Command::new("env");
    if cfg!(target_os = "linux") {
        command.arg("--default-signal=HUP,INT,QUIT");
    } else {
        command.args(["perl", "-e", "$SIG{$_} = 'DEFAULT' for qw(HUP INT QUIT); exec @ARGV or die $!"]);
        // Perl's warning about an unknown locale would mix with the messages that the tests compare.
        command.env("PERL_BADLANG", "0");
    }

    let path = std::env::var("PATH").unwrap();
    command.arg("bash").env("PATH", format!("{path}:{TOOLS}"));
    command
}
