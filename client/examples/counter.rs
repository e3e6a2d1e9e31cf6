//! Increments a counter with compare-and-swap, which is safe when several clients do so concurrently.
//!
//! Run `cargo run -p balsa-client --example counter` with a cluster at `BALSA_ENDPOINTS`. The default is the
//! cluster that `cargo run --release -- dev` starts.

use balsa_client::{Client, WriteError};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let endpoints = std::env::var("BALSA_ENDPOINTS");
    let endpoints = endpoints.unwrap_or_else(|_| "http://127.0.0.1:3000,http://127.0.0.1:3001".to_owned());
    let client = Client::connect(&endpoints)?;
    loop {
        let seen = client.get("example/counter").await?;
        let count = seen.as_ref().map_or(Ok(0), |item| item.json::<u64>())?;
        let writing = client.put("example/counter", &(count + 1));
        let written = match &seen {
            Some(item) => writing.if_revision(item.revision).await,
            None => writing.if_absent().await,
        };
        match written {
            Ok(done) => {
                println!("counted to {} at revision {}", count + 1, done.revision);
                return Ok(());
            }
            // Another client changed the counter first, so read it again.
            Err(error) if error.current_revision().is_some() => {}
            // The increment may have been applied. An exact counter must find out before it retries.
            Err(error @ WriteError::Unknown(_)) => return Err(error.into()),
            Err(error) => return Err(error.into()),
        }
    }
}
