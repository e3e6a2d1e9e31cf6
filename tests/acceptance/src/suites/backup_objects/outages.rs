//! Stores that are down, silent or misconfigured. The node must keep serving, name the cause in one sentence,
//! and reveal no credentials, although it logs at the level `trace`.

use super::Report;
use super::fixture::{Fixture, OFTEN, PREFIX, Settings};
use crate::verdict::miss;
use balsa_harness::cluster::{WAIT_TIMEOUT, eventually};
use balsa_harness::failure::{Context, Outcome, ensure};
use balsa_harness::http::Request;
use balsa_harness::seaweed::{KEY_ID, SECRET, Seaweed};
use rustix::process::Signal;
use std::io::ErrorKind;
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

const WRONG_KEY_ID: &str = "BALSATESTUNKNOWNKEYID";
const WRONG_SECRET: &str = "wrongsecretwrongsecret";
const SESSION_TOKEN: &str = "sessiontokensessiontoken";
/// The longest time that a write and a graceful shutdown may take while the store is silent. A request to the
/// store times out only after 20 s.
const WRITE_MAX: Duration = Duration::from_secs(1);
const SHUTDOWN_MAX: Duration = Duration::from_secs(3);
const WRITES: usize = 50;

pub(super) async fn run(store: &mut Seaweed, report: &mut Report) -> Outcome<()> {
    let mut fixture = Fixture::start(1).await?;
    let outcome = run_on(&mut fixture, store, report).await;
    fixture.cluster.explain(outcome)
}

async fn run_on(fixture: &mut Fixture, store: &mut Seaweed, report: &mut Report) -> Outcome<()> {
    let bucket = store.create_bucket("outages").await?;
    let settings = Settings::backups(store, &bucket, OFTEN)
        .with("BALSA_BACKUP_KEY", fixture.new_backup_key("backup.key").await?)
        .with("BALSA_LOG_FILTER", "trace");

    fixture.restart_with(&settings).await?;
    ensure_working(fixture, "store up").await?;
    store.stop()?;
    ensure_reported(fixture, "store down", "cannot reach").await?;
    store.resume().await?;
    ensure_working(fixture, "store back").await?;

    let https = settings.with("AWS_ENDPOINT_URL", store.tls_endpoint());
    for (case, settings, cause) in [
        ("wrong secret", settings.with("AWS_SECRET_ACCESS_KEY", WRONG_SECRET), "AWS_SECRET_ACCESS_KEY"),
        ("wrong key ID", settings.with("AWS_ACCESS_KEY_ID", WRONG_KEY_ID), "AWS_ACCESS_KEY_ID"),
        ("wrong session token", settings.with("AWS_SESSION_TOKEN", SESSION_TOKEN), "AWS_SESSION_TOKEN"),
        ("HTTPS to an HTTP port", settings.with("AWS_ENDPOINT_URL", store.address()), "does not use TLS"),
        ("unknown CA", https.clone(), "AWS_CA_BUNDLE"),
        (
            "missing bucket",
            settings.with("BALSA_BACKUP_TO", format!("s3://late/{PREFIX}")),
            "bucket late does not exist",
        ),
    ] {
        fixture.restart_with(&settings).await?;
        ensure_reported(fixture, case, cause).await?;
    }
    store.create_bucket("late").await?;
    ensure_working(fixture, "bucket created").await?;
    fixture.restart_with(&https.with("AWS_CA_BUNDLE", store.ca())).await?;
    ensure_working(fixture, "HTTPS with a private CA").await?;

    let mut silent = SilentStore::bind()?;
    let settings = settings.with("AWS_ENDPOINT_URL", silent.endpoint()?);
    fixture.restart_with(&settings.without("AWS_ACCESS_KEY_ID").without("AWS_SECRET_ACCESS_KEY")).await?;
    ensure_reported(fixture, "no credentials", "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY").await?;
    fixture.wait_until_overdue().await?;
    ensure(silent.connections()? == 0, || "a node without credentials has opened a connection".to_owned())?;
    println!("outages: no credentials: no connection in three intervals");

    fixture.restart_with(&settings).await?;
    measure_silence(fixture, &mut silent, report).await?;
    let log = fixture.cluster.process(0).log();
    ensure(log.contains("TRACE"), || "the node has not logged at the level trace".to_owned())?;
    ensure_no_secret("the log", &log)?;
    println!("outages: no credentials in the status, the metrics or {} lines of log", log.lines().count());
    report.figures.push("each outage is one sentence without credentials".to_owned());
    Ok(())
}

/// Checks that a new write reaches a backup.
async fn ensure_working(fixture: &Fixture, case: &str) -> Outcome<()> {
    write(fixture).await?;
    println!("outages: {case}: stored {}", fixture.wait_for_backup(WAIT_TIMEOUT).await?.name);
    ensure_no_secret_served(fixture).await
}

/// Checks that the node reports `cause` in one sentence, which `balsa status` shows, and that it keeps
/// serving.
async fn ensure_reported(fixture: &Fixture, case: &str, cause: &str) -> Outcome<()> {
    let error = fixture.wait_for_error(cause).await?;
    println!("outages: {case}: {error}");
    ensure(!error.contains(". ") && !error.contains('\n') && error.len() <= 250, || {
        format!("the error is not one short sentence: {error}")
    })?;
    let cli = Settings::default()
        .with("BALSA_ENDPOINTS", format!("https://{}", fixture.cluster.address(0)))
        .with("BALSA_CA", fixture.keys.ca())
        .with("BALSA_TOKEN", fixture.keys.admin_token()?);
    let shown = String::from_utf8_lossy(&cli.output(&["status"]).await?.stdout).into_owned();
    ensure(shown.contains(cause), || format!("balsa status does not show {cause:?}:\n{shown}"))?;
    write(fixture).await?;
    ensure_no_secret_served(fixture).await
}

/// Measures writes and a graceful shutdown while the node waits for a response from `silent`.
async fn measure_silence(
    fixture: &mut Fixture,
    silent: &mut SilentStore,
    report: &mut Report,
) -> Outcome<()> {
    eventually("a connection", WAIT_TIMEOUT, async || Ok((silent.connections()? > 0).then_some(()))).await?;
    let mut slowest = Duration::ZERO;
    for _ in 0..WRITES {
        let started = Instant::now();
        write(fixture).await?;
        slowest = slowest.max(started.elapsed());
    }
    let started = Instant::now();
    fixture.cluster.process(0).signal(Signal::TERM)?;
    let status = fixture.cluster.process(0).wait_for_exit(WAIT_TIMEOUT).await?;
    let shutdown = started.elapsed();
    ensure(status.success(), || format!("the graceful shutdown ended with {status}"))?;
    println!("outages: silent store: the slowest write took {slowest:.0?}, and the shutdown {shutdown:.0?}");
    report.misses.extend([
        miss(slowest <= WRITE_MAX, || format!("a write took {slowest:.1?} with a silent store")),
        miss(shutdown <= SHUTDOWN_MAX, || format!("a shutdown took {shutdown:.1?} with a silent store")),
    ]);
    Ok(())
}

async fn write(fixture: &Fixture) -> Outcome<()> {
    fixture.cluster.request_ok(0, Request::put("/v1/kv/key", r#"{"value":1}"#)).await.map(drop)
}

async fn ensure_no_secret_served(fixture: &Fixture) -> Outcome<()> {
    for path in ["/v1/cluster", "/metrics"] {
        ensure_no_secret(path, &fixture.cluster.request_ok(0, Request::get(path)).await?.text())?;
    }
    Ok(())
}

fn ensure_no_secret(place: &str, text: &str) -> Outcome<()> {
    // The end of the secret is the same with and without URL escapes.
    let secret = SECRET.rsplit('/').next().unwrap_or(SECRET);
    let secrets =
        [KEY_ID, secret, WRONG_KEY_ID, WRONG_SECRET, SESSION_TOKEN, "X-Amz-Signature", "AGE-SECRET-KEY"];
    let leak = text.lines().find(|line| secrets.iter().any(|secret| line.contains(secret)));
    ensure(leak.is_none(), || format!("{place} contains credentials: {}", leak.unwrap_or_default()))
}

/// A server that accepts connections, and never responds.
struct SilentStore {
    listener: TcpListener,
    accepted: Vec<TcpStream>,
}

impl SilentStore {
    fn bind() -> Outcome<SilentStore> {
        let listener = TcpListener::bind("127.0.0.1:0").context("listen")?;
        listener.set_nonblocking(true).context("listen")?;
        Ok(SilentStore { listener, accepted: Vec::new() })
    }

    fn endpoint(&self) -> Outcome<String> {
        Ok(format!("http://{}", self.listener.local_addr().context("listen")?))
    }

    /// Returns the number of connections so far. The kernel queues them until this is called.
    fn connections(&mut self) -> Outcome<usize> {
        loop {
            match self.listener.accept() {
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(self.accepted.len()),
                accepted => self.accepted.push(accepted.context("accept a connection")?.0),
            }
        }
    }
}
