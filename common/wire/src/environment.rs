//! Detection of misspelled `BALSA_…` environment variables.
//!
//! The node and the CLI often share an environment, so this module lists the variables of both. A variable
//! that neither binary uses is probably a typo.

use std::ffi::OsString;

const PREFIX: &str = "BALSA_";

/// The environment variable names of all settings, without the `BALSA_` prefix: first the node's, then the
/// CLI's. A test in the node compares its settings with this list.
const KNOWN: [&str; 89] = [
    "ADVERTISE",
    "ALLOWED_ORIGINS",
    "ALLOW_ANONYMOUS",
    "BACKUP_ALLOW_UNENCRYPTED",
    "BACKUP_BYTES_PER_SECOND",
    "BACKUP_INTERVAL_MS",
    "BACKUP_KEY",
    "BACKUP_RETENTION",
    "BACKUP_TO",
    "CLIENT_THREADS",
    "CLUSTER_KEY",
    "CLUSTER_NAME",
    "CONFIG",
    "CONNECTIONS_MAX",
    "CONSOLE",
    "CONSOLE_HOSTS",
    "DATA",
    "DISK_HEADROOM_BYTES",
    "DRAIN_TIMEOUT_MS",
    "ELECTION_STRETCH_MAX",
    "ELECTION_TIMEOUT_MS",
    "ETCD_ADVERTISE",
    "ETCD_CLIENT_CA",
    "ETCD_CLIENT_PRINCIPAL",
    "ETCD_LISTEN",
    "ETCD_REQUEST_BYTES_MAX",
    "ETCD_REQUIRE_CLIENT_CERT",
    "ETCD_TXN_OPS_MAX",
    "FEATURE_LEVEL",
    "FOUNDING_WAIT_MS",
    "HANDOVER_TIMEOUT_MS",
    "HEAD_TIMEOUT_MS",
    "HEARTBEAT_MS",
    "HISTORY_AGE_MS",
    "HISTORY_BUDGET_BYTES",
    "HISTORY_MIN_AGE_MS",
    "HISTORY_REVISIONS",
    "IDLE_TIMEOUT_MS",
    "INITIAL_PEERS",
    "ISSUERS",
    "JOIN",
    "KEY_BYTES_MAX",
    "KUBERNETES_ACCOUNT",
    "KUBERNETES_API",
    "KUBERNETES_AUDIENCE",
    "KUBERNETES_ISSUERS",
    "KUBERNETES_JWKS",
    "KUBERNETES_KEY",
    "KUBERNETES_STATEFUL_SET",
    "LISTEN",
    "LOCAL_ACCESS",
    "LOG_FILTER",
    "LOG_ARCHIVE_BYTES",
    "LOG_FORMAT",
    "LOG_HOLD_BYTES",
    "LOG_MARGIN_BYTES",
    "LOG_SEGMENT_BYTES",
    "OVERLAY_BYTES",
    "PEER_ADVERTISE",
    "PEER_LISTEN",
    "PLAIN_TOKENS",
    "QUOTA_BYTES",
    "REQUEST_TIMEOUT_MS",
    "RESTORE_ALLOW_EMPTY",
    "RESTORE_CLUSTER",
    "RESTORE_FROM",
    "ROLES",
    "SCRUB_INTERVAL_MS",
    "SLOT",
    "SNAPSHOT_BYTES_PER_SECOND",
    "SNAPSHOT_PATIENCE_MS",
    "TICK_MS",
    "TLS",
    "TLS_DEFAULT",
    "TOPOLOGY_HOST",
    "TOPOLOGY_ZONE",
    "VALUE_BYTES_MAX",
    "VOTER_WAIT_MS",
    "WATCHERS_MAX",
    "WATCH_PROGRESS_MS",
    "WRITES_IN_FLIGHT_MAX",
    "WRITE_BYTES_IN_FLIGHT_MAX",
    // The environment variables that configure the `balsa` CLI.
    "CA",
    "CONTEXT",
    "CONTEXTS_FILE",
    "ENDPOINTS",
    "EXPECTED_CLUSTER",
    "TOKEN",
    "TOKEN_FILE",
];

/// Known environment variables that are not settings, without the `BALSA_` prefix: first those that the CLI
/// sets for child processes, then those that the test suite uses. An entry that ends in `_` matches every
/// name that starts with the entry.
const OTHERS: &str = "FENCES LEADER_ LEASED_KEYS LOCK_TOKEN PARENT_CONNECTION SUPERVISOR \
    AGE BLESS CLI DEPLOY ETCD IMAGE IMAGE_ KEEP_NAMESPACE MEMBERS MODEL_CASES MUTANT NODE PROMETHEUS \
    PROMTOOL RAFT_ RENEW_OPENAPI SCHEMATHESIS STORE_ TESTDATA TEST_ TORTURE_ WEED";

/// Setting names that are common in other servers, each with Balsa's equivalent.
const FOREIGN_NAMES: [(&str, &str); 5] = [
    ("DATADIR", "DATA"),
    ("KEY_FILE", "CLUSTER_KEY"),
    ("LOG_LEVEL", "LOG_FILTER"),
    ("NODE_ID", "SLOT"),
    ("PORT", "LISTEN"),
];

/// The variables that choose a client's cluster, without the prefix. The first applies whatever the endpoints are.
const CHOOSING: [&str; 3] = ["EXPECTED_CLUSTER", "ENDPOINTS", "CONTEXT"];
/// The names that other clients have for their endpoints.
const NAMES_FOR_ENDPOINTS: [&str; 6] = ["ADDR", "ADDRESS", "HOST", "SERVER", "URL", "URLS"];

/// Returns a warning that lists the unknown `BALSA_…` variables in the environment `variables`, or `None` if
/// there are none.
pub fn warning(variables: impl IntoIterator<Item = (OsString, OsString)>) -> Option<String> {
    let mut unknown: Vec<String> = Vec::new();
    for (name, value) in variables {
        let name = name.to_string_lossy();
        let value = value.to_string_lossy();
        if is_unknown(&name, &value) {
            unknown.push(match misspelled(&name, &value) {
                Some(meant) => format!("{name} (did you mean {meant}?)"),
                None => name.to_string(),
            });
        }
    }

    unknown.sort();
    (!unknown.is_empty()).then(|| format!("unknown environment variables: {}", unknown.join(", ")))
}

/// Fails if a client's variable that was meant to choose the cluster is empty or misspelled. If the client's cluster
/// `is_chosen` in another way, only the variable for its ID matters.
pub fn check_choice_of_cluster(
    variables: impl IntoIterator<Item = (OsString, OsString)>,
    is_chosen: bool,
) -> Result<(), String> {
    let relevant = if is_chosen { &CHOOSING[..1] } else { &CHOOSING[..] };
    let mut mistakes = Vec::new();
    for (name, value) in variables {
        let (name, value) = (name.to_string_lossy(), value.to_string_lossy());
        let Some(unprefixed) = name.strip_prefix(PREFIX) else { continue };

        let is_meant = |known: &&&str| {
            strsim::levenshtein(known, unprefixed) <= 2
                || (**known == "ENDPOINTS" && NAMES_FOR_ENDPOINTS.contains(&unprefixed))
        };
        if relevant.contains(&unprefixed) && crate::address::endpoints(&value).next().is_none() {
            mistakes.push(format!("{name} is set but empty; give it a value, or unset it"));
        } else if let Some(meant) = relevant.iter().find(is_meant).filter(|_| is_unknown(&name, &value)) {
            mistakes.push(format!("{name} has no effect; set {PREFIX}{meant} instead"));
        }
    }

    mistakes.sort();
    if mistakes.is_empty() { Ok(()) } else { Err(mistakes.join(", and ")) }
}

/// Returns the variable that an unknown `BALSA_…` variable was probably meant to be.
pub fn misspelled(name: &str, value: &str) -> Option<String> {
    let meant = similar(&name.strip_prefix(PREFIX).filter(|_| is_unknown(name, value))?.to_uppercase())?;
    Some(format!("{PREFIX}{meant}"))
}

/// Returns whether a variable has Balsa's prefix and a value, but no meaning.
fn is_unknown(name: &str, value: &str) -> bool {
    name.strip_prefix(PREFIX).is_some_and(|unprefixed| !is_known(unprefixed))
        && !is_kubernetes_service_variable(name, value)
        && !value.trim().is_empty()
}

/// Returns whether a name, without the prefix, is in [`KNOWN`] or matches an entry of [`OTHERS`].
fn is_known(name: &str) -> bool {
    let matches_entry = |entry: &str| name == entry || (entry.ends_with('_') && name.starts_with(entry));
    KNOWN.contains(&name) || OTHERS.split(' ').any(matches_entry)
}

/// Returns whether Kubernetes injects this variable into Pods for a Service whose name starts with `balsa`.
/// Examples are `BALSA_SERVICE_HOST`, `BALSA_SERVICE_PORT_HTTP`, `BALSA_PORT=tcp://10.0.0.1:3000` and
/// `BALSA_PORT_3000_TCP_ADDR`.
fn is_kubernetes_service_variable(name: &str, value: &str) -> bool {
    name.ends_with("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || name.ends_with("_PORT") && value.contains("://")
        || name.contains("_PORT_") && ["_TCP", "_UDP", "_SCTP"].iter().any(|protocol| name.contains(protocol))
}

/// Suggests the setting that the unknown `name` was probably meant to be. Both names are without the prefix.
///
/// A setting matches if it differs only by extra or missing words, such as a unit, if `name` is another
/// server's name for it, or if the edit distance is small.
pub fn similar(name: &str) -> Option<&'static str> {
    // Prefer the setting with the longest run of words in common, unless several tie.
    let has_words = |whole: &str, words: &str| format!("_{whole}_").contains(&format!("_{words}_"));
    let common_bytes = |known: &str| {
        if has_words(known, name) || has_words(name, known) { known.len().min(name.len()) } else { 0 }
    };
    let longest = KNOWN.into_iter().map(common_bytes).max().filter(|bytes| *bytes > 0);
    let mut best = KNOWN.into_iter().filter(|known| Some(common_bytes(known)) == longest);
    if let (Some(only), None) = (best.next(), best.next()) {
        return Some(only);
    }

    if let Some((_, known)) = FOREIGN_NAMES.into_iter().find(|(foreign, _)| *foreign == name) {
        return Some(known);
    }

    // Assume a typo if the edit distance is at most a third of the name's length.
    let nearest = KNOWN.into_iter().min_by_key(|known| strsim::levenshtein(known, name))?;
    (3 * strsim::levenshtein(nearest, name) <= name.len()).then_some(nearest)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn about(variables: &[(&str, &str)]) -> Option<String> {
        warning(variables.iter().map(|(name, value)| (name.into(), value.into())))
    }

    #[test]
    fn unknown_variables_are_reported_once_with_suggestions() {
        let variables = [
            ("PATH", "/bin"),
            ("BALSA_ENDPOINTS", "a:1"),
            ("BALSA_TOKEN", "x"),
            ("BALSA_ELECTION_TIMEOUT", "2000"),
            ("BALSA_ENPOINTS", "a:1"),
            ("BALSA_SECRET", " "),
            ("BALSA_TESTDATA", "/testdata"),
            ("BALSA_TORTURE_BITS", "1"),
            ("BALSA_NODES", "3"),
        ];
        let expected = "unknown environment variables: BALSA_ELECTION_TIMEOUT (did you mean BALSA_ELECTION_TIMEOUT_MS?), \
                        BALSA_ENPOINTS (did you mean BALSA_ENDPOINTS?), BALSA_NODES";
        assert_eq!(about(&variables).as_deref(), Some(expected));
    }

    #[test]
    fn common_mistakes_get_a_suggestion() {
        for (name, meant) in [
            ("HEARTBEAT", Some("HEARTBEAT_MS")),
            ("PEERS", Some("INITIAL_PEERS")),
            ("DATA_DIR", Some("DATA")),
            ("PEER_LISTEN_ADDRESS", Some("PEER_LISTEN")),
            ("ADVERTISED", Some("ADVERTISE")),
            ("INITIALPEERS", Some("INITIAL_PEERS")),
            ("ENDPOINT", Some("ENDPOINTS")),
            ("LOG_LEVEL", Some("LOG_FILTER")),
            ("PORT", Some("LISTEN")),
            ("TIMEOUT_MS", None), // no name is suggested for this unknown variable, because several settings match it
            ("PASSWORD", None),
        ] {
            assert_eq!(similar(name), meant, "{name}");
        }
    }

    #[test]
    fn kubernetes_service_variables_are_ignored() {
        let variables = [
            ("BALSA_SERVICE_HOST", "10.0.0.1"),
            ("BALSA_SERVICE_PORT", "3000"),
            ("BALSA_SERVICE_PORT_HTTP", "3000"),
            ("BALSA_PORT", "tcp://10.0.0.1:3000"),
            ("BALSA_PORT_3000_TCP", "tcp://10.0.0.1:3000"),
            ("BALSA_PORT_3000_TCP_PROTO", "tcp"),
            ("BALSA_PORT_3000_TCP_PORT", "3000"),
            ("BALSA_PORT_3000_TCP_ADDR", "10.0.0.1"),
            ("BALSA_ALL_NODES_SERVICE_HOST", "10.0.0.2"),
            ("BALSA_ALL_NODES_PORT", "tcp://10.0.0.2:3000"),
        ];
        assert_eq!(about(&variables), None);
    }
}
