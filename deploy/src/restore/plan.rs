//! The plan of a restore, computed from the verified source and a snapshot of the installation.

use super::source::Source;
use crate::observed::{Observed, STUCK_POD_ADVICE};
use crate::{Failure, Outcome};
use balsa_etcd_snapshot::Authentication;
use balsa_wire::cluster::ACCESS_LEVEL;
use std::fmt;

/// The slot (Pod ordinal) whose volume receives the backup.
pub(super) const SLOT: u32 = 0;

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
    pub(super) fn command(&self) -> Vec<&'static str> {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::restore::check;
    use crate::sample::installation;
    use balsa_etcd_snapshot::testing::etcd_3_6;
    use balsa_wire::backup::{BackupAnswer, Header};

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
}
