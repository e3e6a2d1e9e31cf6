//! `balsa-node dev`, with the README's curl commands.

use balsa_harness::binary;
use balsa_harness::cluster::{WAIT_TIMEOUT, eventually};
use balsa_harness::dev::{self, NODES};
use balsa_harness::failure::{Context, Failure, Outcome, ensure};
use balsa_harness::process::Process;
use balsa_harness::readme::Session;
use rustix::process::Signal;
use std::net::{TcpListener, TcpStream};

/// In a `dev` cluster, peer ports are this much higher than client ports.
const PEER_PORTS_ABOVE: u16 = 300;

#[tokio::test]
async fn the_readmes_commands_work_on_each_node_and_after_a_restart() -> Outcome<()> {
    with_dev(0, async |dev, base_port| {
        let mut session = Session::default();
        for is_restart in [false, true] {
            dev::start(dev, base_port).await?;
            let ports = base_port..base_port + NODES;
            if is_restart {
                ports.clone().try_for_each(|port| session.is_there(port, "kept", "\"over the restart\""))?;
            }
            for port in ports {
                session.four_lines(port)?;
            }
            session.put(base_port, "kept", "\"over the restart\"")?;

            dev.signal(Signal::INT)?;
            let status = dev.wait_for_exit(WAIT_TIMEOUT).await?;
            ensure(status.success(), || format!("dev ended with {status} after Ctrl-C"))?;
        }
        Ok(())
    })
    .await
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "only Linux can signal the end of the parent")]
async fn no_node_outlives_a_killed_dev() -> Outcome<()> {
    with_dev(1, async |dev, base_port| {
        dev::start(dev, base_port).await?;
        dev.signal(Signal::KILL)?;

        let is_closed = |node| TcpStream::connect(("127.0.0.1", base_port + node)).is_err();
        eventually("the nodes to stop", WAIT_TIMEOUT, async || Ok((0..NODES).all(is_closed).then_some(())))
            .await
    })
    .await
}

/// Runs a test with a prepared `dev` command and its base port. Each test has its own `number`.
async fn with_dev(number: u16, test: impl AsyncFnOnce(&mut Process, u16) -> Outcome<()>) -> Outcome<()> {
    let directory = tempfile::tempdir_in(binary::scratch()?).context("create a directory")?;
    let base_port = base_port(number)?;
    let mut dev = dev::prepare(directory.path(), base_port)?;

    let outcome = test(&mut dev, base_port).await;
    dev::stop(&mut dev).await;
    outcome.map_err(|Failure(why)| Failure(format!("{why}\n--- log of dev:\n{}", dev.log_tail(40))))
}

/// Returns a base port for which all client and peer ports are free. It is below the ports of the other tests, which
/// take theirs one by one.
fn base_port(number: u16) -> Outcome<u16> {
    let is_free = |port: u16| TcpListener::bind(("127.0.0.1", port)).is_ok();
    let first = 5_000 + 2_000 * number + (std::process::id() % 20) as u16 * 10;
    let mut bases = (first..first + 100).step_by(10);
    let base = bases
        .find(|base| (*base..base + NODES).all(|port| is_free(port) && is_free(port + PEER_PORTS_ABOVE)));
    base.ok_or_else(|| Failure("no free ports for a dev cluster".to_owned()))
}
