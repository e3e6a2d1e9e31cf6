//! A connection of the load generator: persistent HTTP/1.1 through hyper, with one request at a time and no
//! background task.

use super::requests::{HTTPS, Prepared};
use crate::credentials::ca_from_environment;
use crate::error::SetupError;
use crate::trust::tls_config;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::Request;
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use std::future::{Future, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::sync::{Arc, LazyLock};
use std::task::Poll;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

/// The reason why a request got no response.
#[derive(Debug, thiserror::Error)]
pub(super) enum RequestError {
    #[error("no connection: {0}")]
    Connect(#[from] std::io::Error),
    #[error("{0}")]
    Http(#[from] hyper::Error),
    #[error("the connection ended")]
    Ended,
}

/// A response with its complete body.
#[derive(Debug)]
pub(super) struct BenchResponse {
    pub(super) status: u16,
    pub(super) body: Bytes,
}

/// An open HTTP/1.1 connection to a benchmark target.
pub(super) struct Connection {
    sender: SendRequest<Full<Bytes>>,
    driver: Pin<Box<http1::Connection<TokioIo<Stream>, Full<Bytes>>>>,
}

trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// A TCP or TLS stream.
type Stream = Box<dyn Duplex>;

/// Returns the TLS connector, which all connections share.
fn connector() -> Result<&'static TlsConnector, &'static SetupError> {
    static CONNECTOR: LazyLock<Result<TlsConnector, SetupError>> =
        LazyLock::new(|| Ok(TlsConnector::from(Arc::new(tls_config(Some(&ca_from_environment()?))?))));
    CONNECTOR.as_ref()
}

async fn dial(endpoint: &str) -> io::Result<Stream> {
    let tls_address = endpoint.strip_prefix(HTTPS);
    let (host, port) = balsa_wire::address::host_and_port(tls_address.unwrap_or(endpoint))
        .map(|(host, port)| (host.to_owned(), port))
        .ok_or_else(|| io::Error::other(format!("{endpoint} is not HOST:PORT")))?;

    let name = host.clone();
    let found = tokio::task::spawn_blocking(move || balsa_sys::lookup_host(&name, port)).await??;
    let stream = TcpStream::connect(&found[..]).await?;
    stream.set_nodelay(true)?;
    if tls_address.is_none() {
        return Ok(Box::new(stream));
    }

    let name = ServerName::try_from(host).map_err(io::Error::other)?;
    let connector = connector().map_err(io::Error::other)?;
    Ok(Box::new(connector.connect(name, stream).await?))
}

impl Connection {
    /// Connects to `endpoint`, which is `HOST:PORT` or `https://HOST:PORT`.
    pub(super) async fn open(endpoint: &str) -> Result<Connection, RequestError> {
        let (sender, driver) = http1::handshake(TokioIo::new(dial(endpoint).await?)).await?;
        Ok(Connection { sender, driver: Box::pin(driver) })
    }

    /// Sends one request and reads the whole response.
    pub(super) async fn exchange(&mut self, prepared: &Prepared) -> Result<BenchResponse, RequestError> {
        let Connection { sender, driver } = self;
        let mut request = Request::new(Full::new(prepared.body.clone()));
        *request.method_mut() = prepared.method.clone();
        *request.uri_mut() = prepared.uri.clone();
        *request.headers_mut() = prepared.headers.clone();

        let mut responding = pin!(async {
            sender.ready().await?;
            let response = sender.send_request(request).await?;
            let status = response.status().as_u16();
            Ok(BenchResponse { status, body: read_body(response.into_body()).await? })
        });

        // Poll hyper's request future and its connection driver in the same task, to avoid a cross-task
        // wakeup per request.
        poll_fn(|cx| {
            if let Poll::Ready(responded) = responding.as_mut().poll(cx) {
                return Poll::Ready(responded);
            }
            // The driver may deliver the response as it ends, so the request is polled again after it.
            let ended = driver.as_mut().poll(cx);
            match (responding.as_mut().poll(cx), ended) {
                (Poll::Pending, Poll::Ready(ended)) => Poll::Ready(Err(match ended {
                    Ok(()) => RequestError::Ended,
                    Err(error) => error.into(),
                })),
                (responded, _) => responded,
            }
        })
        .await
    }
}

/// Reads a response body, without copying it if it arrives in a single frame.
async fn read_body(mut body: Incoming) -> Result<Bytes, hyper::Error> {
    let mut first = Bytes::new();
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame?.into_data() else { continue };
        if !first.is_empty() {
            let rest = body.collect().await?.to_bytes();
            return Ok([first, data, rest].concat().into());
        }
        first = data;
    }
    Ok(first)
}
