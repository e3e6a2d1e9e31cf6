//! Runs shell scripts against a temporary `dev` cluster, as a reader of the documentation would.
//!
//! All scripts of a page run in one shell, in a temporary directory. The documented ports (2379, 3000, 3300,
//! 4000, 4300, 5000, 5300 and their successors) are replaced with free ones in the scripts, and mapped back
//! in the output. The binaries are available on the `PATH` and in `target/release`.

use balsa_harness::binary;
use balsa_harness::dev::{self, NODES};
use balsa_harness::failure::{Context, Failure, Outcome};
use balsa_harness::process::Process;
use rustix::process::{Pid, Signal, kill_process_group};
use std::fs::File;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::process::Command;

/// The result of one script.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Ran {
    /// The script's exit status, or `None` if it did not finish or made the shell exit.
    pub status: Option<i32>,
    /// The script's standard output.
    pub out: String,
    /// The script's standard error.
    pub err: String,
}

/// The results of all scripts on one documentation page.
#[derive(Debug)]
pub(crate) struct Page {
    /// The result of each script, in order.
    pub ran: Vec<Ran>,
    /// The shell's exit status, or `None` if it timed out.
    pub shell: Option<ExitStatus>,
    /// The standard error of the shell itself.
    pub output: String,
}

/// The shell that runs the scripts.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Shell {
    Bash,
    /// An interactive zsh into which the scripts are pasted, as on macOS. It has no comments.
    Zsh,
}

impl Shell {
    /// Returns the command that runs a script in a new process group.
    pub(crate) fn command(self, script: &Path) -> Outcome<Command> {
        // In a session of its own, an interactive shell cannot take over the terminal.
        let mut command = Command::new("setsid");
        match self {
            Shell::Bash => command.arg("bash").arg(script).stdin(Stdio::null()),
            Shell::Zsh => {
                command.args(["zsh", "-f", "-i"]).stdin(File::open(script).context("open the script")?)
            }
        };
        command.kill_on_drop(true);
        Ok(command)
    }
}

/// Starts a cluster, runs `prelude` and then each of `scripts` in one bash, and stops the cluster.
pub(crate) async fn run(prelude: &str, scripts: &[String], limit: Duration) -> Outcome<Page> {
    run_in(Shell::Bash, prelude, scripts, limit).await
}

/// Runs scripts like [`run`], in the given shell.
pub(crate) async fn run_in(
    shell: Shell,
    prelude: &str,
    scripts: &[String],
    limit: Duration,
) -> Outcome<Page> {
    let folder = tempfile::Builder::new().prefix("shell-").tempdir_in(binary::scratch()?);
    let folder = folder.context("create a directory")?;
    let ports = Ports::free()?;
    let mut dev = dev::prepare(folder.path(), ports.cluster)?;
    let outcome = on_cluster(shell, &mut dev, &ports, folder.path(), prelude, scripts, limit).await;
    dev::stop(&mut dev).await;
    outcome
}

async fn on_cluster(
    shell: Shell,
    dev: &mut Process,
    ports: &Ports,
    folder: &Path,
    prelude: &str,
    scripts: &[String],
    limit: Duration,
) -> Outcome<Page> {
    dev::start(dev, ports.cluster).await?;
    dev::wait_until_healthy(ports.cluster).await?;
    programs(folder)?;
    let mut all = ports.put_into(prelude);
    for (at, script) in scripts.iter().enumerate() {
        let script = ports.put_into(script);
        // A script may change the working directory.
        let at = format!("\"$RESULTS\"/{at}");
        all += &format!("{{\n{script}}} >{at}.out 2>{at}.err </dev/null\necho $? >{at}.status\n");
    }
    std::fs::write(folder.join("script"), &all).context("write the script")?;
    let mut shell = shell.command(&std::path::absolute(folder.join("script")).context("find the script")?)?;
    shell
        .current_dir(folder)
        .env("PATH", path(folder)?)
        .env("RESULTS", std::path::absolute(folder).context("find the directory")?)
        .env("BALSA_ENDPOINTS", ports.endpoints());
    // The scripts must not reach the user's Kubernetes cluster or object store.
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(|name| name.starts_with("AWS_") || name.starts_with("KUBERNETES_")) {
            shell.env_remove(name);
        }
    }
    shell.env("KUBECONFIG", folder.join("no-kubeconfig"));
    let output = File::create(folder.join("said")).context("create a file")?;
    shell.stderr(output);
    let mut shell = shell.spawn().context("run the shell")?;
    let group = shell.id().and_then(|id| Pid::from_raw(id.cast_signed()));
    let ended = match tokio::time::timeout(limit, shell.wait()).await {
        Ok(status) => Some(status.context("wait for the shell")?),
        Err(_) => None,
    };
    // Kill any background processes that the scripts left, because they would keep their ports.
    let _ = group.map(|group| kill_process_group(group, Signal::KILL));
    let read = |name: String| {
        let bytes = std::fs::read(folder.join(name)).unwrap_or_default();
        ports.take_from(&String::from_utf8_lossy(&bytes))
    };
    let ran = (0..scripts.len()).map(|at| Ran {
        status: read(format!("{at}.status")).trim().parse().ok(),
        out: read(format!("{at}.out")),
        err: read(format!("{at}.err")),
    });
    Ok(Page { ran: ran.collect(), shell: ended, output: read("said".into()) })
}

/// Puts the binaries where the documentation expects them: on the `PATH`, and in Cargo's target directory.
fn programs(folder: &Path) -> Outcome<()> {
    for (place, names) in [("bin", &["balsa", "balsa-node"][..]), ("target/release", &["balsa-node"])] {
        let place = folder.join(place);
        std::fs::create_dir_all(&place).context("create a directory")?;
        for name in names {
            let binary = if *name == "balsa" { binary::cli()? } else { binary::node()? };
            let binary = binary.canonicalize().context(format!("find {}", binary.display()))?;
            std::os::unix::fs::symlink(binary, place.join(name)).context("create a link")?;
        }
    }
    Ok(())
}

fn path(folder: &Path) -> Outcome<std::ffi::OsString> {
    let all = std::env::var_os("PATH").unwrap_or_default();
    let mut folders: Vec<PathBuf> = std::env::split_paths(&all).collect();
    folders.insert(0, folder.join("bin"));
    std::env::join_paths(folders).context("build a PATH")
}

/// Free ports that replace the fixed ports used in the documentation.
struct Ports {
    /// The base port, a multiple of 10, that replaces the documented port 3000 and its successors. Peer ports
    /// are 300 higher.
    cluster: u16,
    /// The base ports that replace the documented ports 4000 and 5000 and their successors. Peer ports are
    /// 300 higher.
    others: [u16; 2],
}

impl Ports {
    fn free() -> Outcome<Ports> {
        let cluster = Ports::ten(&[])?;
        let first = Ports::ten(&[cluster])?;
        Ok(Ports { cluster, others: [first, Ports::ten(&[cluster, first])?] })
    }

    /// Returns the first of ten free ports, whose peer ports 300 higher are free, too.
    fn ten(taken: &[u16]) -> Outcome<u16> {
        for step in (0..21_000).step_by(210) {
            // Stay below the ephemeral port range.
            let base = (10_000 + (balsa_harness::ports::free()? + step) % 21_000) / 10 * 10;
            let free = |port: u16| TcpListener::bind(("127.0.0.1", port)).is_ok();
            // Keep base ports far apart, because `dev` also serves etcd's API on ports 621 below its base
            // port.
            let is_apart = taken.iter().all(|other| base.abs_diff(*other) > 1_000);
            if is_apart && (base..base + 10).all(|port| free(port) && free(port + 300)) {
                return Ok(base);
            }
        }
        Err(Failure("no free ports for the page's nodes".into()))
    }

    /// Returns pairs of a documented port and its replacement, without their last digit, because a script may
    /// compute that digit.
    fn pairs(&self) -> [(&'static str, u16); 6] {
        let [four, five] = self.others.map(|base| base / 10);
        let three = self.cluster / 10;
        [
            ("300", three),
            ("330", three + 30),
            ("400", four),
            ("430", four + 30),
            ("500", five),
            ("530", five + 30),
        ]
    }

    fn put_into(&self, text: &str) -> String {
        let mut text = text.replace("127.0.0.1:2379", &format!("127.0.0.1:{}", self.cluster - (3000 - 2379)));
        for host in ["localhost", "127.0.0.1"] {
            for (shown, real) in self.pairs() {
                text = text.replace(&format!("{host}:{shown}"), &format!("{host}:{real}"));
            }
        }
        text
    }

    fn take_from(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for host in ["localhost", "127.0.0.1"] {
            for (shown, real) in self.pairs() {
                // Match all five digits, because the first four can equal a documented port.
                for digit in 0..10 {
                    text = text.replace(&format!("{host}:{real}{digit}"), &format!("{host}:{shown}{digit}"));
                }
            }
        }
        text
    }

    fn endpoints(&self) -> String {
        let urls: Vec<String> =
            (0..NODES).map(|node| format!("http://127.0.0.1:{}", self.cluster + node)).collect();
        urls.join(",")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documented_ports_are_restored_whichever_ports_replace_them() {
        let text =
            "127.0.0.1:3000 localhost:3002 127.0.0.1:3301 127.0.0.1:4000 127.0.0.1:5300 localhost:2379";
        for offset in (0..21_000).step_by(10) {
            let [cluster, others @ ..] = [0, 2_000, 4_000].map(|gap| 10_000 + (offset + gap) % 21_000);
            let ports = Ports { cluster, others };
            let replaced = ports.put_into(text);
            assert!(replaced.starts_with(&format!("127.0.0.1:{cluster} ")), "{replaced}");
            assert_eq!(ports.take_from(&replaced), text, "{replaced}");
        }
    }
}
