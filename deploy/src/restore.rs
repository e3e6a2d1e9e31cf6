//! The `restore` command, which creates a new cluster from a backup or an etcd snapshot. The installation must be
//! scaled to zero and its volumes must be empty.
//!
//! 1. Read and verify the whole backup.
//! 2. Inspect each volume, and abort if one holds a member's data or cannot be inspected. Nothing is overwritten:
//!    data left by a removed member is set aside.
//! 3. Run `balsa-node restore` in a maintenance Pod on the volume of slot 0, creating the claim if necessary, and
//!    stream the backup to it through the API server.
//! 4. Record the new cluster in the bootstrap mark, with the old one as abandoned, and start the Pods. The other nodes
//!    join automatically. If the backup may contain roles, joining requires a cluster key, which slot 0 generates if
//!    none exists.
//!
//! The command can be interrupted at any point and run again with the same backup.

use crate::context::Context;
use crate::maintenance::MaintenancePod;
use crate::observed::{Observed, STUCK_POD_ADVICE};
use crate::progress::Progress;
use crate::recover::{inspect, start_cluster};
use crate::{Failure, Outcome};
use balsa_etcd_snapshot::{Authentication, Snapshot, Summary, is_snapshot};
use balsa_wire::backup::BackupAnswer;
use balsa_wire::cluster::ACCESS_LEVEL;
use balsa_wire::repair::{RecoveryLook, RestoreReport};
use std::fmt;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

/// The slot (Pod ordinal) whose volume receives the backup.
const SLOT: u32 = 0;

/// A verified file to restore from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Source {
    /// A Balsa backup.
    Backup(BackupAnswer),
    /// An etcd snapshot, and whether the new cluster requires authentication.
    Etcd(Summary, Authentication),
}

/// A validated restore plan. Its `Display` output is the dry run that the user sees.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Plan {
    /// The ordinal and claim name of each existing volume.
    pub claims: Vec<(u32, String)>,
    /// The number of replicas to start after the restore.
    pub replicas: u32,
    /// Whether the backup's feature level allows it to contain roles and tokens.
    pub may_have_roles: bool,
    /// Whether to drop the backup's access tokens.
    pub without_tokens: bool,
    /// The choice about authentication, if the source is an etcd snapshot.
    pub authentication: Option<Authentication>,
}

impl Plan {
    /// Returns the `balsa-node` arguments that restore the backup from standard input.
    fn command(&self) -> Vec<&'static str> {
        let more = self.without_tokens.then_some("--without-tokens");
        let auth = self.authentication.map(|choice| match choice {
            Authentication::Required => "--auth=required",
            Authentication::Disabled => "--auth=disabled",
        });
        ["restore", "-", "--json", "--yes"].into_iter().chain(more).chain(auth).collect()
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let claims: Vec<&str> = self.claims.iter().map(|(_, claim)| claim.as_str()).collect();
        let claims = if claims.is_empty() { "there are none".to_owned() } else { claims.join(", ") };
        writeln!(f, "1. check that all volumes are empty: {claims};")?;
        let access = match self.authentication {
            Some(Authentication::Required) => ". It rejects clients until they have roles",
            Some(Authentication::Disabled) => ". Any client can read and write all keys",
            None if !self.may_have_roles => "",
            None if self.without_tokens => ", without its tokens",
            None => {
                ". Its tokens become valid again, including those revoked since the backup, unless you add --without-tokens"
            }
        };
        writeln!(f, "2. create a new cluster from the backup on the volume of slot {SLOT}{access};")?;
        write!(
            f,
            "3. start {} Pods, which join it. To proceed, run this command again with --yes.",
            self.replicas
        )
    }
}

/// Plans the restore of a verified file. Fails unless the installation is scaled to zero and all
/// its Pods have stopped.
pub fn plan(
    observed: &Observed,
    source: &Source,
    replicas: Option<u32>,
    without_tokens: bool,
) -> Outcome<Plan> {
    let Some(set) = &observed.set else {
        return Err(Failure(
            "there is no such StatefulSet: install the chart with replicaCount=0 and initialSize=3 first"
                .into(),
        ));
    };
    if set.replicas > 0 {
        return Err(Failure(format!(
            "the StatefulSet has {} replicas, but a backup can only be restored if the installation is scaled to zero and its volumes are \
             empty. Use a new installation (replicaCount=0 and initialSize=3). To replace this one, run `scale 0`, and delete \
             its volume claims when you no longer need their data",
            set.replicas
        )));
    }
    if let Some(pod) = observed.pods.first() {
        return Err(Failure(format!(
            "Pod {} has not stopped yet: run this again once it has. {STUCK_POD_ADVICE}",
            pod.place()
        )));
    }
    if replicas == Some(0) {
        return Err(Failure("--replicas 0: must be at least 1".into()));
    }
    let replicas = replicas.or(set.initial_size).unwrap_or(1).max(1);
    let (may_have_roles, authentication) = match source {
        Source::Backup(found) => (found.backup.feature_level >= ACCESS_LEVEL, None),
        // The nodes apply the chart's roles only once they are running, and the keys must not be exposed until then.
        Source::Etcd(..) if set.restricts_anonymous => (true, Some(Authentication::Required)),
        Source::Etcd(_, choice) => (true, Some(*choice)),
    };
    Ok(Plan { claims: observed.volumes(), replicas, may_have_roles, without_tokens, authentication })
}

/// Reads and verifies a whole backup or etcd snapshot. The sizes of a snapshot's keys and values are checked later, by the
/// maintenance Pod, which has the nodes' settings.
pub fn check(file: &Path, chosen: Option<Authentication>) -> Outcome<Source> {
    if file.as_os_str() == "-" || file.metadata().is_ok_and(|data| !data.is_file()) {
        let what = "the backup must be a file, not a pipe, because it is verified first and then read again";
        return Err(Failure(format!("{}: {what}", file.display())));
    }
    let failure = |error: &dyn fmt::Display| Failure(format!("{}: {error}", file.display()));
    if let Some(snapshot) = open_if_snapshot(file) {
        let summary =
            Snapshot::open(snapshot).and_then(|it| it.summary()).map_err(|error| failure(&error))?;
        let choice = summary.authentication(chosen).map_err(|error| failure(&error))?;
        return Ok(Source::Etcd(summary, choice));
    }
    let backup = balsa_client::verify_backup(file).map_err(|error| failure(&error))?;
    match chosen {
        None => Ok(Source::Backup(backup)),
        Some(_) => Err(failure(&"--auth is only for etcd snapshots. A Balsa backup contains its own roles")),
    }
}

/// Opens a file if it starts like an etcd snapshot.
fn open_if_snapshot(path: &Path) -> Option<File> {
    let (file, mut start) = (File::open(path).ok()?, [0; 64]);
    file.read_exact_at(&mut start, 0).ok()?;
    is_snapshot(&start).then_some(file)
}

/// Executes a restore plan. `timeout` applies to each step.
pub async fn execute(
    context: &Context,
    plan: &Plan,
    file: &Path,
    timeout: Duration,
    progress: &mut Progress,
) -> Outcome<()> {
    for (ordinal, claim) in &plan.claims {
        progress.say(&format!("inspecting {claim}"));
        let look = inspect(context, *ordinal, claim, timeout).await;
        if let Some(why) = obstacle(*ordinal, &look, plan.replicas) {
            return Err(Failure(format!(
                "{claim} is not blank: {why}. Nothing was overwritten. When you no longer need its data, delete the claim"
            )));
        }
        if let Ok(RecoveryLook::Nothing { .. }) = look {
            // Data left by a removed member would prevent the node from joining the new cluster.
            let output =
                MaintenancePod::new(context, *ordinal, claim).run(&["set-aside", "--yes"], timeout).await?;
            progress.say(&format!("{claim}: {}", output.trim()));
        }
    }
    let mark = context.mark().await?;
    // Mark the installation's previous clusters as abandoned, because none of their volumes is left.
    context.give_up(&mark.with_given_up(mark.cluster.iter().chain(&mark.successor), None), None).await?;
    context.set_needs_key(plan.may_have_roles).await?;
    let claim = context.ensure_claim(SLOT).await?;
    progress.say(&format!("restoring into {claim}"));
    let output =
        MaintenancePod::new(context, SLOT, &claim).run_on(&plan.command(), file, timeout, progress).await?;
    let RestoreReport { answer: done, keys_with_missing_lease, .. } = serde_json::from_str(&output)
        .map_err(|error| Failure(format!("cannot parse the restore report ({error}): {output}")))?;
    let new = done.new_cluster.ok_or_else(|| Failure(format!("nothing was restored: {output}")))?;
    context.set_mark(&new).await?;
    progress.say(&format!("slot {SLOT} holds cluster {new}, at revision {}", done.new_revision));
    if keys_with_missing_lease > 0 {
        progress.say(&format!(
            "warning: keys whose lease is missing ({keys_with_missing_lease}) have no lease, and never expire"
        ));
    }
    if !done.token_owners.is_empty() {
        let owners = done.token_owners.join(", ");
        progress.say(&format!("the tokens of {owners} are valid again; `balsa token delete` revokes them"));
    }
    if plan.may_have_roles {
        // Start Pod 0 alone, so that it can generate the cluster key. A node with an empty volume waits only a limited
        // time for the key, and is rejected if it joins without the key.
        context.set_replicas(1).await?;
        progress
            .wait(context, &format!("slot {SLOT} to start"), timeout, |seen| seen.leader().is_some())
            .await?;
    }
    start_cluster(context, plan.replicas, &[], timeout, progress).await
}

/// Returns the reason why a volume's contents block the restore, or `None` if they do not. `replicas` is only used in
/// the message.
fn obstacle(ordinal: u32, look: &Outcome<RecoveryLook>, replicas: u32) -> Option<String> {
    Some(match look {
        Ok(RecoveryLook::Nothing { .. }) => return None,
        Ok(RecoveryLook::Restoring) if ordinal == SLOT => return None,
        Ok(RecoveryLook::Member(found)) if ordinal == SLOT => format!(
            "it holds a member of cluster {}. If an interrupted restore created it, start it with `scale {replicas}`",
            found.cluster
        ),
        Ok(RecoveryLook::Member(found)) => format!("it holds a member of cluster {}", found.cluster),
        Ok(RecoveryLook::Restoring) => "it holds an unfinished restore".to_owned(),
        Ok(RecoveryLook::Begun(_)) => "it holds an unfinished recovery".to_owned(),
        Err(Failure(why)) => format!("it could not be inspected: {why}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::installation;
    use balsa_etcd_snapshot::testing::etcd_3_6;
    use balsa_wire::backup::Header;
    use balsa_wire::repair::RecoveryAnswer;

    fn backup(feature_level: u32) -> Source {
        let backup = Header {
            cluster: "c".into(),
            node: "n".into(),
            version: "0".into(),
            revision: 1,
            index: 1,
            time_ms: 0,
            feature_level,
            digest: "d".into(),
            keys: 1,
        };
        Source::Backup(BackupAnswer { backup, bytes: 1 })
    }

    #[test]
    fn an_etcd_snapshot_is_verified_and_needs_a_choice_about_authentication() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("etcd.db");
        std::fs::write(&file, etcd_3_6()).unwrap();
        assert!(check(&file, None).unwrap_err().to_string().contains("--auth required"));
        let source = check(&file, Some(Authentication::Required)).unwrap();
        let plan = plan(&installation(0, "", None), &source, None, false).unwrap();
        assert_eq!(plan.command(), ["restore", "-", "--json", "--yes", "--auth=required"]);
        assert!(plan.may_have_roles && plan.to_string().contains("rejects clients"), "{plan}");
        std::fs::write(&file, &etcd_3_6()[..5_000]).unwrap();
        assert!(check(&file, None).unwrap_err().to_string().contains("cut off at byte 5000"));
    }

    #[test]
    fn an_installation_with_authentication_never_gets_an_open_cluster() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, etcd_3_6()).unwrap();
        let source = check(file.path(), Some(Authentication::Disabled)).unwrap();
        let mut observed = installation(0, "", None);
        let chosen = |observed: &Observed| plan(observed, &source, None, false).unwrap().authentication;
        assert_eq!(chosen(&observed), Some(Authentication::Disabled));
        observed.set.as_mut().unwrap().restricts_anonymous = true;
        assert_eq!(chosen(&observed), Some(Authentication::Required));
    }

    #[test]
    fn restore_requires_scaling_to_zero() {
        let plan = |observed: &Observed, replicas| plan(observed, &backup(2), replicas, false);
        let awake = plan(&installation(3, "0 1 2", Some(0)), None).unwrap_err().to_string();
        assert!(awake.contains("has 3 replicas, but"), "{awake}");
        let mut scaled_to_zero = installation(3, "0 1 2", None);
        scaled_to_zero.set.as_mut().unwrap().replicas = 0;
        assert!(
            plan(&scaled_to_zero, None).unwrap_err().to_string().contains("Pod 0 on node-0 has not stopped")
        );
        scaled_to_zero.pods.clear();
        assert!(plan(&scaled_to_zero, Some(0)).is_err());
        assert_eq!(plan(&scaled_to_zero, Some(5)).unwrap().replicas, 5);
        scaled_to_zero.set.as_mut().unwrap().initial_size = Some(3);
        let found = plan(&scaled_to_zero, None).unwrap();
        assert_eq!((found.claims.len(), found.replicas), (3, 3));
        scaled_to_zero.claims.clear();
        let text = plan(&scaled_to_zero, None).unwrap().to_string();
        assert!(text.contains("there are none") && text.contains("again with --yes"), "{text}");
        assert!(plan(&Observed::default(), None).is_err());
    }

    #[test]
    fn tokens_are_restored_unless_excluded() {
        let scaled_to_zero = installation(0, "", None);
        let old = plan(&scaled_to_zero, &backup(2), None, false).unwrap();
        assert!(!old.may_have_roles && !old.to_string().contains("tokens"), "{old}");
        let with = plan(&scaled_to_zero, &backup(3), None, false).unwrap();
        assert!(
            with.may_have_roles && with.to_string().contains("unless you add --without-tokens"),
            "{with}"
        );
        assert_eq!(with.command(), ["restore", "-", "--json", "--yes"]);
        let without = plan(&scaled_to_zero, &backup(3), None, true).unwrap();
        assert!(without.to_string().contains("without its tokens"), "{without}");
        assert_eq!(without.command().last(), Some(&"--without-tokens"));
    }

    #[test]
    fn writes_only_to_empty_or_partly_restored_volumes() {
        let answer = || RecoveryAnswer { cluster: "c1".into(), ..RecoveryAnswer::default() };
        let member = || Ok(RecoveryLook::Member(answer()));
        let table = [
            (0, Ok(RecoveryLook::Nothing { why: "it is blank".into() }), None),
            (2, Ok(RecoveryLook::Nothing { why: "it is blank".into() }), None),
            (0, Ok(RecoveryLook::Restoring), None),
            (1, Ok(RecoveryLook::Restoring), Some("an unfinished restore")),
            (0, member(), Some("start it with `scale 3`")),
            (1, member(), Some("a member of cluster c1")),
            (0, Ok(RecoveryLook::Begun(answer())), Some("an unfinished recovery")),
            (0, Err(Failure("no disk".into())), Some("no disk")),
        ];
        for (ordinal, look, words) in table {
            let why = obstacle(ordinal, &look, 3);
            assert_eq!(why.is_some(), words.is_some(), "{ordinal} {look:?}: {why:?}");
            assert!(why.unwrap_or_default().contains(words.unwrap_or_default()), "{ordinal} {look:?}");
        }
    }

    #[test]
    fn rejects_invalid_backup_files() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("backup");
        assert!(check(&file, None).unwrap_err().to_string().contains("backup: "));
        std::fs::write(&file, "no backup at all").unwrap();
        assert!(check(&file, None).is_err());
        for pipe in ["-", "/dev/null"] {
            assert!(
                check(Path::new(pipe), None).unwrap_err().to_string().contains("must be a file"),
                "{pipe}"
            );
        }
    }
}
