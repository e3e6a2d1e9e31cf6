//! Reconciles the prefix rules with the StatefulSet's annotation. Without the annotation, the rules stay as
//! they are.

use super::rule_plan::{Declaration, RulePlan};
use super::{INTERVAL, Keeper, SyncError};
use balsa_service::{DeclaredRules, RuleSet};
use balsa_store::View;
use std::time::Instant;

impl Keeper {
    /// Compares the rules with their declaration. Every node does that for its status, but only the leader
    /// writes.
    pub(super) async fn sync_prefixes(
        &mut self,
        view: &View,
        annotation: Option<&str>,
        leads: bool,
    ) -> Result<(), SyncError> {
        let Some(annotation) = annotation else {
            self.service.set_declared_prefixes(DeclaredRules::default());
            return Ok(());
        };
        let declaration = balsa_wire::prefixes::parse_each(annotation).map_err(|why| {
            self.publish(|state| state.syntax_error = Some(why.clone()));
            SyncError::InvalidPrefixes(why)
        })?;
        self.publish(|state| {
            state.prefixes = declaration.keys().cloned().collect();
            state.syntax_error = None;
        });

        let mut plan = RulePlan::new(&self.rules(view), &declaration);
        if !leads {
            // The leader has had several rounds for a change that is still needed.
            for change in plan.changes.iter().filter(|change| self.pending_rules.contains(change)) {
                let why = "the leader has not applied it; see the leader's log";
                plan.problems.insert(change.prefix.clone(), why.to_owned());
            }
        } else if !plan.changes.is_empty() && self.is_current(&plan, &declaration).await {
            self.execute(view, &mut plan).await;
        }

        self.publish(|state| state.problems.clone_from(&plan.problems));
        self.pending_rules = plan.changes;
        if plan.problems.is_empty() { Ok(()) } else { Err(SyncError::NotInForce(plan.problems)) }
    }

    /// Returns whether the newest state calls for the same changes. An older view, such as that of a new
    /// leader, may lack a kept history that the plan would then discard.
    async fn is_current(&self, plan: &RulePlan, declaration: &Declaration) -> bool {
        self.handle.confirm_read(Instant::now() + INTERVAL).await.is_ok()
            && RulePlan::new(&self.rules(&self.reader.load().view()), declaration).changes == plan.changes
    }

    /// Writes a plan's changes, and adds those that fail to its problems.
    async fn execute(&self, view: &View, plan: &mut RulePlan) {
        let before = self.rules(view);
        for change in &plan.changes {
            if let Err(error) = self.propose(view, change.operation()).await {
                plan.problems.insert(change.prefix.clone(), error.to_string());
                continue;
            }

            tracing::info!(prefix = change.prefix, rule = ?change.rule, "the prefix rule is as declared");
            if let Some(loss) = before.loss(change) {
                tracing::warn!("as declared, {loss}");
            }
        }
    }

    fn rules(&self, view: &View) -> RuleSet {
        RuleSet::new(view, self.service.store_size().quota_bytes)
    }

    /// Updates the state that the API and status read. This task is its only writer.
    fn publish(&self, update: impl FnOnce(&mut DeclaredRules)) {
        let mut state = DeclaredRules::clone(&self.service.declared_prefixes());
        update(&mut state);
        self.service.set_declared_prefixes(state);
    }
}
