//! Converts the users and roles of an etcd snapshot. Entries without an exact equivalent are skipped and
//! reported, so no user gains a permission.

use balsa_etcd::permissions::{ROOT, rule_of};
use balsa_etcd_snapshot as etcd;
use balsa_service::is_supported_hash;
use balsa_service::roles::{check_name, check_user_name};
use balsa_store::Access;
use balsa_store::access::{ADMIN, ANONYMOUS};
use balsa_store::command::{Permission, Role, Rule, User};
use balsa_store::import::ImportedAccess;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// The state of a conversion. Roles must be added before users.
pub(super) struct Conversion {
    pub(super) access: ImportedAccess,
    /// Warnings about skipped or renamed entries.
    pub(super) notes: Vec<String>,
    /// Balsa's name for each of etcd's roles.
    names: BTreeMap<Bytes, String>,
}

impl Conversion {
    /// Starts with the built-in roles of a cluster that requires authentication.
    pub(super) fn new() -> Conversion {
        let mut roles = Access::default().roles().clone();
        roles.insert(ANONYMOUS.to_owned(), Role::default());
        let names = [(Bytes::from(ROOT), ADMIN.to_owned())].into();
        Conversion { access: ImportedAccess { roles, users: BTreeMap::new() }, notes: Vec::new(), names }
    }

    /// Converts one of etcd's roles. A name that is taken gets the prefix `etcd-`.
    pub(super) fn add_role(&mut self, role: etcd::Role) {
        let shown = role.name.escape_ascii().to_string();
        if shown == ROOT {
            // This role corresponds to the built-in `admin`.
            return;
        }

        let mut name = shown.clone();
        while self.access.roles.contains_key(&name) {
            name.insert_str(0, "etcd-");
        }
        if let Err(why) = check_name("the name", &name) {
            return self.notes.push(format!("role `{shown}` is left out: {why}"));
        }
        if name != shown {
            self.notes.push(format!("role `{shown}` becomes `{name}`, because its name is taken"));
        }

        let mut allow = Vec::new();
        for etcd::Permission { kind, key, range_end } in &role.permissions {
            // etcd sorts the empty key after all others, so such a range is empty, whereas `rule_of` reads it
            // as the empty prefix. Newer releases reject the grant, but keep one that was stored before an
            // upgrade.
            if key.is_empty() {
                self.notes.push(format!(
                    "role `{shown}` loses its permission on [\"\", {}): a permission from the empty key grants nothing in etcd",
                    range_end.escape_ascii()
                ));
                continue;
            }

            match rule_of(*kind, key, range_end) {
                Ok(rule) => allow.push(rule),
                Err(why) => self.notes.push(format!(
                    "role `{shown}` loses its permission on [{}, {}): {why}",
                    key.escape_ascii(),
                    range_end.escape_ascii()
                )),
            }
        }

        self.access.roles.insert(name.clone(), Role { allow, members: Vec::new(), declared_in: 0 });
        self.names.insert(role.name, name);
    }

    /// Converts one of etcd's users, and makes it a member of its roles.
    pub(super) fn add_user(&mut self, user: etcd::User) {
        let name = user.name.escape_ascii().to_string();
        if let Err(why) = check_user_name(&name) {
            return self.notes.push(format!("user `{name}` is left out: {why}"));
        }
        if name == ROOT && !user.roles.contains(&Bytes::from(ROOT)) {
            return self.notes.push(
                "user `root` is left out: it lacks the role `root`, and would become an administrator"
                    .to_owned(),
            );
        }

        let mut hash = String::from_utf8_lossy(&user.hash).into_owned();
        if user.options.is_some_and(|options| options.no_password) {
            hash.clear();
        }
        if !hash.is_empty() && !is_supported_hash(&hash) {
            self.notes.push(format!(
                "user `{name}` loses its password: the hash is not bcrypt with a cost of at most 15"
            ));
            hash.clear();
        }
        if name == ROOT && hash.is_empty() {
            self.notes.push(
                "user `root` cannot log in: it has no password, and a certificate cannot claim that name"
                    .to_owned(),
            );
        }

        for role in &user.roles {
            match self.names.get(role) {
                Some(role) => self.access.roles.entry(role.clone()).or_default().members.push(name.clone()),
                None => self.notes.push(format!("user `{name}` loses the role `{}`", role.escape_ascii())),
            }
        }
        self.access.users.insert(name, User { hash, ..User::default() });
    }

    /// Warns about what Balsa allows the converted users, but etcd may not have, and the reverse.
    pub(super) fn note_differences(&mut self) {
        let ImportedAccess { roles, users } = &self.access;
        let may_write =
            |rule: &Rule| rule.can().any(|can| matches!(can, Permission::Write | Permission::Admin));
        let writers: BTreeSet<&String> = roles
            .values()
            .filter(|role| role.allow.iter().any(may_write))
            .flat_map(|role| &role.members)
            .collect();
        for name in users.keys().filter(|name| !writers.contains(name)) {
            self.notes
                .push(format!("user `{name}` can no longer create leases, which needs `write` on some key"));
        }

        if users.keys().any(|name| !roles[ADMIN].members.contains(name)) {
            let lost = "users without the role `root` can no longer compact the history, or use a lease that another user grants from now on";
            self.notes.push(lost.to_owned());
        }
        if users.values().any(|user| !user.hash.is_empty()) {
            let gained = "a password alone is enough to log in: if etcd ran with --client-cert-auth, start the nodes with \
                          --etcd-client-ca FILE --etcd-require-client-cert true";
            self.notes.push(gained.to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn role(name: &'static str, ranges: &[(&'static str, &'static str)]) -> etcd::Role {
        let permission = |&(key, end): &(&'static str, &'static str)| etcd::Permission {
            kind: 2,
            key: key.into(),
            range_end: end.into(),
        };
        etcd::Role { name: name.into(), permissions: ranges.iter().map(permission).collect() }
    }

    fn user(name: &'static str, hash: &'static str, roles: &[&'static str]) -> etcd::User {
        etcd::User {
            name: name.into(),
            hash: hash.into(),
            roles: roles.iter().map(|role| Bytes::from(*role)).collect(),
            options: None,
        }
    }

    #[test]
    fn a_password_that_etcd_rejects_is_not_imported() {
        let (hash, options) =
            (bcrypt::hash("secret", 4).unwrap().into(), Some(etcd::UserOptions { no_password: true }));
        let mut conversion = Conversion::new();
        conversion.add_user(etcd::User { hash, options, ..user("ann", "", &[]) });
        assert_eq!(conversion.access.users["ann"].hash, "");
        conversion.note_differences();
        assert!(conversion.notes[0].contains("`ann` can no longer create leases"));
    }

    #[test]
    fn a_user_keeps_its_hash() {
        let hash = bcrypt::hash("secret", 4).unwrap();
        let mut conversion = Conversion::new();
        conversion.add_user(etcd::User { hash: hash.clone().into(), ..user("ann", "", &[]) });
        assert_eq!(conversion.access.users["ann"].hash, hash);
    }

    #[test]
    fn a_permission_from_the_empty_key_is_skipped_and_named() {
        let mut conversion = Conversion::new();
        conversion.add_role(role("none", &[("", "\0"), ("", ""), ("", "b")]));
        conversion.add_role(role("all", &[("", "\0"), ("\0", "\0")]));

        assert!(conversion.access.roles["none"].allow.is_empty());
        assert_eq!(conversion.access.roles["all"].allow.len(), 1);
        assert_eq!(conversion.notes.len(), 4, "{:#?}", conversion.notes);
        assert!(conversion.notes[0].starts_with(r#"role `none` loses its permission on ["", \x00)"#));
    }

    #[test]
    fn nobody_gains_a_permission() {
        let mut conversion = Conversion::new();
        let roles = [
            role("admin", &[("a", ""), ("a", "c")]),
            role("anonymous", &[("b/", "b0")]),
            role("etcd-admin", &[]),
            role("x y", &[]),
        ];
        roles.into_iter().for_each(|role| conversion.add_role(role));
        let users = [
            user("ann", "", &["admin", "anonymous", "x y", "gone"]),
            user("bob", "plain", &["etcd-admin"]),
            user("local", "", &[]),
            user("ops", "", &["root"]),
            user("root", "", &["admin"]),
        ];
        users.into_iter().for_each(|user| conversion.add_user(user));

        let describe = |(name, role): (&String, &Role)| {
            let prefixes: Vec<String> = role.allow.iter().map(balsa_service::roles::prefix_of).collect();
            format!("{name} {prefixes:?} {}", role.members.join(","))
        };
        let expected = [
            r#"admin [""] ops"#,
            "anonymous [] ",
            r#"etcd-admin ["a{end}"] ann"#,
            r#"etcd-anonymous ["b/"] ann"#,
            "etcd-etcd-admin [] bob",
        ];
        assert_eq!(Vec::from_iter(conversion.access.roles.iter().map(describe)), expected);
        assert_eq!(Vec::from_iter(conversion.access.users.keys()), ["ann", "bob", "ops"]);
        assert_eq!(conversion.access.users["bob"].hash, "");
        assert_eq!(conversion.notes.len(), 10, "{:#?}", conversion.notes);
    }
}
