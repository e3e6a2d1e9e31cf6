//! Removes the members that would admit all users of a public issuer from declared and stored roles.

use super::{Keeper, SyncError};
use crate::config::Roles;
use balsa_store::command::{Operation, PutRole, Role};

impl Keeper {
    /// Removes such members from the declaration, and reports them. The rest of their roles still applies.
    pub(super) fn omit_public_members(&self, declared: &mut Roles) -> Result<(), SyncError> {
        let mut reasons = Vec::new();
        for (name, role) in &mut declared.0 {
            let removed = self.remove_from(role);
            reasons.extend(removed.iter().map(|why| format!("in the role `{name}`, {why}")));
        }
        if reasons.is_empty() { Ok(()) } else { Err(SyncError::PublicMembers(reasons.join("; "))) }
    }

    /// Removes such members from the stored roles. A role can have one if it was restored, or written by a node
    /// that did not know the issuer.
    pub(super) async fn remove_public_members(&self) -> Result<(), SyncError> {
        let is_public = |member: &String| self.service.check_member(member).is_err();
        loop {
            let view = self.reader.load().view();
            let mut roles = view.access().roles().iter();
            let Some((name, role)) = roles.find(|(_, role)| role.members.iter().any(is_public)) else {
                return Ok(());
            };

            let mut role = role.clone();
            let reason = self.remove_from(&mut role).join("; ");
            let put =
                PutRole { name: name.clone(), role: Some(role), if_access: Some(view.position().access) };
            self.propose(&view, Operation::PutRole(put))
                .await
                .map_err(|error| SyncError::Write(name.clone(), error.to_string()))?;
            tracing::warn!(role = name, reason, "removed members from a role");
        }
    }

    /// Removes such members from one role, and returns the reason for each.
    fn remove_from(&self, role: &mut Role) -> Vec<String> {
        let mut reasons = Vec::new();
        role.members
            .retain(|member| self.service.check_member(member).map_err(|why| reasons.push(why)).is_ok());
        reasons
    }
}
