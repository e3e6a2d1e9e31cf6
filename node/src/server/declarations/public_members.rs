//! Removes the members that would admit all users of a public issuer from declared and stored roles.

use super::{Keeper, SyncError};
use crate::config::Roles;
use balsa_store::command::{Operation, PutRole, issuer_of};

impl Keeper {
    /// Removes such members from the declaration, and reports them. The rest of their roles still applies.
    pub(super) fn omit_public_members(&self, declared: &mut Roles) -> Result<(), SyncError> {
        let mut reasons = Vec::new();
        for (name, role) in &mut declared.0 {
            role.members.retain(|member| {
                let Err(why) = self.service.check_member(member) else { return true };
                reasons.push(format!("in the role `{name}`, {why}"));
                false
            });
        }
        if reasons.is_empty() { Ok(()) } else { Err(SyncError::PublicMembers(reasons.join("; "))) }
    }

    /// Removes such members from the stored roles. A role can have one if it was restored, or written by a node
    /// that did not know the issuer.
    pub(super) async fn remove_public_members(&self) -> Result<(), SyncError> {
        loop {
            let view = self.reader.load().view();
            let found = view.access().roles().iter().find_map(|(name, role)| {
                let (member, reason) =
                    role.members.iter().find_map(|member| Some((member, self.reason_to_remove(member)?)))?;
                Some((name, role, member, reason))
            });
            let Some((name, role, member, reason)) = found else { return Ok(()) };

            let mut role = role.clone();
            role.members.retain(|other| other != member);
            let put =
                PutRole { name: name.clone(), role: Some(role), if_access: Some(view.position().access) };
            self.propose(&view, Operation::PutRole(put))
                .await
                .map_err(|error| SyncError::Write(name.clone(), error.to_string()))?;
            tracing::warn!(role = name, reason, "removed a member from a role");
        }
    }

    /// Returns why a stored member must be removed. That cannot be undone, so one node's settings are not enough.
    fn reason_to_remove(&self, member: &str) -> Option<String> {
        let reason = self.service.check_member(member).err()?;
        self.service.majority_shares_issuer(issuer_of(member)?).then_some(reason)
    }
}
