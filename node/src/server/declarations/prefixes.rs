//! Reconciles the prefix rules with the StatefulSet's annotation. Without the annotation, the rules stay as they are.

use super::{Keeper, SyncError};
use balsa_store::View;
use balsa_store::command::{Operation, PrefixRule, PutPrefixRule};
use bytes::Bytes;
use std::sync::Arc;

impl Keeper {
    pub(super) async fn sync_prefixes(
        &self,
        view: &View,
        annotation: Option<&str>,
        leads: bool,
    ) -> Result<(), SyncError> {
        let declared =
            annotation.map(balsa_wire::prefixes::parse).transpose().map_err(SyncError::InvalidPrefixes)?;
        let names = declared.iter().flat_map(|declared| declared.keys().cloned());
        self.service.declared_prefixes.store(Arc::new(names.collect()));
        let Some(declared) = declared.filter(|_| leads) else { return Ok(()) };
        let (stored, mut result) = (view.prefix_rules().all(), Ok(()));
        for (prefix, state) in stored {
            let prefix = String::from_utf8_lossy(prefix);
            if state.rule.is_declared && !declared.contains_key(&*prefix) {
                result = result.and(self.write_prefix(view, &prefix, None).await);
            }
        }
        for (prefix, rule) in declared {
            let admitted = self.service.admit_prefix_rule(&self.service.view(), &prefix, rule);
            result = result.and(match admitted.map(|rule| PrefixRule { is_declared: true, ..rule }) {
                Ok(rule) if stored.get(prefix.as_bytes()).is_some_and(|state| state.rule == rule) => Ok(()),
                Ok(rule) => self.write_prefix(view, &prefix, Some(rule)).await,
                Err(error) => Err(SyncError::WritePrefix(prefix, error.to_string())),
            });
        }
        result
    }

    async fn write_prefix(
        &self,
        view: &View,
        prefix: &str,
        rule: Option<PrefixRule>,
    ) -> Result<(), SyncError> {
        let put = Operation::PutPrefixRule(PutPrefixRule { prefix: Bytes::from(prefix.to_owned()), rule });
        self.propose(view, put)
            .await
            .map_err(|error| SyncError::WritePrefix(prefix.to_owned(), error.to_string()))?;
        tracing::info!(prefix, ?rule, "the prefix rule is as declared");
        Ok(())
    }
}
