//! A very light load generator: raw HTTP/1.1 in a closed loop on many connections, with requests written from one buffer.
//!
//! Keys are numbered, and each value is computed from its key. So any number of keys can be checked without a list of what
//! was written. There are no retries: an unexpected answer ends the load.

use crate::failure::{Context, Failure, Outcome, ensure};
use crate::random::Random;
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

/// Bytes of a value.
pub const VALUE_BYTES: usize = 256;
/// How long to wait for an answer.
const PATIENCE: Duration = Duration::from_secs(20);
/// The longest head of an answer.
const HEAD_BYTES_MAX: usize = 16 << 10;

/// The name of a key.
pub fn key(number: u64) -> String {
    format!("key-{number:010}")
}

/// The value of a key in a round of writes.
pub fn value(number: u64, round: u64, into: &mut Vec<u8>) {
    into.clear();
    let mut random = Random::new(number ^ (round << 48));
    while into.len() < VALUE_BYTES {
        // Each random number gives sixteen hexadecimal digits, so that values do not compress well.
        let _ = write!(into, "{:016x}", random.draw());
    }
}

/// Writes `bytes` random bytes that follow from the key and the round.
fn incompressible_value(number: u64, round: u64, bytes: usize, into: &mut Vec<u8>) {
    into.clear();
    let mut random = Random::new(number ^ (round << 48));
    while into.len() < bytes {
        into.extend_from_slice(&random.draw().to_le_bytes());
    }
    into.truncate(bytes);
}

/// The operation for each key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// Put the value of this round.
    Put {
        /// The round.
        round: u64,
    },
    /// Put random bytes, which differ in each round.
    PutIncompressible {
        /// The round.
        round: u64,
        /// The size of each value.
        bytes: usize,
    },
    /// Put the value of round 0, with a time to live.
    PutEnding {
        /// How long the key lasts.
        ttl: Duration,
    },
    /// Get it from the local state of a node, and compare it with the value of this round.
    GetStale {
        /// The round.
        round: u64,
    },
}

/// The keys that a load uses.
#[derive(Clone, Debug)]
pub enum Keys {
    /// Each of these once, in order.
    Each(std::ops::Range<u64>),
    /// Each of these once, in the given order.
    Listed(Arc<[u64]>),
    /// Random keys below this number, until the time is up.
    Random {
        /// The number of keys.
        below: u64,
        /// The duration.
        lasts: Duration,
    },
}

/// The results of a load.
#[derive(Clone, Copy, Debug, Default)]
pub struct Done {
    /// Requests with the expected answer.
    pub requests: u64,
    /// The duration of the load.
    pub took: Duration,
    /// The duration of the longest request.
    pub longest: Duration,
}

impl Done {
    /// Requests per second.
    pub fn per_second(&self) -> f64 {
        self.requests as f64 / self.took.as_secs_f64().max(1e-9)
    }

    /// Combines the results of two loads.
    #[must_use]
    pub fn and(self, other: Done) -> Done {
        Done {
            requests: self.requests + other.requests,
            took: self.took + other.took,
            longest: self.longest.max(other.longest),
        }
    }
}

/// Runs a load on `connections` connections, spread over the nodes at `addresses`.
pub async fn run(addresses: &[String], connections: usize, work: Work, keys: Keys) -> Outcome<Done> {
    let started = Instant::now();
    let next = Arc::new(AtomicU64::new(match &keys {
        Keys::Each(range) => range.start,
        Keys::Listed(_) | Keys::Random { .. } => 0,
    }));
    let mut tasks = JoinSet::new();
    for number in 0..connections {
        let address = addresses[number % addresses.len()].clone();
        let (next, keys) = (Arc::clone(&next), keys.clone());
        tasks.spawn(async move {
            let mut connection = Raw::open(&address).await?;
            let mut random = Random::new(number as u64);
            let (mut requests, mut longest) = (0, Duration::ZERO);
            loop {
                let key = match &keys {
                    Keys::Each(range) => {
                        Some(next.fetch_add(1, Ordering::Relaxed)).filter(|at| *at < range.end)
                    }
                    Keys::Listed(list) => list.get(next.fetch_add(1, Ordering::Relaxed) as usize).copied(),
                    Keys::Random { below, lasts } => {
                        (started.elapsed() < *lasts).then(|| random.below(*below))
                    }
                };
                let Some(key) = key else { return Ok::<_, Failure>((requests, longest)) };
                let asked = Instant::now();
                connection.carry_out(work, key).await?;
                longest = longest.max(asked.elapsed());
                requests += 1;
            }
        });
    }
    let mut done = Done::default();
    while let Some(ended) = tasks.join_next().await {
        let (requests, longest) = ended.context("run a load's connection")??;
        done = done.and(Done { requests, took: Duration::ZERO, longest });
    }
    Ok(Done { took: started.elapsed(), ..done })
}

/// A connection with its buffers.
pub(super) struct Raw {
    address: String,
    stream: TcpStream,
    request: Vec<u8>,
    answer: Vec<u8>,
    value: Vec<u8>,
}

impl Raw {
    pub(super) async fn open(address: &str) -> Outcome<Raw> {
        let stream = TcpStream::connect(address).await.context(format!("connect to {address}"))?;
        let _ = stream.set_nodelay(true); // without it, requests are only slower
        Ok(Raw {
            address: address.to_string(),
            stream,
            request: Vec::new(),
            answer: Vec::with_capacity(4 << 10),
            value: Vec::with_capacity(VALUE_BYTES),
        })
    }

    async fn carry_out(&mut self, work: Work, number: u64) -> Outcome<()> {
        let (status, body) = self.ask(work, number).await?;
        let said = &self.answer[body];
        ensure(status == 200, || {
            let said = String::from_utf8_lossy(said);
            format!("{work:?} of {} at {} was answered {status} {said}", key(number), self.address)
        })?;
        ensure(!matches!(work, Work::GetStale { .. }) || *said == self.value[..], || {
            let said = String::from_utf8_lossy(said);
            format!("{work:?} of {} at {} returned a wrong value: {said}", key(number), self.address)
        })
    }

    /// Sends a request, and returns the status of the answer and the position of its body in `answer`, whatever the status.
    pub(super) async fn ask(&mut self, work: Work, number: u64) -> Outcome<(u16, std::ops::Range<usize>)> {
        let key = key(number);
        self.request.clear();
        match work {
            Work::Put { round } | Work::GetStale { round } => value(number, round, &mut self.value),
            Work::PutEnding { .. } => value(number, 0, &mut self.value),
            Work::PutIncompressible { round, bytes } => {
                incompressible_value(number, round, bytes, &mut self.value)
            }
        }
        let length = self.value.len();
        let ttl = match work {
            Work::PutEnding { ttl } => format!("?ttl={}ms", ttl.as_millis()),
            _ => String::new(),
        };
        let written = match work {
            Work::Put { .. } | Work::PutIncompressible { .. } | Work::PutEnding { .. } => write!(
                self.request,
                "PUT /v1/kv/{key}{ttl} HTTP/1.1\r\nhost: h\r\ncontent-type: text/plain\r\ncontent-length: {length}\r\n\r\n"
            ),
            Work::GetStale { .. } => {
                write!(self.request, "GET /v1/kv/{key}?consistency=stale&raw HTTP/1.1\r\nhost: h\r\n\r\n")
            }
        };
        written.context("write a request")?;
        if !matches!(work, Work::GetStale { .. }) {
            self.request.extend_from_slice(&self.value);
        }
        let exchanged = tokio::time::timeout(PATIENCE, self.exchange()).await;
        let what = format!("{work:?} of {key} at {}", self.address);
        exchanged.context(format!("get an answer to {what}"))?.context(&what)
    }

    /// Sends the prepared request, and returns the status of the answer and the position of its body in `answer`.
    async fn exchange(&mut self) -> std::io::Result<(u16, std::ops::Range<usize>)> {
        self.stream.write_all(&self.request).await?;
        self.answer.clear();
        let end = loop {
            self.read_more().await?;
            if let Some(at) = self.answer.windows(4).position(|bytes| bytes == b"\r\n\r\n") {
                break at + 4;
            }
            if self.answer.len() > HEAD_BYTES_MAX {
                return Err(std::io::Error::other("the head of the answer is too long"));
            }
        };
        let head = String::from_utf8_lossy(&self.answer[..end]).into_owned();
        let status = head.get(9..12).and_then(|status| status.parse().ok());
        let length = head.lines().find_map(|line| {
            let (name, value) = line.split_once(':')?;
            name.eq_ignore_ascii_case("content-length").then(|| value.trim().parse::<usize>().ok()).flatten()
        });
        let (Some(status), Some(length)) = (status, length) else {
            return Err(std::io::Error::other(format!("the answer has no status or no length: {head}")));
        };
        while self.answer.len() < end + length {
            self.read_more().await?;
        }
        Ok((status, end..end + length))
    }

    async fn read_more(&mut self) -> std::io::Result<()> {
        match self.stream.read_buf(&mut self.answer).await? {
            0 => Err(std::io::Error::other("the connection was closed")),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_follows_from_its_key_and_round() {
        let (mut one, mut other) = (Vec::new(), Vec::new());
        value(7, 0, &mut one);
        value(7, 0, &mut other);
        assert_eq!((one.len(), &one), (VALUE_BYTES, &other));
        value(7, 1, &mut other);
        assert_ne!(one, other);
    }
}
