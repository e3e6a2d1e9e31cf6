//! The main scenario: the same values on the first day and after a disaster, with authentication and
//! encryption.

use super::anonymous::never_served;
use super::steps::{
    LIMIT, MEMBERS, call, ensure_contains, ensure_value, ensure_waiting, lose_all_volumes, put,
    wait_for_backup,
};
use balsa_backup::BackupName;
use balsa_harness::binary::text;
use balsa_harness::failure::{Context, Failure, Outcome, ensure};
use balsa_harness::http::Request;
use balsa_harness::k8s::{NAME, Namespace, Release, S3Store, deploy, deploy_with};
use balsa_wire::time;
use std::time::{Duration, Instant};
use tempfile::NamedTempFile;

/// How long it may take from `helm install` until the data and the roles are back.
const RESTORE_LIMIT: Duration = Duration::from_secs(60);
const PREFIX: &str = "orders/";
const ROLE_PATH: &str = "/v1/roles/shop";
const ROLE: &str = r#"{"allow": [{"prefix": "shop/", "can": ["read"]}], "members": ["checkout"]}"#;
const FIRST_VALUE: &str = "written before the disaster";
const SECOND_VALUE: &str = "written after the restore";

struct Scenario<'a> {
    namespace: &'a Namespace,
    store: &'a S3Store<'a>,
    url: String,
    /// The copy of the backup key that the user keeps outside Kubernetes.
    key: NamedTempFile,
}

/// Runs the scenario, and returns its measurements. `quick` ends it after the loss of the first Pod's volume.
pub(super) async fn run(namespace: &Namespace, store: &S3Store<'_>, quick: bool) -> Outcome<String> {
    let key = NamedTempFile::new().context("create a file for the backup key")?;
    std::fs::write(&key, balsa_backup::new_key()).context("write the backup key")?;
    let scenario = Scenario { namespace, store, url: store.bucket().url(PREFIX), key };
    let steps = async {
        let first = scenario.first_day().await?;
        let took = scenario.reinstall(first).await?;
        scenario.lose_first_volume().await?;
        if !quick {
            scenario.restore_with_plugin().await?;
            scenario.reinstall_without_key_and_store().await?;
        }
        Ok(took)
    };
    let (took, rejected) = never_served(namespace, MEMBERS, steps).await?;
    Ok(format!(
        "data and roles back {:.0} s after the install, no second restore, nothing ready while the store is down, \
         0 anonymous requests served and {rejected} rejected",
        took.as_secs_f64()
    ))
}

impl Scenario<'_> {
    async fn install(&self) -> Outcome<Release<'_>> {
        let url = &self.url;
        let backup = format!("backup.to={url},backup.interval=5s,backup.keySecret=backup-key");
        let restore = format!("restore.from={url},restore.allowEmpty=true");
        // Deleting a namespace takes half of its Pods' grace period, even if they stop at once.
        let general = "image.pullPolicy=Never,security.closed=true,terminationGracePeriodSeconds=20";
        let values = [general, S3Store::VALUES, &backup, &restore];
        Release::install(self.namespace, &values).await
    }

    async fn create_key_secret(&self) -> Outcome<()> {
        let file = format!("--from-file=backup.key={}", text(self.key.path())?);
        self.namespace.kubectl(&["create", "secret", "generic", "backup-key", &file]).await.map(drop)
    }

    /// Starts an empty cluster, but only once the store confirms that it has no backup. Returns a backup of
    /// the first writes.
    async fn first_day(&self) -> Outcome<BackupName> {
        self.store.grant_access(self.namespace).await?;
        self.create_key_secret().await?;
        self.store.stop().await?;
        let release = self.install().await?;
        ensure_waiting(&release, "cannot reach the S3 store").await?;
        self.store.resume().await?;
        release.wait_until_healthy(MEMBERS, LIMIT).await?;
        call(self.namespace, Request::put(ROLE_PATH, ROLE)).await?;
        put(self.namespace, FIRST_VALUE).await?;
        let backup = wait_for_backup(&release).await?;
        let object = self.store.bucket().get(&format!("{PREFIX}{backup}")).await?;
        let is_hidden = !String::from_utf8_lossy(&object).contains(FIRST_VALUE);
        ensure(balsa_wire::backup::is_encrypted(&object) && is_hidden, || {
            format!("{backup} is not encrypted")
        })?;
        let status = deploy(self.namespace, &["status"]).await?;
        ensure_contains(&status, &format!("(every 5s to {}, encrypted)", self.url))?;
        println!("first day: {backup}");
        Ok(backup)
    }

    /// Deletes the namespace, and installs the same values. Returns the time until the data is back.
    async fn reinstall(&self, first: BackupName) -> Outcome<Duration> {
        self.namespace.recreate().await?;
        self.store.grant_access(self.namespace).await?;
        self.create_key_secret().await?;
        let started = Instant::now();
        let release = self.install().await?;
        self.ensure_restored(&release, FIRST_VALUE).await?;
        let took = started.elapsed();
        ensure(took <= RESTORE_LIMIT, || {
            format!("the data was back after {took:?}, not within {RESTORE_LIMIT:?}")
        })?;
        put(self.namespace, SECOND_VALUE).await?;
        let backup = wait_for_backup(&release).await?;
        ensure(backup.cluster != first.cluster, || format!("{backup} is not from a new cluster"))?;
        println!("restored in {took:.1?}, and backups continue: {backup}");
        Ok(took)
    }

    async fn ensure_restored(&self, release: &Release<'_>, value: &str) -> Outcome<()> {
        release.wait_until_healthy(MEMBERS, LIMIT).await?;
        ensure_value(self.namespace, value).await?;
        ensure_contains(&call(self.namespace, Request::get(ROLE_PATH)).await?, "checkout")
    }

    /// Checks that the Pod that restored the backup joins the running cluster when it has lost its volume.
    async fn lose_first_volume(&self) -> Outcome<()> {
        let release = Release::existing(self.namespace);
        let before = release.wait_for_leader(LIMIT).await?.cluster;
        release.lose_volume(0, LIMIT).await?;
        self.ensure_restored(&release, SECOND_VALUE).await?;
        let after = release.cluster_view(&format!("{NAME}-0")).await?.cluster;
        // A restore always creates a new cluster ID.
        ensure(before.is_some() && after == before, || {
            format!("slot 0 restored a backup again: it was in cluster {before:?}, and is in {after:?}")
        })?;
        println!("slot 0 lost its volume, and joined the same cluster");
        Ok(())
    }

    /// Runs `kubectl balsa restore URL`, with a damaged backup in front of the good ones.
    async fn restore_with_plugin(&self) -> Outcome<()> {
        let (namespace, bucket, url) = (self.namespace, self.store.bucket(), self.url.as_str());
        lose_all_volumes(namespace).await?;
        let objects = bucket.list(PREFIX).await?;
        let is_claimed = |name: &BackupName| {
            let time = name.to_string().split('-').nth(1).map(str::to_owned).unwrap_or_default();
            objects.iter().any(|object| object.name.ends_with(".pending") && object.name.contains(&time))
        };
        let names = objects.iter().filter_map(|object| BackupName::parse(&object.name));
        let backups: Vec<BackupName> = names.filter(|name| !is_claimed(name)).collect();
        let [.., older, newest] = backups[..] else {
            return Err(Failure(format!("too few backups: {objects:?}")));
        };
        let whole = bucket.get(&format!("{PREFIX}{newest}")).await?;
        let damaged = BackupName { time_ms: newest.time_ms + 1, ..newest };
        bucket.put(&format!("{PREFIX}{damaged}"), &whole[..whole.len() - 1]).await?;

        let at = deploy(namespace, &["restore", url, "--at", &time::format(older.time_ms)]).await?;
        ensure_contains(&at, &format!("{url}{older}: revision"))?;
        let with_key = ["restore", url, "--backup-key", text(self.key.path())?];
        let local = deploy_with(namespace, &with_key, &self.store.variables()).await?;
        let left = namespace.kubectl(&["get", "pods,persistentvolumeclaims", "--output", "name"]).await?;
        ensure(left.is_empty(), || format!("the dry runs left {left}"))?;
        for output in [local, deploy(namespace, &["restore", url, "--yes"]).await?] {
            ensure_contains(&output, &format!("{url}{newest}: revision"))?;
            ensure_contains(&output, "damaged: 1")?;
        }
        let release = Release::existing(namespace);
        self.ensure_restored(&release, SECOND_VALUE).await?;
        println!("the plugin restored {newest}, and backups continue: {}", wait_for_backup(&release).await?);
        Ok(())
    }

    /// Installs after a disaster while first the key and then the store is missing. The Pods recover without
    /// a restart.
    async fn reinstall_without_key_and_store(&self) -> Outcome<()> {
        self.namespace.recreate().await?;
        self.store.grant_access(self.namespace).await?;
        self.store.stop().await?;
        let release = self.install().await?;
        ensure_contains(&release.notes().await?, "there is no Secret backup-key")?;
        ensure_waiting(&release, "secrets/backup-key/backup.key").await?;
        self.create_key_secret().await?;
        ensure_waiting(&release, "cannot reach the S3 store").await?;
        self.store.resume().await?;
        self.ensure_restored(&release, SECOND_VALUE).await
    }
}
