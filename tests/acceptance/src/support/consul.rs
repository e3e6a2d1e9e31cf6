//! Starts three Consul servers on loopback, for the benchmark.

use balsa_harness::cluster::{WAIT_TIMEOUT, eventually};
use balsa_harness::failure::{Context, Outcome};
use balsa_harness::http::{Request, send};
use balsa_harness::{binary, ports};
use std::process::Stdio;
use tempfile::TempDir;
use tokio::process::{Child, Command};

/// A running Consul cluster. Dropping it kills the processes and removes their data.
pub(crate) struct Consul {
    pub(crate) addresses: Vec<String>,
    children: Vec<Child>,
    _data: TempDir,
}

impl Consul {
    /// Starts the binary in `BALSA_CONSUL` or on the PATH, and waits until every server accepts writes.
    pub(crate) async fn start() -> Outcome<Consul> {
        let binary = std::env::var_os("BALSA_CONSUL").unwrap_or_else(|| "consul".into());
        let data = tempfile::tempdir_in(binary::scratch()?).context("create a directory for Consul")?;
        let gossip_ports = [ports::free()?, ports::free()?, ports::free()?];
        let (mut addresses, mut children) = (Vec::new(), Vec::new());
        for gossip in gossip_ports {
            let (http, server, first) = (ports::free()?, ports::free()?, gossip_ports[0]);
            let flags = format!(
                "agent -server -bootstrap-expect 3 -node n{http} -data-dir {http} -bind 127.0.0.1 -http-port {http} -dns-port -1 \
                 -server-port {server} -serf-lan-port {gossip} -serf-wan-port -1 -retry-join 127.0.0.1:{first} -retry-interval 1s"
            );
            let mut command = Command::new(&binary);
            command.args(flags.split(' ')).current_dir(&data).stdout(Stdio::null()).kill_on_drop(true);
            command.args([
                "-hcl",
                "disable_update_check = true",
                "-hcl",
                "performance { raft_multiplier = 1 }",
            ]);
            children.push(command.spawn().context("start Consul")?);
            addresses.push(format!("127.0.0.1:{http}"));
        }
        for address in &addresses {
            eventually("Consul to accept writes", WAIT_TIMEOUT, async || {
                Ok(send(address, Request::put("/v1/kv/ready", "1"), WAIT_TIMEOUT)
                    .await
                    .ok()
                    .filter(|it| it.is_success()))
            })
            .await?;
        }
        Ok(Consul { addresses, children, _data: data })
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        self.children.iter().filter_map(Child::id).collect()
    }
}
