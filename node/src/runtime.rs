//! Blocking entry points for the binary's asynchronous commands, each with its own tokio runtime.
//!
//! A future is compiled in the crate that polls it. These functions are not generic, so the server's futures
//! are compiled once, in this library, and not again in the binary.

use crate::config::Config;
use crate::dev::{self, DevArgs};
use crate::kubernetes::pre_stop::{self, StopReason};
use crate::throwaway::Throwaway;
use crate::{probe, server};
use anyhow::anyhow;
use balsa_shell::threads::BLOCKING_THREADS_MAX;
use std::net::SocketAddr;
use tokio::signal::unix::{SignalKind, signal};

/// Runs a node until SIGTERM or SIGINT.
pub fn serve(config: Config) -> anyhow::Result<()> {
    run(async {
        // Operators send SIGHUP to reload certificates. The node reloads them by itself, so this handler only
        // keeps the signal from terminating the process.
        let _hangups = signal(SignalKind::hangup());
        Ok(server::serve(config, terminated()).await?)
    })
}

/// Runs a development cluster until SIGTERM, SIGINT or SIGHUP.
pub fn dev(args: DevArgs) -> anyhow::Result<()> {
    run(async { dev::run(args, terminated_or_hung_up()).await })
}

/// Runs a throwaway node until SIGTERM, SIGINT, SIGHUP or the end of its parent.
pub fn throwaway(node: &Throwaway) -> anyhow::Result<()> {
    run(async { node.run(terminated_or_hung_up()).await })
}

/// Fails unless the node at `address` is ready to serve requests.
pub fn check_ready(address: SocketAddr) -> anyhow::Result<()> {
    run(probe::check_ready(address))
}

/// Waits until the Pod of the node with this configuration may stop.
pub fn pre_stop(config: &Config) -> anyhow::Result<StopReason> {
    run(pre_stop::wait(config))
}

fn run<T>(future: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .max_blocking_threads(BLOCKING_THREADS_MAX)
        .enable_all()
        .build();
    let runtime = runtime.map_err(|error| anyhow!("cannot start threads: {error}"))?;
    let outcome = runtime.block_on(future);
    runtime.shutdown_background(); // exit without waiting for the runtime's remaining tasks
    outcome
}

/// Returns a future that resolves on SIGTERM or SIGINT. The handlers are installed immediately, before the
/// first poll, because PID 1 in a container ignores signals that have no handler.
fn terminated() -> impl Future<Output = ()> {
    let signals = (signal(SignalKind::terminate()), signal(SignalKind::interrupt()));
    async {
        let (Ok(mut terminate), Ok(mut interrupt)) = signals else { return std::future::pending().await };
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    }
}

/// Returns a future that resolves on SIGTERM, SIGINT or SIGHUP (unless SIGHUP is ignored, as under `nohup`).
/// Nodes survive a hangup, so `dev` has to stop them when its terminal closes.
fn terminated_or_hung_up() -> impl Future<Output = ()> {
    let terminated = terminated();
    let hangups = if balsa_sys::ignores_hangups() { None } else { signal(SignalKind::hangup()).ok() };
    async {
        let Some(mut hangups) = hangups else { return terminated.await };
        tokio::select! {
            () = terminated => {}
            _ = hangups.recv() => {}
        }
    }
}
