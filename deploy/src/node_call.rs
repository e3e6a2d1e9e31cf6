//! Requests to the nodes in their Pods, from wherever `kubectl` works.
//!
//! They go through a port-forward, where the node takes the caller for an administrator (`local_access`), or else the token in
//! `BALSA_TOKEN` or `BALSA_TOKEN_FILE`. Where Kubernetes does not grant that, they go through the API server's proxy, which passes on
//! no token: that is enough for a cluster that serves everybody.

use crate::context::{Context, failed};
use crate::{Failure, Outcome};
use balsa_wire::access::Security;
use balsa_wire::cluster::{ClusterAnswer, TransferLeadership};
use balsa_wire::secrets;
use balsa_wire::verdict::Diagnostics;
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use http::{Method, Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use kube::client::Body;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::fmt::Display;
use std::time::Duration;

/// How long a node may take to answer.
const NODE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to wait for the next bytes of a long answer.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// A long answer of a node, read as it arrives.
pub struct Stream {
    body: UnsyncBoxBody<Bytes, Failure>,
    pod: String,
}

impl Stream {
    /// The next bytes, or `None` at the end.
    pub async fn next(&mut self) -> Outcome<Option<Bytes>> {
        loop {
            let frame = tokio::time::timeout(STALL_TIMEOUT, self.body.frame()).await;
            let frame = frame.map_err(|_| Failure(format!("the answer of {} stalled", self.pod)))?;
            match frame.transpose()? {
                None => return Ok(None),
                Some(frame) => {
                    if let Ok(bytes) = frame.into_data() {
                        return Ok(Some(bytes));
                    }
                }
            }
        }
    }
}

impl Context {
    /// Asks a node for its view of the cluster.
    pub async fn ask(&self, ordinal: u32) -> Outcome<(ClusterAnswer, Diagnostics)> {
        #[derive(Deserialize)]
        struct View {
            #[serde(flatten)]
            cluster: ClusterAnswer,
            #[serde(default)]
            diagnostics: Diagnostics,
        }
        let View { cluster, diagnostics } = self.view(ordinal).await?;
        Ok((cluster, diagnostics))
    }

    /// Asks a node who can reach the cluster. `None`: its build knows nothing of that, so everybody can.
    pub async fn ask_security(&self, ordinal: u32) -> Outcome<Option<Security>> {
        #[derive(Deserialize)]
        struct Part {
            security: Option<Security>,
        }
        Ok(self.view::<Part>(ordinal).await?.security)
    }

    async fn view<T: DeserializeOwned>(&self, ordinal: u32) -> Outcome<T> {
        let text = self.call(ordinal, Method::GET, "v1/cluster", Vec::new()).await?;
        serde_json::from_slice(&text).map_err(|error| failed("parse a node's answer", &error))
    }

    /// Asks the node at `ordinal` to hand leadership to the member `to`.
    pub async fn transfer(&self, ordinal: u32, to: &str) -> Outcome<()> {
        let wanted = TransferLeadership { to: Some(to.to_owned()) };
        let body = serde_json::to_vec(&wanted).map_err(|error| failed("write a request", &error))?;
        self.call(ordinal, Method::POST, "v1/cluster/transfer-leadership", body).await.map(drop)
    }

    async fn call(&self, ordinal: u32, method: Method, path: &str, body: Vec<u8>) -> Outcome<Bytes> {
        let whole = async {
            let mut stream = self.request(ordinal, method, path, body).await?;
            let mut answer = Vec::new();
            while let Some(bytes) = stream.next().await? {
                answer.extend_from_slice(&bytes);
            }
            Ok(answer.into())
        };
        let silent = |_| {
            let pod = self.pod_name(ordinal);
            Failure(format!("{pod} did not answer within {} s", NODE_TIMEOUT.as_secs()))
        };
        tokio::time::timeout(NODE_TIMEOUT, whole).await.map_err(silent)?
    }

    /// Requests something that may be long, and returns the answer as it arrives.
    pub async fn open(&self, ordinal: u32, path: &str) -> Outcome<Stream> {
        let answered =
            tokio::time::timeout(STALL_TIMEOUT, self.request(ordinal, Method::GET, path, Vec::new())).await;
        let pod = self.pod_name(ordinal);
        answered.map_err(|_| Failure(format!("{pod} did not answer within {} s", STALL_TIMEOUT.as_secs())))?
    }

    /// The answer to a request, if the node grants it.
    async fn request(&self, ordinal: u32, method: Method, path: &str, body: Vec<u8>) -> Outcome<Stream> {
        let pod = self.pod_name(ordinal);
        let (status, mut stream) = match self.forwarded(&pod, &method, path, body.clone()).await? {
            Some(answer) => stream_of(answer, &pod),
            None => {
                let (namespace, port) = (&self.namespace, self.port);
                let uri = format!("/api/v1/namespaces/{namespace}/pods/{pod}:{port}/proxy/{path}");
                let request =
                    Request::builder().method(method).uri(uri).header(CONTENT_TYPE, "application/json");
                let request =
                    request.body(Body::from(body)).map_err(|error| failed("make a request", &error))?;
                let answered = self.client.send(request).await;
                stream_of(answered.map_err(|error| failed(&format!("ask {pod}"), &error))?, &pod)
            }
        };
        if status.is_success() {
            return Ok(stream);
        }
        let said = stream.next().await?.unwrap_or_default();
        Err(Failure(format!("{} answered {status}: {}", stream.pod, String::from_utf8_lossy(&said))))
    }

    /// The answer through a port-forward; `None`: Kubernetes opens none.
    async fn forwarded(
        &self,
        pod: &str,
        method: &Method,
        path: &str,
        body: Vec<u8>,
    ) -> Outcome<Option<Response<Incoming>>> {
        let Ok(mut forwarder) = self.pods().portforward(pod, &[self.port]).await else { return Ok(None) };
        let Some(stream) = forwarder.take_stream(self.port) else { return Ok(None) };
        let mut request = Request::builder()
            .method(method)
            .uri(format!("/{path}"))
            .header(HOST, "localhost")
            .header(CONTENT_TYPE, "application/json");
        if let Some(token) = token(|name| std::env::var(name).ok())? {
            request = request.header(AUTHORIZATION, format!("Bearer {token}"));
        }
        let request =
            request.body(Full::new(Bytes::from(body))).map_err(|error| failed("make a request", &error))?;
        let broke = |error: hyper::Error| failed(&format!("ask {pod}"), &error);
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(broke)?;
        tokio::spawn(async move {
            let _ = connection.await; // its end is seen where the answer is read
            drop(forwarder);
        });
        sender.send_request(request).await.map(Some).map_err(broke)
    }
}

/// The token in these variables, as `balsa` reads them. A file is read for each request, because it may be replaced.
fn token(variable: impl Fn(&str) -> Option<String>) -> Outcome<Option<String>> {
    let has_text = |text: &String| !text.trim().is_empty();
    let (place, found) = match ["BALSA_TOKEN", "BALSA_TOKEN_FILE"].map(|name| variable(name).filter(has_text))
    {
        [Some(token), _] => ("BALSA_TOKEN".to_owned(), Ok(token.into_bytes())),
        [None, Some(file)] => (file.clone(), std::fs::read(file)),
        [None, None] => return Ok(None),
    };
    let doing = secrets::masked(&format!("read the token in {place}"));
    let found = found.map_err(|error| failed(&doing, &error))?;
    secrets::token_in(&found).map(Some).map_err(|why| failed(&doing, &why))
}

fn stream_of<B>(answer: Response<B>, pod: &str) -> (StatusCode, Stream)
where
    B: hyper::body::Body<Data = Bytes, Error: Display> + Send + 'static,
{
    let doing = format!("read the answer of {pod}");
    let (status, body) = (answer.status(), answer.into_body());
    let body = body.map_err(move |error| failed(&doing, &error)).boxed_unsync();
    (status, Stream { body, pod: pod.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_given_or_in_a_file() {
        let of = |given: &str, file: &str| {
            token(|name| Some(if name == "BALSA_TOKEN" { given } else { file }.into()))
        };
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "\u{FEFF}filed\r\n").unwrap();
        let path = file.path().display().to_string();
        assert_eq!(of("given", &path), Ok(Some("given".into())));
        assert_eq!(of("", &path), Ok(Some("filed".into())));
        assert_eq!(of("", ""), Ok(None));
        drop(file);
        assert!(of("", &path).unwrap_err().to_string().contains(&path));
    }
}
