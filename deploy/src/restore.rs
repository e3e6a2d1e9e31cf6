//! `restore`: creates a new cluster from a backup, in an installation that is scaled to zero and whose volumes are empty.
//!
//! 1. The whole backup is read and checked.
//! 2. Each volume is inspected. If one holds a member's data, or cannot be inspected, the restore stops. Nothing is
//!    overwritten; what a removed member left behind is set aside.
//! 3. On the volume of slot 0 (claimed first if it does not exist), a Pod runs the node's own `restore` and receives the
//!    backup through the API server.
//! 4. The founding mark names the new cluster and records that the old one is given up. The Pods start, and the others join
//!    by themselves. If the backup may have roles, they need a cluster key for that, which slot 0 makes if there is none.
//!
//! It can be interrupted at any moment and run again with the same backup.

use crate::context::Context;
use crate::errand::Errand;
use crate::observed::{Observed, STOPS_NOT};
use crate::progress::Progress;
use crate::recover::{look_at, wake};
use crate::{Failure, Outcome};
use balsa_wire::backup::BackupAnswer;
use balsa_wire::cluster::ACCESS_LEVEL;
use balsa_wire::repair::{RecoveryLook, RestorationAnswer};
use std::fmt;
use std::path::Path;
use std::time::Duration;

/// The slot whose volume receives the backup.
const SLOT: u32 = 0;

/// What the restore will do.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Plan {
    /// Existing volumes, as ordinal and claim.
    pub claims: Vec<(u32, String)>,
    /// Replicas afterwards.
    pub replicas: u32,
    /// The backup may have roles and tokens.
    pub may_have_roles: bool,
    /// Its tokens are left out.
    pub without_tokens: bool,
}

impl Plan {
    /// The node's command that does it.
    fn command(&self) -> Vec<&'static str> {
        let more = self.without_tokens.then_some("--without-tokens");
        ["restore", "-", "--json", "--yes"].into_iter().chain(more).collect()
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let claims: Vec<&str> = self.claims.iter().map(|(_, claim)| claim.as_str()).collect();
        let claims = if claims.is_empty() { "there are none".to_owned() } else { claims.join(", ") };
        writeln!(f, "1. check that all volumes are empty: {claims};")?;
        let tokens = match (self.may_have_roles, self.without_tokens) {
            (false, _) => "",
            (true, true) => ", without its tokens",
            (true, false) => {
                ". Its tokens are valid again, also those revoked since, unless you add --without-tokens"
            }
        };
        writeln!(f, "2. create a new cluster from the backup on the volume of slot {SLOT}{tokens};")?;
        write!(f, "3. start {} Pods, which join it. To do it, run this again with --yes.", self.replicas)
    }
}

/// What restoring a backup of this feature level into this installation takes, or why it is refused.
pub fn plan(observed: &Observed, level: u32, replicas: Option<u32>, without_tokens: bool) -> Outcome<Plan> {
    let Some(set) = &observed.set else {
        return Err(Failure(
            "there is no such StatefulSet: install the chart with replicaCount=0 and initialSize=3 first"
                .into(),
        ));
    };
    if set.replicas > 0 {
        return Err(Failure(format!(
            "{} Pods are wanted, but a backup can only be restored if the installation is scaled to zero and its volumes are \
             empty. Use a new installation (replicaCount=0 and initialSize=3). To replace this one, run `scale 0`, and delete \
             its volume claims once you need nothing from them",
            set.replicas
        )));
    }
    if let Some(pod) = observed.pods.first() {
        return Err(Failure(format!(
            "Pod {} has not stopped yet: run this again once it has. {STOPS_NOT}",
            pod.place()
        )));
    }
    if replicas == Some(0) {
        return Err(Failure("--replicas 0: must be at least 1".into()));
    }
    let replicas = replicas.or(set.initial_size).unwrap_or(1).max(1);
    Ok(Plan { claims: observed.volumes(), replicas, may_have_roles: level >= ACCESS_LEVEL, without_tokens })
}

/// Reads and checks the whole backup, and returns its description.
pub fn check(file: &Path) -> Outcome<BackupAnswer> {
    if file.as_os_str() == "-" || file.metadata().is_ok_and(|data| !data.is_file()) {
        let what =
            "it is read twice, to check it before anything is changed, so it must be a file, and no pipe";
        return Err(Failure(format!("{}: {what}", file.display())));
    }
    balsa_client::verify_backup(file).map_err(|error| Failure(format!("{}: {error}", file.display())))
}

/// Carries out the plan.
pub async fn execute(
    context: &Context,
    plan: &Plan,
    file: &Path,
    patience: Duration,
    progress: &mut Progress,
) -> Outcome<()> {
    for (ordinal, claim) in &plan.claims {
        progress.say(&format!("inspecting {claim}"));
        let look = look_at(context, *ordinal, claim, patience).await;
        if let Some(why) = obstacle(*ordinal, &look, plan.replicas) {
            return Err(Failure(format!(
                "{claim} is not blank: {why}. Nothing was overwritten. Once you need nothing from it, delete the claim"
            )));
        }
        if let Ok(RecoveryLook::Nothing { .. }) = look {
            // Data that a removed member left would keep its node from joining another cluster.
            let said = Errand::new(context, *ordinal, claim).run(&["set-aside", "--yes"], patience).await?;
            progress.say(&format!("{claim}: {}", said.trim()));
        }
    }
    let mark = context.mark().await?;
    context.give_up(&mark.with_given_up(mark.cluster.iter().chain(&mark.heir), None), None).await?; // they have no volumes left
    context.set_needs_key(plan.may_have_roles).await?;
    let claim = context.ensure_claim(SLOT).await?;
    progress.say(&format!("restoring into {claim}"));
    let said = Errand::new(context, SLOT, &claim).run_on(&plan.command(), file, patience, progress).await?;
    let done: RestorationAnswer = serde_json::from_str(&said)
        .map_err(|error| Failure(format!("cannot parse the restore's answer ({error}): {said}")))?;
    let new = done.new_cluster.ok_or_else(|| Failure(format!("nothing was restored: {said}")))?;
    context.set_mark(&new).await?;
    progress.say(&format!("slot {SLOT} holds cluster {new}, at revision {}", done.new_revision));
    if !done.token_owners.is_empty() {
        let owners = done.token_owners.join(", ");
        progress.say(&format!("the tokens of {owners} are valid again; `balsa token delete` revokes them"));
    }
    if plan.may_have_roles {
        // A blank disk does not wait for the key for ever, and would be refused without it.
        context.set_replicas(1).await?;
        progress
            .wait(context, &format!("slot {SLOT} to start"), patience, |seen| seen.leader().is_some())
            .await?;
    }
    wake(context, plan.replicas, &[], patience, progress).await
}

/// Why the volume at this slot stands in the way of a restore with so many replicas.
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
    use balsa_wire::repair::RecoveryAnswer;

    #[test]
    fn a_backup_goes_only_where_all_sleep() {
        let plan = |observed: &Observed, replicas| plan(observed, 2, replicas, false);
        let awake = plan(&installation(3, "0 1 2", Some(0)), None).unwrap_err().to_string();
        assert!(awake.contains("3 Pods are wanted"), "{awake}");
        let mut asleep = installation(3, "0 1 2", None);
        asleep.set.as_mut().unwrap().replicas = 0;
        assert!(plan(&asleep, None).unwrap_err().to_string().contains("Pod 0 on node-0 has not stopped"));
        asleep.pods.clear();
        assert!(plan(&asleep, Some(0)).is_err());
        assert_eq!(plan(&asleep, Some(5)).unwrap().replicas, 5);
        asleep.set.as_mut().unwrap().initial_size = Some(3);
        let found = plan(&asleep, None).unwrap();
        assert_eq!((found.claims.len(), found.replicas), (3, 3));
        asleep.claims.clear();
        let text = plan(&asleep, None).unwrap().to_string();
        assert!(text.contains("there are none") && text.contains("again with --yes"), "{text}");
        assert!(plan(&Observed::default(), None).is_err());
    }

    #[test]
    fn tokens_come_back_unless_they_are_left_out() {
        let asleep = installation(0, "", None);
        let old = plan(&asleep, 2, None, false).unwrap();
        assert!(!old.may_have_roles && !old.to_string().contains("tokens"), "{old}");
        let with = plan(&asleep, 3, None, false).unwrap();
        assert!(
            with.may_have_roles && with.to_string().contains("unless you add --without-tokens"),
            "{with}"
        );
        assert_eq!(with.command(), ["restore", "-", "--json", "--yes"]);
        let without = plan(&asleep, 3, None, true).unwrap();
        assert!(without.to_string().contains("without its tokens"), "{without}");
        assert_eq!(without.command().last(), Some(&"--without-tokens"));
    }

    #[test]
    fn only_a_blank_volume_or_its_own_begun_work_is_written_to() {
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
    fn a_backup_that_is_none_is_refused_before_anything_is_touched() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("backup");
        assert!(check(&file).unwrap_err().to_string().contains("backup: "));
        std::fs::write(&file, "no backup at all").unwrap();
        assert!(check(&file).is_err());
        for pipe in ["-", "/dev/null"] {
            assert!(check(Path::new(pipe)).unwrap_err().to_string().contains("must be a file"), "{pipe}");
        }
    }
}
