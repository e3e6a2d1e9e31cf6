//! The settings for scheduled backups in a Pod template, as `charts/balsa/templates/_backup.tpl` writes them.

use k8s_openapi::api::core::v1::{Container, PodSpec};
use std::path::PathBuf;

/// The volume that the chart's `backup.existingClaim` adds.
const DESTINATION_VOLUME: &str = "backups";
/// All volumes that only backups need.
const VOLUMES: [&str; 3] = [DESTINATION_VOLUME, "backup-key", "backup-ca"];

/// An installation's access to backup destinations.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BackupSettings {
    /// Whether the template provides S3 credentials or a workload identity. Their Secret may be missing
    /// nevertheless.
    pub has_credentials: bool,
    /// The name of the Secret that the S3 credentials come from.
    pub secret: Option<String>,
    /// The path at which the Pods mount a volume for backups.
    pub directory: Option<PathBuf>,
    /// The location that a new cluster is restored from.
    pub restore_from: Option<String>,
}

impl BackupSettings {
    /// Reads the settings from the node's container.
    pub(crate) fn read(container: &Container) -> BackupSettings {
        let variable = |name: &str| container.env.iter().flatten().find(|variable| variable.name == name);
        let key_id = variable("AWS_ACCESS_KEY_ID");
        let mount = container.volume_mounts.iter().flatten().find(|mount| mount.name == DESTINATION_VOLUME);
        BackupSettings {
            has_credentials: key_id.is_some() || variable("AWS_ROLE_SESSION_NAME").is_some(),
            secret: key_id.and_then(|id| Some(id.value_from.as_ref()?.secret_key_ref.as_ref()?.name.clone())),
            directory: mount.map(|mount| mount.mount_path.clone().into()),
            restore_from: variable("BALSA_RESTORE_FROM").and_then(|variable| variable.value.clone()),
        }
    }
}

/// Removes the S3 credentials, the backup key and the backup volume from a Pod.
pub(crate) fn remove_access(spec: &mut PodSpec) {
    let is_for_backups = |volume: &str| VOLUMES.contains(&volume);
    if let Some(volumes) = &mut spec.volumes {
        volumes.retain(|volume| !is_for_backups(&volume.name));
    }

    for container in spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten()) {
        if let Some(mounts) = &mut container.volume_mounts {
            mounts.retain(|mount| !is_for_backups(&mount.name));
        }
        if let Some(env) = &mut container.env {
            env.retain(|variable| !variable.name.starts_with("AWS_") && variable.name != "BALSA_BACKUP_KEY");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::apps::v1::StatefulSet;

    /// Returns the nodes' Pod from the chart's output with all values set.
    fn rendered_pod() -> PodSpec {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/acceptance/k8s/values/all.golden.yaml");
        let objects = std::fs::read_to_string(path).unwrap();
        let set = objects.split("\n---\n").find(|object| object.contains("\nkind: StatefulSet\n")).unwrap();
        serde_yaml::from_str::<StatefulSet>(set).unwrap().spec.unwrap().template.spec.unwrap()
    }

    #[test]
    fn reads_what_the_chart_writes() {
        let expected = BackupSettings {
            has_credentials: true,
            secret: Some("s3".into()),
            directory: Some("/backups".into()),
            restore_from: Some("/backups/orders".into()),
        };
        assert_eq!(BackupSettings::read(&rendered_pod().containers[0]), expected);
    }

    #[test]
    fn a_pod_without_access_refers_to_no_backup_secret_or_volume() {
        let mut pod = rendered_pod();
        let before = serde_json::to_string(&pod).unwrap();
        remove_access(&mut pod);
        let after = serde_json::to_string(&pod).unwrap();
        for name in ["\"s3\"", "backup-key", "s3-ca", "old-backups", "\"backups\""] {
            assert!(before.contains(name) && !after.contains(name), "{name}: {after}");
        }
        assert!(after.contains("kv-tls") && after.contains("BALSA_DATA"), "{after}");
    }
}
