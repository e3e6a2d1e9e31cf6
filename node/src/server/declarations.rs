//! Reconciles the cluster's RBAC roles and [prefix rules](prefixes) with their declaration.
//!
//! For roles, the declaration is the `roles` setting or, if the node's StatefulSet has one, an annotation
//! that can change while the node runs. The leader acts only on an annotation that it has just read, so an
//! outdated one never restores a revoked permission. It also deletes the roles that used to be declared. It
//! knows them from a ConfigMap and, from [`DECLARED_ROLES_LEVEL`] on, from a mark in each stored role, which
//! outlasts the installation.

mod prefixes;
mod public_members;
mod rule_plan;

use crate::config::Roles;
use crate::kubernetes::{Api, ApiError};
use arc_swap::ArcSwap;
use balsa_engine::status::{Phase, Role};
use balsa_service::roles;
use balsa_service::{Error, RuleChange, Service};
use balsa_shell::threads::Handle;
use balsa_store::access::ADMIN;
use balsa_store::command::{self, Caller, Command, CommandResult, Operation, PutRole};
use balsa_store::{Access, DECLARED_ROLES_LEVEL, Reader, View};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Interval between comparisons of the stored and declared roles, and the timeout for updating one role.
const INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which a follower reads the annotation. It needs only the names, to reject edits that the
/// leader would revert.
const FOLLOWER_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
enum SyncError {
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error("the StatefulSet's annotation balsa.kv/roles is invalid: {0}")]
    Invalid(String),
    #[error("some declared members are omitted: {0}")]
    PublicMembers(String),
    #[error("cannot write the role `{0}`: {1}")]
    Write(String, String),
    #[error("the StatefulSet's annotation balsa.kv/prefixes is invalid: {0}")]
    InvalidPrefixes(String),
    #[error("some prefix rules are not in force: {0:?}")]
    NotInForce(BTreeMap<String, String>),
}

/// Runs forever. Writes only while this node is the leader, and roles only if all members have the cluster
/// key.
pub(super) async fn keep(
    setting: Roles,
    api: Option<Api>,
    service: Arc<Service>,
    handle: Handle,
    reader: Arc<ArcSwap<Reader>>,
) {
    let mut last_error = None;
    let mut follower_due = Instant::now();
    let mut keeper =
        Keeper { setting, api, service, handle, reader, recorded: None, pending_rules: Vec::new() };

    loop {
        tokio::time::sleep(INTERVAL).await;
        let status = keeper.handle.status();
        let leads = status.phase == Phase::Running && status.role == Role::Leader;
        if !leads && Instant::now() < follower_due {
            continue;
        }
        follower_due = Instant::now() + FOLLOWER_INTERVAL;

        let error = keeper.sync(leads).await.err().map(|error| error.to_string());
        if let Some(error) = error.as_ref().filter(|_| error != last_error) {
            tracing::warn!(
                error,
                "the roles or prefix rules may differ from their declaration; will try again"
            );
        }
        last_error = error;
    }
}

/// The state that the reconciliation keeps between its rounds.
struct Keeper {
    setting: Roles,
    api: Option<Api>,
    service: Arc<Service>,
    handle: Handle,
    reader: Arc<ArcSwap<Reader>>,
    /// The names that this leader has last recorded as declared.
    recorded: Option<BTreeSet<String>>,
    /// The changes to prefix rules that the previous comparison called for.
    pending_rules: Vec<RuleChange>,
}

impl Keeper {
    async fn sync(&mut self, leads: bool) -> Result<(), SyncError> {
        let may_write_roles = leads && self.service.has_cluster_key();
        let removal = if may_write_roles { self.remove_public_members().await } else { Ok(()) };

        // The view is older than the declaration, so a deposed leader cannot undo what its successor did for
        // a newer one.
        let view = self.reader.load().view();
        let recorded = self.recorded.take();
        let declarations = match &self.api {
            Some(api) => api.declarations().await?,
            None => Default::default(),
        };

        // A failure with the roles does not hold up the prefix rules.
        let roles = self.sync_roles(&view, declarations.roles, recorded, may_write_roles).await;
        let prefixes = self.sync_prefixes(&view, declarations.prefixes.as_deref(), leads).await;
        removal.and(roles).and(prefixes)
    }

    /// Publishes the names of the declared roles and, with `may_write`, makes the stored roles equal to them.
    async fn sync_roles(
        &mut self,
        view: &View,
        annotation: Option<String>,
        recorded: Option<BTreeSet<String>>,
        may_write: bool,
    ) -> Result<(), SyncError> {
        let mut declared: Roles = match &annotation {
            Some(text) => text.parse().map_err(SyncError::Invalid)?,
            None => self.setting.clone(),
        };
        self.service.set_declared_roles(declared.0.keys().cloned().collect());
        if !may_write {
            return Ok(());
        }

        let names: BTreeSet<String> = declared.0.keys().cloned().collect();
        let omission = self.omit_public_members(&mut declared);

        // One failure must not delay the revocation in another role.
        let mut result = Ok(());
        if let Some(cluster) = self.handle.status().cluster
            && view.position().level() >= DECLARED_ROLES_LEVEL
        {
            declared.0.values_mut().for_each(|role| role.declared_in = cluster.0);
            for (name, role) in view.access().roles() {
                if role.declared_in == cluster.0 && !names.contains(name) {
                    result = result.and(self.write(view, name, None).await);
                }
            }
        }

        if let Some(api) = self.api.as_ref().filter(|_| annotation.is_some()) {
            if recorded.as_ref() != Some(&names) {
                result = result.and(self.delete_retired(api, view, &names).await);
            }
            self.recorded = result.is_ok().then_some(names);
        }

        for (name, role) in
            declared.0.iter().filter(|(name, role)| !is_as_declared(view.access(), name, role))
        {
            result = result.and(self.write(view, name, Some(role)).await);
        }
        result.and(omission)
    }

    /// Deletes the recorded roles that are not in `names`, and then records `names`.
    async fn delete_retired(
        &self,
        api: &Api,
        view: &View,
        names: &BTreeSet<String>,
    ) -> Result<(), SyncError> {
        let record = api.role_record().await?;
        for name in record.names.difference(names) {
            self.write(view, name, None).await?;
        }
        if record.names != *names {
            api.replace_role_record(&record, names).await?;
        }
        Ok(())
    }

    async fn write(&self, view: &View, name: &str, role: Option<&command::Role>) -> Result<(), SyncError> {
        let put = Operation::PutRole(PutRole { name: name.to_owned(), role: role.cloned(), if_access: None });
        self.propose(view, put)
            .await
            .map_err(|error| SyncError::Write(name.to_owned(), error.to_string()))?;

        let change = roles::describe_change(name, view.access().roles().get(name), role);
        tracing::info!(role = name, change, "the role is as declared in the settings");
        Ok(())
    }

    async fn propose(&self, view: &View, operation: Operation) -> Result<(), Error> {
        let caller =
            Caller { name: "root".to_owned(), judged_at: view.position().access, ..Caller::default() };
        let command = Command { caller: Some(caller), ..Command::of(operation) };
        match self.handle.write(&command, Instant::now() + INTERVAL).await?.result {
            Some(CommandResult::PreconditionFailed(_)) => Err(Error::RolesChanged),
            Some(rejected) if rejected.is_rejection() => Err(Error::from_reply(rejected, false)),
            _ => Ok(()),
        }
    }
}

fn is_as_declared(access: &Access, name: &str, declared: &command::Role) -> bool {
    access.roles().get(name).is_some_and(|role| {
        role.members == declared.members
            && role.declared_in == declared.declared_in
            && (name == ADMIN || role.allow == declared.allow)
    })
}
