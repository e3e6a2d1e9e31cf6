//! Rotates a certificate and its key under nginx, while leaders and `balsa sync` are killed. No handshake may
//! fail.

use super::{Lab, printed_undo};
use balsa_harness::cluster::{Cluster, WAIT_TIMEOUT, eventually};
use balsa_harness::failure::{Context, Outcome, ensure};
use balsa_harness::random::Random;
use balsa_harness::{ports, process};
use rustix::process::Signal;
use std::cell::Cell;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

const SYNC: &str = r#"sync tls/ tls/ --mode 600 --check 'nginx -e nginx.log -p . -t -c "$1/nginx.conf"'"#;

/// Runs the rotations, and returns the number of handshakes.
pub(super) async fn rotate(lab: &Lab<'_>, cluster: &mut Cluster, rounds: u64) -> Outcome<u64> {
    let port = ports::free()?;
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|name| format!("{name}_temp_path temporary;"))
        .concat();
    let server =
        format!("listen 127.0.0.1:{port} ssl; ssl_certificate cert.pem; ssl_certificate_key key.pem;");
    let config = format!(
        "daemon off; pid nginx.pid; events {{}} http {{ access_log off; {temporary} server {{ {server} }} }}"
    );
    shell(lab, &format!("mkdir issued && echo '{config}' >issued/nginx.conf")).await?;
    issue(lab, 0).await?;
    let (code, said) = lab.run(&format!("{SYNC} --once")).await?;
    ensure(code == 0, || said)?;
    let mut nginx = Command::new("nginx");
    nginx.args(["-e", "nginx.log", "-p", ".", "-c", "tls/nginx.conf"]).current_dir(lab.work);
    let mut nginx = nginx.spawn().context("start nginx")?;
    let outcome = rotate_under_load(lab, cluster, rounds, port).await;
    nginx.id().map_or(Ok(()), |pid| process::signal(pid, Signal::TERM))?;
    nginx.wait().await.context("stop nginx")?;
    outcome
}

async fn rotate_under_load(lab: &Lab<'_>, cluster: &mut Cluster, rounds: u64, port: u16) -> Outcome<u64> {
    let handshake = async || shell(lab, &format!("openssl s_client -connect 127.0.0.1:{port}")).await;
    eventually("nginx to listen", WAIT_TIMEOUT, async || Ok(handshake().await.ok())).await?;
    let follow = || {
        lab.command(&format!("{SYNC} --settle 10ms --reload-pid-file nginx.pid"))?
            .stderr(Stdio::null())
            .spawn()
            .context("start sync")
    };
    let (is_done, mut handshakes) = (Cell::new(false), 0);
    let client = async {
        while !is_done.get() {
            handshake().await?;
            handshakes += 1;
        }
        Ok(())
    };
    let rotations = async {
        let (mut sync, mut random) = (follow()?, Random::new(2));
        for round in 1..=rounds {
            issue(lab, round).await?;
            tokio::time::sleep(Duration::from_millis(random.below(60))).await; // varies the step that a kill interrupts
            if round % 2 == 0 {
                sync.kill().await.context("kill sync")?;
                sync = follow()?;
            }
            if round % 5 == 0 {
                let leader = cluster.wait_for_leader(&cluster.running()).await?;
                cluster.kill(leader)?;
                cluster.restart(leader)?;
            }
            eventually("nginx to serve the new certificate", WAIT_TIMEOUT, async || {
                Ok(handshake().await?.contains(&format!("round{round}.test")).then_some(()))
            })
            .await?;
            cluster.wait_until_all_are_ready().await?;
        }
        is_done.set(true);
        Outcome::Ok(())
    };
    tokio::try_join!(client, rotations)?;
    Ok(handshakes)
}

async fn issue(lab: &Lab<'_>, round: u64) -> Outcome<()> {
    let key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout issued/key.pem";
    shell(lab, &format!("openssl req -x509 {key} -out issued/cert.pem -subj /CN=round{round}.test")).await?;
    printed_undo(lab.run("apply tls/ issued --hide-values").await?).map(drop)
}

pub(super) async fn shell(lab: &Lab<'_>, script: &str) -> Outcome<String> {
    let output = Command::new("sh")
        .args(["-c", script])
        .current_dir(lab.work)
        .stdin(Stdio::null())
        .output()
        .await
        .context(script)?;
    ensure(output.status.success(), || format!("{script}: {}", String::from_utf8_lossy(&output.stderr)))?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
