//! The Rust worker of `bench.py`.

use anyhow::{Context as _, Result, bail, ensure};
use balsa_client::Client;
use cpu_time::ProcessTime;
use futures_util::future::try_join_all;
use std::env;

const TASKS: usize = 64;
/// The bytes that one task transfers in one measurement, unless that takes more than [`CALLS_MAX`] calls.
const TASK_BYTES: usize = 512 << 10;
const CALLS_MAX: usize = 100;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["cost", store, endpoint, size] => {
            let value: Vec<u8> = std::iter::repeat_with(|| fastrand::u8(..)).take(size.parse()?).collect();
            if store == "balsa" { balsa(endpoint, &value).await } else { etcd(endpoint, &value).await }
        }
        ["failover", endpoints] => failover(endpoints).await,
        _ => bail!("bench.py describes the arguments"),
    }
}

async fn balsa(endpoint: &str, value: &[u8]) -> Result<()> {
    let mut builder = Client::builder().endpoints([endpoint]);
    if let (Ok(ca), Ok(token)) = (env::var("BALSA_CA"), env::var("BALSA_TOKEN")) {
        builder = builder.ca(std::fs::read(ca)?).token(token);
    }
    let client = builder.build()?;

    let get = async |key: &str| Ok(client.get(key).raw().await?.context("no key")?.bytes == value);
    let put = async |key: &str| Ok(client.put_raw(key, "application/octet-stream", value.to_vec()).await?.revision > 0);
    measure(get, put, value).await
}

async fn etcd(endpoint: &str, value: &[u8]) -> Result<()> {
    let client = etcd_client::Client::connect([endpoint], None).await?.kv_client();
    let get = async |key: &str| Ok(client.clone().get(key, None).await?.kvs()[0].value() == value);
    let put = async |key: &str| Ok(client.clone().put(key, value, None).await?.header().is_some());
    measure(get, put, value).await
}

/// Prints the cost of two calls, each of which returns whether its result is correct.
async fn measure(
    get: impl AsyncFn(&str) -> Result<bool>,
    put: impl AsyncFn(&str) -> Result<bool>,
    value: &[u8],
) -> Result<()> {
    let times = CALLS_MAX.min(TASK_BYTES / value.len());
    cpu_us(&put, times).await?;
    println!("{} {}", cpu_us(&get, times).await?, cpu_us(&put, times).await?);
    Ok(())
}

async fn cpu_us(call: &impl AsyncFn(&str) -> Result<bool>, times: usize) -> Result<f64> {
    let repeat = async |task| {
        let key = format!("bench/{task}");
        for _ in 0..times {
            ensure!(call(&key).await?, "a wrong result for {key}");
        }
        Ok(())
    };

    let started = ProcessTime::now();
    try_join_all((0..TASKS).map(repeat)).await?;
    Ok(started.elapsed().as_secs_f64() * 1e6 / (TASKS * times) as f64)
}

async fn failover(endpoints: &str) -> Result<()> {
    let client = Client::connect(endpoints)?;
    client.put("a", &1).await?;
    println!();
    std::io::stdin().read_line(&mut String::new())?;
    client.put("a", &2).await?;
    println!();
    Ok(())
}
