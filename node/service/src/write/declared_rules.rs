//! The state of the declared prefix rules.

use std::collections::{BTreeMap, BTreeSet};

/// The result of this node's last comparison of the stored rules with their declaration.
#[derive(Clone, Debug, Default)]
pub struct DeclaredRules {
    /// The declared prefixes, whose rules the API must not change.
    pub prefixes: BTreeSet<String>,
    /// The reason for each prefix whose rule is not as declared.
    pub problems: BTreeMap<String, String>,
    /// The error, if the declaration as a whole cannot be parsed.
    pub syntax_error: Option<String>,
}
