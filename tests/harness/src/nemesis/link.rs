//! A directed link between two nodes, and the forwarding of a connection over the two links that it uses.
//!
//! The link from a to b affects all data from a to b, no matter which node opened the connection. As with
//! TCP, bytes are never lost in the middle of a stream: a silently cut link holds them back, like a network
//! that drops packets, and delivers them when it is healed.

use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

/// The size of each read from a forwarded connection, and the number of such chunks that may be in transit.
const PIECE_BYTES: usize = 16 << 10;
const PIECES_MAX: usize = 64;

/// The fault state of a network link between two nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LinkState {
    /// Whether and how the link is cut.
    pub cut: Cut,
    /// The latency that the link adds to all data.
    pub delay: Duration,
    /// The bandwidth of each connection over the link, or `None` for no limit.
    pub bytes_per_second: Option<u32>,
}

/// Whether and how a network link is cut.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Cut {
    /// The link delivers all data.
    #[default]
    Whole,
    /// The link delivers no data, and its connections report no error.
    Silent,
    /// Existing and new connections over the link are closed.
    Broken,
}

/// A directed link. Clones refer to the same link.
#[derive(Clone, Debug)]
pub struct Link(watch::Sender<LinkState>);

impl Default for Link {
    fn default() -> Link {
        Link(watch::Sender::new(LinkState::default()))
    }
}

impl Link {
    /// Sets the link's fault state.
    pub fn set(&self, link_state: LinkState) {
        self.0.send_replace(link_state);
    }

    /// Removes all faults from the link.
    pub fn heal(&self) {
        self.set(LinkState::default());
    }

    /// Cuts the link silently.
    pub fn cut(&self) {
        self.set(LinkState { cut: Cut::Silent, ..LinkState::default() });
    }
}

/// The target to which a proxy forwards connections, and the links that they cross.
#[derive(Clone, Debug)]
pub struct Route {
    /// The link from the connecting node to the target node.
    pub there: Link,
    /// The link from the target node back to the connecting node.
    pub back: Link,
    /// The address of the target, as `host:port`.
    pub target: String,
}

/// An error that closes both directions of a connection immediately.
struct Broke;

/// A chunk of data in transit on a link, with its timestamp. An empty chunk marks the end of the stream.
type Piece = (Instant, Vec<u8>);

/// Forwards a connection until both directions have ended or one of them has broken.
pub async fn forward(near: TcpStream, route: Route) {
    let carry = async {
        // A connection can only be opened if data gets through in both directions.
        for link in [&route.there, &route.back] {
            passes(&mut link.0.subscribe()).await?;
        }
        let far = TcpStream::connect(&route.target).await.map_err(|_| Broke)?;
        let _ = (near.set_nodelay(true), far.set_nodelay(true)); // Failing to set `TCP_NODELAY` only affects latency.
        let ((near_in, near_out), (far_in, far_out)) = (near.into_split(), far.into_split());
        tokio::try_join!(pipe(near_in, far_out, &route.there), pipe(far_in, near_out, &route.back))
    };
    tokio::select! {
        _ = carry => {}
        () = broken(&route.there) => {}
        () = broken(&route.back) => {}
    }
}

async fn broken(link: &Link) {
    // Waiting cannot fail, because the link owns the watch channel's sender.
    let _ = link.0.subscribe().wait_for(|link_state| link_state.cut == Cut::Broken).await;
}

/// Waits until the link is no longer cut.
async fn passes(link_state: &mut watch::Receiver<LinkState>) -> Result<(), Broke> {
    link_state.wait_for(|link_state| link_state.cut == Cut::Whole).await.map(|_| ()).map_err(|_| Broke)
}

async fn pipe(from: OwnedReadHalf, to: OwnedWriteHalf, link: &Link) -> Result<(), Broke> {
    let (sender, receiver) = mpsc::channel(PIECES_MAX);
    tokio::try_join!(take(from, sender), give(receiver, to, link.0.subscribe())).map(|_| ())
}

async fn take(mut from: OwnedReadHalf, pieces: mpsc::Sender<Piece>) -> Result<(), Broke> {
    let mut buffer = vec![0; PIECE_BYTES];
    loop {
        let length = from.read(&mut buffer).await.map_err(|_| Broke)?;
        pieces.send((Instant::now(), buffer[..length].to_vec())).await.map_err(|_| Broke)?;
        if length == 0 {
            return Ok(());
        }
    }
}

async fn give(
    mut pieces: mpsc::Receiver<Piece>,
    mut to: OwnedWriteHalf,
    mut link_state: watch::Receiver<LinkState>,
) -> Result<(), Broke> {
    while let Some((came, piece)) = pieces.recv().await {
        let LinkState { delay, bytes_per_second, .. } = *link_state.borrow();
        let slow = bytes_per_second.map(|rate| Duration::from_secs(1) * piece.len() as u32 / rate.max(1));
        let due = (came + delay).max(Instant::now() + slow.unwrap_or_default());
        if due > Instant::now() {
            tokio::time::sleep_until(due).await;
        }
        passes(&mut link_state).await?;
        match piece.is_empty() {
            true => to.shutdown().await.map_err(|_| Broke)?,
            false => to.write_all(&piece).await.map_err(|_| Broke)?,
        }
    }
    Ok(())
}
