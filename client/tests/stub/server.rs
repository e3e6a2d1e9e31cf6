//! A stub HTTP server that responds from a script, in order. The last reply is repeated for all further
//! requests. A route gives some of the requests a script of their own.

use balsa_client::wire::problem::{CONTENT_TYPE, Code, Outcome, Problem};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;

/// The stub's reaction to a request that it has received completely.
#[derive(Clone, Debug)]
pub(crate) enum Reply {
    /// Send this HTTP response.
    Whole(String),
    /// Close the connection without a response.
    Close,
    /// Send this HTTP response after a delay.
    Late(String, Duration),
    /// Send a success response with the given body, one byte at a time, with the given pause between bytes.
    Slow(String, Duration),
    /// Never respond.
    Hang,
    /// Send a success response, and close the connection in the middle of its body.
    Half,
    /// Send a success response with part of its body, and then stall.
    HalfThenSilence,
}

const HALF: &[u8] = b"HTTP/1.1 200 OK\r\nbalsa-revision: 1\r\ncontent-length: 100\r\n\r\n{\"del";

impl Reply {
    pub(crate) fn ok(body: &str) -> Reply {
        Reply::response(200, "application/json", body)
    }

    pub(crate) fn events(text: &str) -> Reply {
        Reply::response(200, "text/event-stream", text)
    }

    pub(crate) fn problem(status: u16, code: Code, outcome: Option<Outcome>) -> Reply {
        let problem = Problem {
            kind: format!("urn:balsa:problem:{}", code.as_str()),
            title: code.title().to_owned(),
            status,
            detail: "as the script says".to_owned(),
            code,
            outcome,
            current_revision: (code == Code::PreconditionFailed).then_some(9),
            path: None,
            oldest_revision: (code == Code::Compacted).then_some(12),
            limit_bytes: None,
            checks: Vec::new(),
        };
        Reply::response(status, CONTENT_TYPE, &serde_json::to_string(&problem).unwrap())
    }

    fn response(status: u16, kind: &str, body: &str) -> Reply {
        Reply::Whole(format!(
            "HTTP/1.1 {status} Scripted\r\ncontent-type: {kind}\r\ncontent-length: {}\r\nbalsa-cluster: c1\r\nbalsa-revision: 1\r\n\r\n{body}",
            body.len()
        ))
    }

    /// Delays this reply by `after`.
    pub(crate) fn late(self, after: Duration) -> Reply {
        match self {
            Reply::Whole(text) => Reply::Late(text, after),
            other => other,
        }
    }

    /// Adds a leader hint with this address to the reply.
    pub(crate) fn leader(self, address: &str) -> Reply {
        match self {
            Reply::Whole(text) => {
                Reply::Whole(text.replacen("\r\n\r\n", &format!("\r\nbalsa-leader: {address}\r\n\r\n"), 1))
            }
            other => other,
        }
    }
}

pub(crate) struct Stub {
    address: String,
    heads: watch::Sender<Vec<String>>,
    script: Script,
    routes: Routes,
}

/// A separate script for the requests that contain `pattern` in their head or body.
struct Route {
    pattern: &'static str,
    replies: Vec<Reply>,
    requests: Vec<String>,
}

type Routes = Arc<Mutex<Vec<Route>>>;

/// The stub server's script: the index of the request that gets the first reply, and the list of replies.
type Script = Arc<Mutex<(usize, Vec<Reply>)>>;

impl Stub {
    pub(crate) async fn start(script: impl Into<Vec<Reply>>) -> Stub {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let heads = watch::Sender::new(Vec::new());
        let script = Script::new(Mutex::new((0, script.into())));
        let (seen, followed) = (heads.clone(), script.clone());
        let routes = Routes::default();
        let shared_routes = routes.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(talk(stream, followed.clone(), shared_routes.clone(), seen.clone()));
            }
        });
        Stub { address, heads, script, routes }
    }

    /// Adds a route, or replaces its replies. Of several routes that match, the oldest responds.
    pub(crate) fn route(&self, pattern: &'static str, replies: impl Into<Vec<Reply>>) {
        let route = Route { pattern, replies: replies.into(), requests: Vec::new() };
        let mut routes = self.routes.lock().unwrap();
        match routes.iter().position(|old| old.pattern == pattern) {
            Some(at) => routes[at] = route,
            None => routes.push(route),
        }
    }

    /// Returns the head and body of each request that a route has received.
    pub(crate) fn requests(&self, pattern: &str) -> Vec<String> {
        let routes = self.routes.lock().unwrap();
        routes.iter().find(|route| route.pattern == pattern).unwrap().requests.clone()
    }

    /// Replaces the stub server's scripted replies, starting with the next request.
    pub(crate) fn set_script(&self, script: impl Into<Vec<Reply>>) {
        *self.script.lock().unwrap() = (self.heads.borrow().len(), script.into());
    }

    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// Returns the request line and headers of every request received so far.
    pub(crate) fn heads(&self) -> Vec<String> {
        self.heads.borrow().clone()
    }

    /// Waits until the stub has received `times` requests.
    pub(crate) async fn asked(&self, times: usize) {
        self.heads.subscribe().wait_for(|heads| heads.len() >= times).await.unwrap();
    }
}

/// Returns an address that refuses connections for as long as the returned socket is held. A merely unused
/// port could be taken by another test. Only Linux gets a socket, because on macOS a connection to a bound
/// port hangs.
pub(crate) fn dead_address() -> (Option<TcpSocket>, String) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = socket.local_addr().unwrap().to_string();
    (cfg!(target_os = "linux").then_some(socket), address)
}

async fn talk(mut stream: TcpStream, script: Script, routes: Routes, heads: watch::Sender<Vec<String>>) {
    loop {
        let Some((head, body)) = read_request(&mut stream).await else { return };
        let routed = routed_reply(&routes, format!("{head}{body}"));
        let mut number = 0;
        heads.send_modify(|heads| {
            number = heads.len();
            heads.push(head);
        });
        let reply = routed.unwrap_or_else(|| {
            let (first, replies) = &*script.lock().unwrap();
            replies[number.saturating_sub(*first).min(replies.len() - 1)].clone()
        });
        let written = match reply {
            Reply::Whole(text) => stream.write_all(text.as_bytes()).await,
            Reply::Late(text, after) => {
                tokio::time::sleep(after).await;
                stream.write_all(text.as_bytes()).await
            }
            Reply::Slow(body, pause) => {
                let head =
                    format!("HTTP/1.1 200 OK\r\nbalsa-revision: 1\r\ncontent-length: {}\r\n\r\n", body.len());
                let mut written = stream.write_all(head.as_bytes()).await;
                for byte in body.bytes() {
                    tokio::time::sleep(pause).await;
                    written = written.and(stream.write_all(&[byte]).await);
                }
                written
            }
            Reply::Close => return,
            Reply::Hang => std::future::pending().await,
            Reply::Half => {
                let _ = stream.write_all(HALF).await;
                return;
            }
            Reply::HalfThenSilence => {
                let _ = stream.write_all(HALF).await;
                std::future::pending().await
            }
        };
        if written.is_err() {
            return;
        }
    }
}

fn routed_reply(routes: &Routes, request: String) -> Option<Reply> {
    let mut routes = routes.lock().unwrap();
    let route = routes.iter_mut().find(|route| request.contains(route.pattern))?;
    let reply = route.replies[route.requests.len().min(route.replies.len() - 1)].clone();
    route.requests.push(request);
    Some(reply)
}

/// Returns the head and the body of the next request.
async fn read_request(stream: &mut TcpStream) -> Option<(String, String)> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.ok()?);
    }
    let head = String::from_utf8(head).ok()?;
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let length = length.and_then(|length| length.parse().ok()).unwrap_or(0);
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await.ok()?;
    Some((head, String::from_utf8_lossy(&body).into_owned()))
}
