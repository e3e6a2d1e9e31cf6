//! Encryption, and the rejection of damaged backups and wrong keys.

use super::fixture::{Fixture, OFTEN, POLL_INTERVAL, PREFIX, Settings, verified};
use balsa_harness::backup;
use balsa_harness::binary::text;
use balsa_harness::cluster::{WAIT_TIMEOUT, eventually_at};
use balsa_harness::failure::{Context, Outcome, ensure};
use balsa_harness::http::Request;
use balsa_harness::seaweed::{Bucket, Seaweed};
use serde_json::json;
use std::path::Path;
use tokio::process::Command;

/// The text in every key and value.
const MARKER: &str = "confidential";
/// The number of values, and of markers in each. Together they span several of age's 64 KiB chunks.
const VALUES: usize = 20;
const MARKERS: usize = 1_000;

pub(super) async fn run(store: &Seaweed) -> Outcome<String> {
    let mut fixture = Fixture::start(1).await?;
    let outcome = run_on(&mut fixture, store).await;
    fixture.cluster.explain(outcome)
}

async fn run_on(fixture: &mut Fixture, store: &Seaweed) -> Outcome<String> {
    let bucket = store.create_bucket("integrity").await?;
    let key = fixture.new_backup_key("backup.key").await?;
    let settings = Settings::backups(store, &bucket, OFTEN).with("BALSA_BACKUP_KEY", &key);
    fixture.restart_with(&settings).await?;
    fixture.wait_for_backup(WAIT_TIMEOUT).await?;
    let body = json!({ "value": MARKER.repeat(MARKERS) }).to_string();
    for number in 0..VALUES {
        fixture.cluster.request_ok(0, Request::put(&format!("/v1/kv/{MARKER}/{number}"), &body)).await?;
    }
    fixture.wait_for_backup(WAIT_TIMEOUT).await?;
    fixture.destroy()?;

    let listing = bucket.list(PREFIX).await?;
    for object in &listing {
        let contents = bucket.get(&format!("{PREFIX}{}", object.name)).await?;
        ensure(markers(&contents) == 0, || format!("{} contains plaintext", object.name))?;
    }
    let newest = verified(&listing).pop().unwrap_or_default();
    let encrypted = bucket.get(&format!("{PREFIX}{newest}")).await?;
    let plain = decrypt_with_age(fixture, &encrypted, &key).await?;
    println!("integrity: no key or value appears in {} objects, and age decrypts {newest}", listing.len());

    for (suffix, contents, cut_cause) in
        [("backup.age", &encrypted, "cut off"), ("backup", &plain, "is cut off at")]
    {
        let mut flipped = contents.clone();
        flipped[contents.len() / 2] ^= 1;
        for (damage, contents, cause) in
            [("flipped", &flipped[..], "damaged"), ("truncated", &contents[..contents.len() / 2], cut_cause)]
        {
            let object = format!("copies/{damage}.{suffix}");
            bucket.put(&object, contents).await?;
            ensure_rejected(fixture, &settings, &bucket.url(&object), cause).await?;
        }
    }
    let url = bucket.url(PREFIX);
    let wrong = settings.with("BALSA_BACKUP_KEY", fixture.new_backup_key("wrong.key").await?);
    ensure_rejected(fixture, &wrong, &url, "another backup key").await?;
    ensure_rejected(fixture, &settings.without("BALSA_BACKUP_KEY"), &url, "no backup key").await?;
    ensure_no_start(fixture, &wrong.with("BALSA_RESTORE_FROM", &url), "another backup key").await?;
    ensure_fallback(fixture, &settings, &bucket, &encrypted).await?;
    bucket.remove().await?;
    Ok("age decrypts, and damage and wrong keys are rejected".to_owned())
}

fn markers(bytes: &[u8]) -> usize {
    bytes.windows(MARKER.len()).filter(|window| *window == MARKER.as_bytes()).count()
}

/// Decrypts a backup with the tool in `BALSA_AGE`, or `age` from the `PATH`. Checks and returns the
/// plaintext.
async fn decrypt_with_age(fixture: &Fixture, encrypted: &[u8], key: &Path) -> Outcome<Vec<u8>> {
    let (input, output) = (fixture.path("input.age"), fixture.path("output.backup"));
    std::fs::write(&input, encrypted).context("write a backup")?;
    let mut age = Command::new(std::env::var_os("BALSA_AGE").unwrap_or_else(|| "age".into()));
    age.args(["--decrypt", "--identity", text(key)?, "--output", text(&output)?, text(&input)?]);
    let status = age.status().await.context("run age")?;
    ensure(status.success(), || format!("age ended with {status}"))?;
    backup::verify(&output).await?;
    let plain = std::fs::read(&output).context("read the decrypted backup")?;
    // This also shows that the search would find values in an object without encryption.
    ensure(markers(&plain) >= VALUES * MARKERS, || "the decrypted backup lacks values".to_owned())?;
    Ok(plain)
}

/// Checks that restoring and verifying `url` both fail with `cause`.
async fn ensure_rejected(fixture: &Fixture, settings: &Settings, url: &str, cause: &str) -> Outcome<()> {
    let data = fixture.path("rejected");
    for arguments in [&["restore", url, "--yes", "--data", text(&data)?][..], &["backup", "--verify", url]] {
        let output = settings.output(arguments).await?;
        let message = String::from_utf8_lossy(&output.stderr);
        ensure(!output.status.success() && message.contains(cause), || {
            format!(
                "balsa {arguments:?} must fail with {cause:?}, but ended with {}: {message}",
                output.status
            )
        })?;
        if arguments[0] == "restore" {
            println!("integrity: {}", message.trim().lines().last().unwrap_or_default());
        }
    }
    Ok(())
}

/// Checks that a new node with `settings` does not become ready, and reports `cause`.
async fn ensure_no_start(fixture: &mut Fixture, settings: &Settings, cause: &str) -> Outcome<()> {
    fixture.start_with(settings)?;
    let message = eventually_at(POLL_INTERVAL, "the reason for not starting", WAIT_TIMEOUT, async || {
        let response = fixture.cluster.request(0, Request::get("/readyz")).await;
        let Ok(response) = response else { return Ok(None) };
        ensure(!response.is_success(), || "the node is ready without its data".to_owned())?;
        let reason = fixture.cluster.cluster_view(0).await?.and_then(|status| status.waiting_for);
        Ok(reason.filter(|reason| reason.contains(cause)))
    })
    .await?;
    println!("integrity: restore_from waits for {message}");
    fixture.destroy()
}

/// Checks that a restore passes over a damaged backup to an older one, and says so.
async fn ensure_fallback(
    fixture: &Fixture,
    settings: &Settings,
    bucket: &Bucket,
    good: &[u8],
) -> Outcome<()> {
    let [older, newer] =
        [1, 2].map(|day| format!("mixed/balsa-2024030{day}T120000.000Z-00000000000000ab-{day}.backup.age"));
    bucket.put(&older, good).await?;
    bucket.put(&newer, &good[..good.len() - 1]).await?;
    let (url, data) = (bucket.url("mixed/"), fixture.path("older"));
    let output = settings.output(&["restore", &url, "--yes", "--data", text(&data)?]).await?;
    let said = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
    ensure(output.status.success() && said.contains(&older) && said.contains(&newer), || {
        format!("the restore must skip {newer} and use {older}, but ended with {}: {said}", output.status)
    })?;
    println!("integrity: a restore skips a damaged backup, and uses the one before it");
    Ok(())
}
