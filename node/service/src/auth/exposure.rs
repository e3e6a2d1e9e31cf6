//! The rules for anonymous callers that hold whatever the roles say.
//!
//! A node is *guarded* if other machines can reach it and `allow_anonymous` is not set. A guarded node never
//! serves them a cluster whose authentication is disabled: it is not ready, and nobody can disable
//! authentication through it.

use super::access_error::AccessError;
use super::credentials::Credentials;
use super::origin;
use crate::connection::ConnectionInfo;
use crate::error::Error;
use crate::roles;
use crate::state::Service;
use balsa_store::View;
use balsa_store::access::{ANONYMOUS, Scope};
use balsa_store::command::{Forbidden, Operation, Permission, PutRole, PutUser};
use balsa_wire::cluster::Check;

impl Service {
    /// Returns whether this node rejects other machines, because its cluster has no authentication.
    pub fn is_exposed(&self) -> bool {
        self.exposure(&self.view()).is_some()
    }

    /// Returns the failed readiness check of a guarded node whose cluster has no authentication.
    pub(crate) fn exposure(&self, view: &View) -> Option<Check> {
        let is_exposed =
            self.is_guarded && view.access().anonymous().is_admin() && !self.lacks_initial_roles(view);
        is_exposed.then(|| Check {
            name: "authentication".to_owned(),
            ok: false,
            detail: "authentication is disabled in this cluster, and allow_anonymous is not set".to_owned(),
        })
    }

    /// Checks that a request without credentials may have the permissions of the role `anonymous`.
    pub(crate) fn admit_anonymous(
        &self,
        view: &View,
        credentials: &Credentials<'_>,
        connection: ConnectionInfo,
    ) -> Result<(), Error> {
        if !connection.is_local
            && let Some(check) = self.exposure(view)
        {
            return Err(Error::NotReady(vec![check]));
        }

        // A web page cannot pass the check of a certificate, nor forge the origin of an allowed page.
        let may_be_rebound = !connection.is_encrypted && !credentials.is_cross_origin;
        let has_permissions = || view.access().anonymous().check(Permission::Anything, Scope::Any).is_ok();
        let Some(host) = credentials.host.filter(|_| may_be_rebound) else { return Ok(()) };
        match origin::check_host(host, &self.console().hosts, &self.console().own_names) {
            Err(error) if has_permissions() => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Checks the changes of roles and credentials that the permission `admin` alone does not allow.
    pub(crate) fn check_access_change(&self, caller: &str, operation: &Operation) -> Result<(), AccessError> {
        let missing = || Box::new(Forbidden::undisclosed(Permission::Admin));
        match operation {
            Operation::PutRole(PutRole { name, role: Some(role), .. }) if name == ANONYMOUS => {
                if !(self.is_guarded && roles::grants_admin(role)) {
                    return Ok(());
                }
                Err(AccessError::Forbidden {
                    name: caller.to_owned(),
                    what: "disable authentication".to_owned(),
                    may: "other machines can reach this node, so first set allow_anonymous on every node"
                        .to_owned(),
                    missing: missing(),
                })
            }
            // What an anonymous caller creates would stay valid once authentication is enabled.
            Operation::PutRole(PutRole { role: Some(_), .. })
            | Operation::PutUser(PutUser { user: Some(_), .. })
            | Operation::AddToken(_)
                if caller == ANONYMOUS =>
            {
                Err(AccessError::Unauthenticated {
                    what: " to create a role, a user or a token".to_owned(),
                    hint: ". `balsa-node admin-token` creates the first one from the cluster key".to_owned(),
                    missing: missing(),
                })
            }
            _ => Ok(()),
        }
    }
}
