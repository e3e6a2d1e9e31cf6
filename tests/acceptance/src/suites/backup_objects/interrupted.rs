//! A node that is killed in the middle of an upload.

use super::data;
use super::fixture::{Fixture, POLL_INTERVAL, PREFIX, Settings, claim_of, verified};
use crate::verdict::mib;
use balsa_harness::binary::text;
use balsa_harness::cluster::eventually_at;
use balsa_harness::failure::{Failure, Outcome, ensure};
use balsa_harness::seaweed::{Bucket, Object, Seaweed};
use std::time::Duration;

const NODES: usize = 3;
/// The size of the data, and a rate limit that makes its upload last for seconds after the first part.
const MEGABYTES: u64 = 24;
const BYTES_PER_SECOND: &str = "6000000";
const INTERVAL: Duration = Duration::from_secs(6);
const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn run(store: &Seaweed) -> Outcome<String> {
    let mut fixture = Fixture::start(NODES).await?;
    let outcome = run_on(&mut fixture, store).await;
    fixture.cluster.explain(outcome)
}

async fn run_on(fixture: &mut Fixture, store: &Seaweed) -> Outcome<String> {
    let bucket = store.create_bucket("interrupted").await?;
    data::fill(&fixture.cluster, MEGABYTES).await?;
    let settings = Settings::backups(store, &bucket, INTERVAL);
    fixture.restart_with(&settings.with("BALSA_BACKUP_BYTES_PER_SECOND", BYTES_PER_SECOND)).await?;
    let (node, Object { name, bytes }) = kill_uploader(fixture, &bucket).await?;
    println!("interrupted: killed node {node} after it had uploaded {} of {name}", mib(bytes));

    // Returns the listing, which must never show the interrupted backup.
    let list = async || {
        let listing = bucket.list(PREFIX).await?;
        ensure(listing.iter().all(|object| object.name != name), || format!("{name} is visible"))?;
        Ok::<_, Failure>(listing)
    };
    eventually_at(POLL_INTERVAL, "a backup by another node", TIMEOUT, async || {
        Ok((!verified(&list().await?).is_empty()).then_some(()))
    })
    .await?;
    let url = bucket.url(PREFIX);
    let plan = settings.balsa(&["restore", &url, "--data", text(&fixture.path("restored"))?]).await?;
    ensure(!plan.contains(&name), || format!("a restore mentions the interrupted backup: {plan}"))?;
    println!("interrupted: it is not visible, and another node has taken a backup that can be restored");

    fixture.cluster.restart(node)?;
    eventually_at(POLL_INTERVAL, "the removal of the upload and its claim", TIMEOUT, async || {
        let is_uploading = bucket.uploads(PREFIX).await?.iter().any(|upload| upload.name == name);
        Ok((!is_uploading && claim_of(&list().await?, &name).is_none()).then_some(()))
    })
    .await?;
    println!("interrupted: the upload and its claim are gone after the node's restart");
    fixture.destroy()?;
    bucket.remove().await?;
    Ok("an interrupted upload is invisible and removed".to_owned())
}

/// Kills the node that uploads a backup, once the store has a part of it. Returns the node and the unfinished
/// upload.
async fn kill_uploader(fixture: &mut Fixture, bucket: &Bucket) -> Outcome<(usize, Object)> {
    let mut ids = Vec::new();
    for node in 0..NODES {
        ids.push(fixture.status(node).await?.node.unwrap_or_default());
    }
    let upload = eventually_at(POLL_INTERVAL, "the first part of an upload", TIMEOUT, async || {
        let uploads = bucket.uploads(PREFIX).await?;
        Ok(uploads.into_iter().find(|upload| (1..MEGABYTES * 1_000_000 / 2).contains(&upload.bytes)))
    })
    .await?;
    let listing = bucket.list(PREFIX).await?;
    let node =
        claim_of(&listing, &upload.name).and_then(|claim| ids.iter().position(|id| claim.contains(id)));
    let node = node.ok_or_else(|| Failure(format!("no node has claimed {upload:?}: {listing:?}")))?;
    fixture.cluster.kill(node)?;
    let unfinished = bucket.uploads(PREFIX).await?.into_iter().find(|other| other.name == upload.name);
    Ok((node, unfinished.ok_or_else(|| Failure(format!("{upload:?} had ended before the kill")))?))
}
