//! An HTTP proxy that handles one request for each connection, and damages responses.

use balsa_harness::failure::{Context, Outcome};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

/// Longer than any fixed timeout that a command could have for a single request.
const DELAY: Duration = Duration::from_millis(1_200);

#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Fault {
    None,
    Slow,
    /// Delivers only the head of a response.
    Cut,
    /// Delivers nothing of a response.
    Dropped,
}

pub(super) struct Link {
    pub(super) url: String,
    /// The number of requests that had a token.
    pub(super) tokens: Arc<AtomicUsize>,
}

impl Link {
    /// Starts a proxy that sends its requests to each of `targets` in turn. With `spares_reads`, only writes
    /// get the fault.
    pub(super) async fn start(targets: &[&str], fault: Fault, spares_reads: bool) -> Outcome<Link> {
        let listener = TcpListener::bind("127.0.0.1:0").await.context("open a proxy")?;
        let address = listener.local_addr().context("open a proxy")?.to_string();
        let link = Link { url: format!("http://{address}"), tokens: Arc::default() };
        let (targets, tokens) =
            (Vec::from_iter(targets.iter().map(ToString::to_string)), link.tokens.clone());
        tokio::spawn(async move {
            for target in targets.iter().cycle() {
                let Ok((client, _)) = listener.accept().await else { break };
                tokio::spawn(forward(
                    client,
                    target.clone(),
                    address.clone(),
                    fault,
                    spares_reads,
                    tokens.clone(),
                ));
            }
        });
        Ok(link)
    }
}

async fn forward(
    client: TcpStream,
    target: String,
    own: String,
    fault: Fault,
    spares_reads: bool,
    tokens: Arc<AtomicUsize>,
) -> std::io::Result<()> {
    let (mut client, mut server) =
        (BufReader::new(client), BufReader::new(TcpStream::connect(&target).await?));
    let head = read_head(&mut client).await?;
    tokens.fetch_add(usize::from(head.contains("authorization:")), Ordering::Relaxed);
    let length =
        head.lines().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    client.read_exact(&mut body).await?;
    let is_read = head.starts_with("GET") || String::from_utf8_lossy(&body).contains(r#""dry_run":true"#);
    server.write_all(&[head.as_bytes(), b"connection: close\r\n\r\n", &body].concat()).await?;
    // The leader's own address would let the client bypass the proxy.
    let head = read_head(&mut server).await?.replace(&target, &own);
    match if is_read && spares_reads { Fault::None } else { fault } {
        Fault::Dropped => return Ok(()),
        Fault::Cut => return client.write_all(format!("{head}\r\n").as_bytes()).await,
        Fault::Slow => tokio::time::sleep(DELAY).await,
        Fault::None => {}
    }
    client.write_all(format!("{head}\r\n").as_bytes()).await?;
    tokio::io::copy(&mut server, &mut client).await.map(drop)
}

/// Reads the head of a message, without the empty line.
async fn read_head(stream: &mut BufReader<TcpStream>) -> std::io::Result<String> {
    let mut head = String::new();
    while stream.read_line(&mut head).await? > 2 {}
    Ok(head.trim_end().to_owned() + "\r\n")
}
