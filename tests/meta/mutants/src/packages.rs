//! The code to mutate, and the tests that must catch its mutants.

use std::path::Path;

/// A package to mutate. Only the package's own tests are run against its mutants.
pub(crate) struct Package {
    pub(crate) name: &'static str,
    pub(crate) folder: &'static str,
    /// The files to mutate completely, as names or patterns with `*`.
    pub(crate) files: &'static [&'static str],
    /// Further files, each with the names of the functions to mutate in it.
    pub(crate) functions: &'static [(&'static str, &'static [&'static str])],
    tests: Tests,
}

/// A selection of tests, by the start of their paths. The others take too long for each mutant, or depend on the disk.
enum Tests {
    AllExcept(&'static [&'static str]),
    Only(&'static [&'static str]),
}

pub(crate) const PACKAGES: &[Package] = &[
    Package::new("balsa-raft", "node/raft", &["node/raft/src/**/*.rs"]),
    Package::new("balsa-log", "node/log", &["node/log/src/*.rs"]),
    Package::new("balsa-status", "node/status", &["node/status/src/*.rs"]),
    Package {
        name: "balsa-store",
        folder: "node/store",
        files: &[
            "node/store/src/access/effects.rs",
            "node/store/src/access/mod.rs",
            "node/store/src/read/compat.rs",
            "node/store/src/store/apply.rs",
            "node/store/src/store/txn.rs",
            "node/store/src/tables/leases.rs",
            "node/store/src/tables/lease_table.rs",
            "node/store/src/tables/replies.rs",
            "node/store/src/tables/sessions.rs",
            "node/store/src/store/digest.rs",
            "node/store/src/tables/system_rows.rs",
        ],
        functions: &[("node/store/src/store/leases.rs", &["may_use", "usable_lease"])],
        tests: Tests::AllExcept(&[
            "concurrency",
            "row_store",
            "full_disk",
            "small_disk",
            "life",
            "kill",
            "torture",
        ]),
    },
    // In the server, only authorization is mutated.
    Package {
        name: "balsa-node",
        folder: "node",
        files: &[
            "node/src/etcd/access_change.rs",
            "node/src/etcd/auth.rs",
            "node/src/etcd/permissions.rs",
            "node/src/etcd/roles.rs",
            "node/src/etcd/users.rs",
            "node/src/repair/etcd_access.rs",
            "node/src/service/auth/login_token.rs",
            "node/src/service/auth/passwords.rs",
            "node/src/service/login.rs",
        ],
        functions: &[
            ("node/src/etcd/key_watch.rs", &["authorized_view"]),
            ("node/src/etcd/leases.rs", &["keep_one"]),
            ("node/src/etcd/queue.rs", &["check", "check_read"]),
            ("node/src/etcd/watch.rs", &["reauthorize"]),
            ("node/src/http/leases.rs", &["get"]),
            ("node/src/http/locks.rs", &["get"]),
            ("node/src/http/watch.rs", &["interval"]),
            ("node/src/service/watch.rs", &["next"]),
            ("node/src/service/watch/watcher.rs", &["reauthorize"]),
            (
                "node/src/service/caller.rs",
                &[
                    "check",
                    "check_backup",
                    "check_operation",
                    "check_steps",
                    "for_log",
                    "has_expired",
                    "is_authorized_at",
                    "is_builtin_admin",
                    "lacks",
                    "reauthorized",
                    "scope_request_id",
                ],
            ),
            (
                "node/src/service/compat.rs",
                &["authorize_effects", "must_authorize_effects", "reauthorize_grant"],
            ),
            ("node/src/service/write.rs", &["authorize_write", "execute", "forbidden", "reauthorize"]),
            (
                "node/src/service/context.rs",
                &[
                    "admin",
                    "authenticate",
                    "authorize",
                    "authorize_if",
                    "caught_up_caller",
                    "check_lease_owner",
                    "prepare_read_if",
                ],
            ),
            ("node/src/service/locks.rs", &["release_if_revoked"]),
        ],
        tests: Tests::Only(&[
            "access",
            "authorization",
            "etcd::leases",
            "etcd::permissions",
            "etcd::users",
            "etcd::watches::each_watch",
            "repair::etcd_access",
            "service::auth::passwords",
            "tls",
        ]),
    },
];

impl Package {
    const fn new(name: &'static str, folder: &'static str, files: &'static [&'static str]) -> Package {
        Package { name, folder, files, functions: &[], tests: Tests::AllExcept(&[]) }
    }

    /// Returns whether a test is run against each mutant.
    pub(crate) fn runs(&self, test: &str) -> bool {
        match self.tests {
            Tests::AllExcept(paths) => !paths.iter().any(|path| test.starts_with(path)),
            Tests::Only(paths) => paths.iter().any(|path| test.starts_with(path)),
        }
    }

    /// Returns whether to mutate a function of one of this package's listed files.
    pub(crate) fn mutates(&self, file: &str, function: Option<&str>) -> bool {
        let listed = self.functions.iter().find(|(listed, _)| *listed == file);
        listed.is_none_or(|(_, names)| function.is_some_and(|function| names.contains(&function)))
    }
}

/// Checks that every listed file and function exists. cargo-mutants silently ignores missing ones, which would leave
/// them untested.
pub(crate) fn require_sources(root: &Path) -> Result<(), String> {
    let files = PACKAGES.iter().flat_map(|package| package.files).filter(|name| !name.contains('*'));
    let mut missing: Vec<String> =
        files.filter(|name| !root.join(name).is_file()).map(ToString::to_string).collect();
    for (file, names) in PACKAGES.iter().flat_map(|package| package.functions) {
        let text = std::fs::read_to_string(root.join(file)).unwrap_or_default();
        let absent = names.iter().filter(|name| !text.contains(&format!("fn {name}(")));
        missing.extend(absent.map(|name| format!("{name} in {file}")));
    }
    if missing.is_empty() { Ok(()) } else { Err(format!("there is no {}", missing.join(", "))) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_listed_file_and_function_exists() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
        assert_eq!(require_sources(&root), Ok(()));
        let error = require_sources(Path::new("/nowhere")).unwrap_err();
        assert!(error.contains("system_rows.rs") && error.contains("may_use"), "{error}");
    }
}
