//! The `backup` command as cron and shells use it, against an API server that never responds.

use std::fs::{self, File};
use std::io::Write;
use std::net::TcpListener;
use std::process::{Command, Stdio};
use tempfile::TempDir;

struct Setup {
    directory: TempDir,
    api: TcpListener,
}

impl Setup {
    fn new() -> Setup {
        let (directory, api) = (tempfile::tempdir().unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
        let config = serde_json::json!({
            "current-context": "c",
            "contexts": [{"name": "c", "context": {"cluster": "c"}}],
            "clusters": [{"name": "c", "cluster": {"server": format!("http://{}", api.local_addr().unwrap())}}],
        });
        fs::write(directory.path().join("kubeconfig"), config.to_string()).unwrap();
        Setup { directory, api }
    }

    fn backup(&self, file: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_balsa-deploy"));
        command.args(["--name", "balsa", "backup", file]).current_dir(&self.directory);
        command.env_clear().env("KUBECONFIG", self.directory.path().join("kubeconfig"));
        command.stdin(Stdio::null()).stderr(Stdio::piped());
        command
    }
}

fn assert_fails(command: &mut Command, cause: &str) {
    let output = command.output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && error.contains(cause), "{}: {error}", output.status);
}

#[test]
fn an_unusable_target_is_rejected_before_any_request() {
    let setup = Setup::new();
    assert_fails(&mut setup.backup("missing/file"), "missing/file: No such file");
    assert_fails(&mut setup.backup("s3://bucket/file"), "set backup.to");
    if cfg!(target_os = "linux") {
        let terminal = File::options().write(true).open("/dev/ptmx").unwrap();
        assert_fails(setup.backup("-").stdout(terminal), "is a terminal");
    }
    let mut earlier =
        File::options().create(true).append(true).open(setup.directory.path().join("old")).unwrap();
    earlier.write_all(b"yesterday").unwrap();
    assert_fails(setup.backup("-").stdout(earlier), "use > instead of >>");
    setup.api.set_nonblocking(true).unwrap();
    assert!(setup.api.accept().is_err());
}

#[test]
fn an_interrupted_backup_keeps_the_old_file_and_leaves_no_other() {
    let setup = Setup::new();
    let (file, partial) = (setup.directory.path().join("old"), setup.directory.path().join("old.partial"));
    fs::write(&file, "yesterday").unwrap();
    let child = setup.backup("old").spawn().unwrap();
    let _request = setup.api.accept().unwrap();
    assert!(partial.exists());
    assert!(
        Command::new("sh").args(["-c", &format!("kill -TERM {}", child.id())]).status().unwrap().success()
    );
    let output = child.wait_with_output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stderr), "balsa-deploy: interrupted; old was not written\n");
    assert!(output.status.code() == Some(1) && !partial.exists());
    assert_eq!(fs::read_to_string(file).unwrap(), "yesterday");
}
