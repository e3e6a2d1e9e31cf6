//! The baseline server, which measures the overhead of HTTP itself. It reads the request body and returns
//! 60 bytes, using the settings of the node's HTTP server (`node/http/src/connection.rs`), in a separate
//! process.
//!
//! The server exits when its standard input closes, so it never outlives its parent.

use super::requests::BASELINE_RESPONSE;
use super::{Failure, Kind, Target};
use axum::Router;
use axum::http::header::{CONTENT_TYPE, HeaderValue};
use axum::response::Response;
use bytes::Bytes;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use std::io::BufRead;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use tokio::net::{TcpListener, TcpStream};

/// The hidden subcommand of `balsa` that runs the baseline server.
pub const SUBCOMMAND: &str = "bench-baseline";

/// The maximum size of a request's headers, the same as in a Balsa node's HTTP server.
const HEAD_BYTES_MAX: usize = 128 * 1024;

/// The benchmark's no-op baseline server, running as a child process. Dropping this value kills the process.
#[derive(Debug)]
pub struct Baseline {
    child: Child,
    address: String,
}

impl Baseline {
    /// Starts the baseline server on a free port. `program` is the path of the `balsa` binary.
    pub fn start(program: &Path) -> Result<Baseline, Failure> {
        let failed = |error| Failure(format!("cannot start {} {SUBCOMMAND}: {error}", program.display()));
        let mut command = Command::new(program);
        command.arg(SUBCOMMAND).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().map_err(failed)?;

        let mut address = String::new();
        let stdout = child.stdout.take().map(std::io::BufReader::new);
        let read = stdout.map_or(Ok(0), |mut stdout| stdout.read_line(&mut address));

        // Create the guard before checking the result, so that an error kills the process.
        let baseline = Baseline { child, address: address.trim().to_owned() };
        match read {
            Ok(_) if !baseline.address.is_empty() => Ok(baseline),
            Ok(_) => Err(Failure(format!("{} {SUBCOMMAND} did not print its address", program.display()))),
            Err(error) => Err(failed(error)),
        }
    }

    /// Returns the server's address, as `host:port`.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns the server's process ID.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }
}

impl From<&Baseline> for Target {
    fn from(baseline: &Baseline) -> Target {
        let pids = if cfg!(target_os = "linux") { vec![baseline.pid()] } else { Vec::new() };
        Target { kind: Kind::Baseline, endpoints: vec![baseline.address.clone()], pids }
    }
}

impl Drop for Baseline {
    fn drop(&mut self) {
        let _ = self.child.kill(); // the child process may have exited already
        let _ = self.child.wait();
    }
}

/// Runs the baseline server on a free loopback port, prints its address, and returns when standard input
/// ends.
pub async fn serve() -> std::io::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    println!("{}", listener.local_addr()?);
    let router = Router::new().fallback(respond);

    let ended = tokio::task::spawn_blocking(|| std::io::copy(&mut std::io::stdin(), &mut std::io::sink()));
    let mut ended = std::pin::pin!(ended);
    loop {
        tokio::select! {
            accepted = listener.accept() => drop(tokio::spawn(serve_connection(accepted?.0, router.clone()))),
            // Standard input has closed, so the parent process is gone.
            _ = &mut ended => return Ok(()),
        }
    }
}

/// Serves one connection of the baseline server with a Balsa node's HTTP settings, but without a node's
/// limits.
async fn serve_connection(stream: TcpStream, router: Router) {
    let _ = stream.set_nodelay(true);
    let mut http = http1::Builder::new();
    http.half_close(true).max_buf_size(HEAD_BYTES_MAX).header_read_timeout(None);
    let service = TowerToHyperService::new(router);
    // Ignore connection errors: the load generator reports them.
    let _ = http.serve_connection(TokioIo::new(stream), service).await;
}

/// Returns the baseline server's fixed response. The `Bytes` extractor makes axum read the whole request body
/// first.
async fn respond(_body: Bytes) -> Response {
    let mut response = Response::new(Bytes::from_static(BASELINE_RESPONSE).into());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}
