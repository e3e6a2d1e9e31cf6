//! The warning that a restored or recovered cluster starts without the kept history of its prefixes.

use balsa_store::Store;
use bytes::Bytes;

/// The name by which `log_filter` selects this module's lines.
const LOG_TARGET: &str = "balsa_node::repair::kept_history";

/// The number of prefixes that the warning names. On Kubernetes, a whole report must fit into 4 KiB.
const NAMED_MAX: usize = 3;
/// The length to which the warning cuts a prefix.
const NAME_CHARS: usize = 60;

/// Returns the warning for the prefixes that keep their history, if there are any.
pub(super) fn warning(prefixes: &[Bytes]) -> Option<String> {
    if prefixes.is_empty() {
        return None;
    }

    let name = |prefix: &Bytes| {
        format!("`{:.NAME_CHARS$}`", String::from_utf8_lossy(prefix).escape_debug().to_string())
    };
    let mut names = Vec::from_iter(prefixes.iter().take(NAMED_MAX).map(name)).join(", ");
    if prefixes.len() > NAMED_MAX {
        names += &format!(" and {} more", prefixes.len() - NAMED_MAX);
    }
    Some(format!(
        "the new cluster discards the kept history of {names}; `balsa export --from` still reads it in a backup"
    ))
}

/// Returns the warning for the published state of a store.
pub(super) fn warning_for(store: &Store) -> Option<String> {
    let view = store.reader().view();
    warning(&Vec::from_iter(view.prefix_rules().kept().map(|(prefix, _)| prefix.clone())))
}

/// Logs the warning for a store that is about to become a new cluster.
pub(super) fn log_warning(store: &Store) {
    if let Some(warning) = warning_for(store) {
        tracing::warn!(target: LOG_TARGET, "{warning}");
    }
}
