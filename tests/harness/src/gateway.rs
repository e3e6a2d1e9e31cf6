//! A client of the etcd API's JSON gateway, and clients that do not read their responses.

use crate::cluster::{Cluster, WAIT_TIMEOUT};
use crate::failure::{Context, Outcome};
use crate::http::{Request, Response, send};
use balsa_wire::base64::encode;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpSocket, TcpStream};

/// The size of the values that [`Cluster::fill`] writes.
pub const FILL_BYTES: usize = 250_000;

/// Calls a method, such as `kv/put`.
pub async fn call(address: &str, method: &str, body: &Value) -> Outcome<Response> {
    let request =
        Request { method: "POST", path: &format!("/v3/{method}"), headers: &[], body: &body.to_string() };
    send(address, request, WAIT_TIMEOUT).await.context(method)
}

/// Returns the request fields that select the keys below `directory/`.
pub fn range(directory: &str) -> Value {
    json!({"key": encode(format!("{directory}/").as_bytes()), "range_end": encode(format!("{directory}0").as_bytes())})
}

/// Parses a 64-bit number, which the gateway sends as a string and omits if it is 0.
pub fn number(field: &Value) -> u64 {
    field.as_str().and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// Sends a request to either API, and returns the connection, unread, once the response has begun. The
/// request is HTTP/1.0, so the response is not chunked.
pub async fn stall(address: &str, method_and_path: &str, body: &str) -> Outcome<TcpStream> {
    let address = address.parse().context("parse an address")?;
    let sending = async {
        let socket = TcpSocket::new_v4()?;
        socket.set_recv_buffer_size(64 << 10)?;
        let mut stream = socket.connect(address).await?;
        let request = format!(
            "{method_and_path} HTTP/1.0\r\nHost: {address}\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes()).await?;
        tokio::time::timeout(WAIT_TIMEOUT, stream.peek(&mut [0])).await??;
        std::io::Result::Ok(stream)
    };
    sending.await.context(method_and_path)
}

impl Cluster {
    /// Returns the address of a node's etcd API.
    pub fn etcd_address(&self, node: usize) -> Outcome<String> {
        self.argument(node, "--etcd-listen")
    }

    /// Calls a method of a node's etcd API, which must succeed.
    pub async fn etcd(&self, node: usize, method: &str, body: &Value) -> Outcome<Value> {
        call(&self.etcd_address(node)?, method, body).await?.ensure_success(method)?.json()
    }

    /// Writes `count` values of [`FILL_BYTES`] below `directory/`.
    pub async fn fill(&self, directory: &str, count: usize) -> Outcome<()> {
        let client = balsa_client::Client::builder()
            .endpoints(self.addresses())
            .timeout(WAIT_TIMEOUT)
            .build()
            .context("connect")?;
        for number in 0..count {
            client
                .put_raw(format!("{directory}/{number}"), "text/plain", vec![b'x'; FILL_BYTES])
                .await
                .context("write a value")?;
        }
        Ok(())
    }
}
