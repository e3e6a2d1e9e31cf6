//! Findings about differences between the cluster's RBAC roles and `security.roles`.

use super::{Finding, Severity};
use crate::objects::roles::version_follows;
use crate::observed::{Observed, Set};

pub(super) fn findings(observed: &Observed, set: &Set) -> impl Iterator<Item = Finding> {
    let invalid = set.roles_error.as_ref().map(|why| Finding {
        severity: Severity::Warning,
        what: format!("The declared roles are invalid: {why}."),
        next: "The previous roles stay in effect until you correct security.roles.".into(),
    });
    [invalid, too_old(observed, set), undeclared(observed, set)].into_iter().flatten()
}

fn too_old(observed: &Observed, set: &Set) -> Option<Finding> {
    let leader =
        observed.leader().filter(|_| set.reloads_declared_roles && !set.declared_roles.is_empty())?;
    let is_updated = observed.pod(leader.slot)?.revision == set.revision;
    (is_updated && version_follows(&leader.version) == Some(false)).then(|| Finding {
        severity: Severity::Warning,
        what: format!("Version {} does not read security.roles from this StatefulSet.", leader.version),
        next: "Upgrade the image, or give it its version number as a tag.".into(),
    })
}

/// Lists the roles that grant access although the values or the resource do not declare them.
fn undeclared(observed: &Observed, set: &Set) -> Option<Finding> {
    let roles = observed.roles.iter().flatten().filter(|role| !role.members.is_empty());
    let names: Vec<&str> =
        roles.map(|role| role.role.as_str()).filter(|name| !set.declared_roles.contains(*name)).collect();
    (!names.is_empty()).then(|| Finding {
        severity: Severity::Note,
        what: format!("These roles grant access, but are not in security.roles: {}.", names.join(", ")),
        next: "Remove an unwanted one with `balsa role delete NAME`; for admin, remove its members.".into(),
    })
}
