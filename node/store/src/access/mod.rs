//! Role-based access control (RBAC): roles, tokens, users and the authorization of operations.
//!
//! A caller has an [`Identity`]. A role lists members and grants them permissions on key prefixes.
//! Permissions are additive, and every caller has those of the role `anonymous`. That role allows everything
//! until it is changed.
//!
//! Authorization is a pure function of the state. A node authorizes a request when it arrives. If roles or
//! tokens change before the command is applied, the store authorizes it again, so a write never takes effect
//! after its permission was revoked.

pub(crate) mod effects;
mod members;
mod spans;

pub use crate::command::{Identity, KUBERNETES, issuer_of};
pub use members::group_member;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound;
use std::sync::{Arc, LazyLock, OnceLock};

use bytes::Bytes;

use self::members::Account;
pub(crate) use self::spans::Spans;
use crate::command::{
    AddToken, Caller, Claims, Conditional, EtcdDelete, EtcdOpKind, EtcdTxn, Forbidden, Limit, Operation,
    Permission, PutRole, RevokeTokens, Role, Rule, Span, Txn, TxnOpKind, TxnTest, User,
};
use crate::error::StoreError;
use crate::format::rows::{self, TABLE_ROLES, TABLE_TOKENS, TABLE_USERS};
use crate::level::EFFECTS_LEVEL;
use crate::position::Position;
use crate::row_store::RowSnapshot;
use crate::tables::lease_table::LockRequest;

/// The role that every caller has, including unauthenticated ones.
pub const ANONYMOUS: &str = "anonymous";
/// The role with all permissions.
pub const ADMIN: &str = "admin";
/// The built-in administrators: `root` has presented the cluster key, and `local` is on the same machine.
pub const ADMINISTRATORS: [&str; 2] = ["root", "local"];

/// The maximum number of roles.
pub const ROLES_MAX: usize = 1_000;
/// The maximum number of tokens.
pub const TOKENS_MAX: usize = 10_000;
/// The maximum number of users.
pub const USERS_MAX: usize = 10_000;
/// How long an expired token is kept, in milliseconds of cluster time, so that its user can be told that it
/// has expired.
const EXPIRED_TOKEN_RETENTION_MS: u64 = 7 * 86_400_000;

/// An access token. Its secret is not stored.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Token {
    /// The user name that the token authenticates.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The SHA-256 of the token.
    #[prost(bytes = "bytes", tag = "2")]
    pub digest: Bytes,
    /// The expiry time in milliseconds of cluster time, or 0 if the token does not expire.
    #[prost(uint64, tag = "3")]
    pub ends_ms: u64,
    /// The index of the log entry that added the token, or 0 if the feature level was then below
    /// [`EFFECTS_LEVEL`].
    #[prost(uint64, tag = "4")]
    pub added_at: u64,
}

impl Token {
    /// Returns whether the token has expired.
    pub fn has_expired(&self, now_ms: u64) -> bool {
        self.ends_ms != 0 && self.ends_ms <= now_ms
    }
}

/// A snapshot of the cluster's roles, access tokens and users.
#[derive(Clone, Debug)]
pub struct Access {
    roles: BTreeMap<String, Role>,
    tokens: BTreeMap<String, Token>,
    /// The tokens' expiry times in order, computed on first use.
    token_ends_ms: OnceLock<Vec<u64>>,
    users: Arc<BTreeMap<String, User>>,
    /// All members that any role lists. The map is shared, so that a token change does not copy it.
    members: Arc<HashMap<String, Member>>,
    /// The members of the form `ISSUER:START*`.
    name_patterns: Arc<[String]>,
    anonymous: Arc<Rights>,
}

/// A name, a pattern or a group that is listed in one or more roles.
#[derive(Debug, Default)]
struct Member {
    roles: Vec<Arc<str>>,
    /// The role member's permissions. They are computed on first use, so that the cost of a role change does
    /// not depend on the number of rules.
    rights: OnceLock<Arc<Rights>>,
}

static EVERYTHING: LazyLock<Arc<Rights>> = LazyLock::new(|| Arc::new(Rights::of([&everything()], None)));

fn everything() -> Rule {
    Rule { prefix: String::new(), can: vec![Permission::Admin as i32], exact: false }
}

/// Returns the built-in roles in their initial state.
fn built_in_roles() -> BTreeMap<String, Role> {
    let role = || Role { allow: vec![everything()], members: Vec::new(), declared_in: 0 };
    [(ANONYMOUS.to_owned(), role()), (ADMIN.to_owned(), role())].into()
}

impl Default for Access {
    fn default() -> Access {
        let mut access = Access {
            roles: built_in_roles(),
            tokens: BTreeMap::new(),
            token_ends_ms: OnceLock::new(),
            users: Arc::default(),
            members: Arc::default(),
            name_patterns: Arc::default(),
            anonymous: Arc::clone(&EVERYTHING),
        };
        access.index_members();
        access
    }
}

impl Access {
    /// Reads roles, tokens and users from the row store.
    pub(crate) fn open(row_store: &dyn RowSnapshot) -> Result<Access, StoreError> {
        let mut access = Access::default();
        let scan = |table: u8| row_store.scan(Bound::Included(&[table]), Bound::Excluded(&[table + 1]));
        let name = |key: &Bytes| String::from_utf8_lossy(&key[1..]).into_owned();

        for row in scan(TABLE_ROLES) {
            let (key, row) = row?;
            access.roles.insert(name(&key), rows::decode(&key, row)?);
        }
        for row in scan(TABLE_TOKENS) {
            let (key, row) = row?;
            access.tokens.insert(name(&key), rows::decode(&key, row)?);
        }
        for row in scan(TABLE_USERS) {
            let (key, row) = row?;
            Arc::make_mut(&mut access.users).insert(name(&key), rows::decode(&key, row)?);
        }

        access.index_members();
        Ok(access)
    }

    /// Returns all roles by name.
    pub fn roles(&self) -> &BTreeMap<String, Role> {
        &self.roles
    }

    /// Returns all tokens by ID.
    pub fn tokens(&self) -> &BTreeMap<String, Token> {
        &self.tokens
    }

    /// Returns the first expiry of a token after `now_ms`.
    pub(crate) fn next_token_end_ms(&self, now_ms: u64) -> Option<u64> {
        let ends_ms = self.token_ends_ms.get_or_init(|| {
            Vec::from_iter(BTreeSet::from_iter(self.tokens.values().map(|token| token.ends_ms)))
        });
        ends_ms.get(ends_ms.partition_point(|end_ms| *end_ms <= now_ms)).copied()
    }

    /// Returns all users by name.
    pub fn users(&self) -> &BTreeMap<String, User> {
        &self.users
    }

    /// Returns whether `id` identifies the current password of a user.
    pub fn is_current_password(&self, id: &str, name: &str) -> bool {
        self.users.get(name).is_some_and(|user| user.password_id() == id)
    }

    /// Returns the permissions of unauthenticated callers, which every other caller also has.
    pub fn anonymous(&self) -> &Arc<Rights> {
        &self.anonymous
    }

    /// Returns the permissions of a caller.
    pub fn rights_of<'a>(&self, identity: impl Into<Identity<'a>>) -> Arc<Rights> {
        let Identity { name, claims } = identity.into();
        if let Some(claims) = claims {
            return Arc::new(self.find_rights_of_issued(name, claims));
        }

        if ADMINISTRATORS.contains(&name) {
            return Arc::clone(&EVERYTHING);
        }
        if let Some(member) = self.members.get(name).filter(|_| issuer_of(name).is_none()) {
            return Arc::clone(member.rights.get_or_init(|| Arc::new(self.find_rights_of(name))));
        }

        // A service account that no role lists may still match a pattern, or a rule with a placeholder.
        match Account::of(name) {
            Some(_) => Arc::new(self.find_rights_of(name)),
            None => Arc::clone(&self.anonymous),
        }
    }

    /// Returns the permissions that a role member or a name has by itself, without the groups that a token
    /// may add.
    pub fn rights_of_member(&self, name: &str) -> Arc<Rights> {
        let no_groups = Claims::default();
        self.rights_of(Identity { name, claims: issuer_of(name).map(|_| &no_groups) })
    }

    /// Returns those of an issuer's claims about the caller `name` that some role depends on.
    pub fn relevant_claims(&self, name: &str, claims: &Claims) -> Claims {
        let is_listed = |group: &&String| self.members.contains_key(&group_member(name, group));
        Claims { groups: claims.groups.iter().filter(is_listed).cloned().collect() }
    }

    /// Returns the members of the form `ISSUER:START*` that match the caller `name`.
    pub fn patterns_matching(&self, name: &str) -> impl Iterator<Item = &str> {
        let patterns = self.name_patterns.iter().map(String::as_str);
        patterns.filter(|pattern| name.starts_with(&pattern[..pattern.len() - 1]))
    }

    /// Rebuilds the index of role members, in time linear in their number.
    fn index_members(&mut self) {
        let count = self.roles.values().map(|role| role.members.len()).sum();
        let mut members: HashMap<String, Member> = HashMap::with_capacity(count);
        for (name, role) in &self.roles {
            let name = Arc::<str>::from(name.as_str());
            for member in &role.members {
                members.entry(member.clone()).or_default().roles.push(Arc::clone(&name));
            }
        }

        let is_name_pattern = |member: &&String| member.ends_with('*') && issuer_of(member).is_some();
        self.name_patterns = members.keys().filter(is_name_pattern).cloned().collect();
        self.members = Arc::new(members);
        self.anonymous = Arc::new(self.find_rights_of(ANONYMOUS));
    }

    fn find_rights_of(&self, name: &str) -> Rights {
        let account = Account::of(name);
        let patterns: Vec<String> = account.iter().flat_map(Account::patterns).collect();
        self.rights_of_members(patterns.iter().map(String::as_str).chain([name]), account.as_ref())
    }

    /// Computes the permissions of a caller that a token issuer has authenticated.
    fn find_rights_of_issued(&self, name: &str, claims: &Claims) -> Rights {
        let groups: Vec<String> = claims.groups.iter().map(|group| group_member(name, group)).collect();
        let members = self.patterns_matching(name).chain(groups.iter().map(String::as_str));
        self.rights_of_members(members.chain([name]), None)
    }

    /// Combines the roles that list any of these members, and `anonymous`.
    fn rights_of_members<'a>(
        &self,
        names: impl Iterator<Item = &'a str>,
        account: Option<&Account<'_>>,
    ) -> Rights {
        let members = names.filter_map(|name| self.members.get(name));
        let roles: BTreeSet<&str> =
            members.flat_map(|member| &member.roles).map(|role| &**role).chain([ANONYMOUS]).collect();

        let rules = roles.iter().filter_map(|role| self.roles.get(*role)).flat_map(|role| &role.allow);
        let rights = Rights::of(rules, account);
        Rights { roles: roles.into_iter().map(str::to_owned).collect(), ..rights }
    }

    /// Returns the unexpired tokens of a user, with their IDs.
    pub(crate) fn valid_tokens<'a>(
        &'a self,
        name: &'a str,
        now_ms: u64,
    ) -> impl Iterator<Item = (&'a str, &'a Token)> {
        let valid =
            self.tokens.iter().filter(move |(_, token)| token.name == name && !token.has_expired(now_ms));
        valid.map(|(id, token)| (id.as_str(), token))
    }

    /// Returns the rights of a caller, which are those of `anonymous` once its token is revoked or has
    /// expired.
    pub(crate) fn current_rights(&self, caller: Option<&Caller>, now_ms: u64) -> Arc<Rights> {
        match caller {
            Some(caller) if !self.has_invalid_token(caller, now_ms) => {
                self.rights_of(Identity::of(Some(caller)))
            }
            _ => Arc::clone(&self.anonymous),
        }
    }

    /// Returns the permission that the caller lacks for an operation that is about to be applied, if any. The
    /// cluster's own operations have no caller and are always allowed.
    pub(crate) fn missing_permission(
        &self,
        position: &Position,
        caller: Option<&Caller>,
        operation: &Operation,
    ) -> Option<Forbidden> {
        let rights = match caller {
            None if self.anonymous.is_admin || operation.is_internal() => return None,
            // The receiving node has authorized the command, and no role or token has changed since.
            Some(caller) if caller.judged_at == position.access => return None,
            _ => self.current_rights(caller, position.time_ms),
        };

        match operation {
            // Older builds require `write` to grant a lease, and all members must reach the same result.
            Operation::GrantLease(_) if position.level() < EFFECTS_LEVEL => {
                rights.check(Permission::Write, Scope::Any).err()
            }
            _ => rights.authorize(operation).err(),
        }
    }

    /// Returns whether the lock waiter that was queued by the log entry at `index` may still get the lock and
    /// write its holder key (the key that is set while it holds the lock).
    pub(crate) fn may_hold(&self, index: u64, request: &LockRequest, now_ms: u64) -> bool {
        let has_token = || match &request.token_id[..] {
            // A lock waiter cannot have presented a token that was added after the waiter was queued.
            "" => self.valid_tokens(&request.owner, now_ms).any(|(_, token)| token.added_at < index),
            id => self.is_valid(id, &request.owner, now_ms),
        };
        let owner = Identity { name: &request.owner, claims: request.claims.as_ref() };
        let needs_no_token = ADMINISTRATORS.contains(&owner.name)
            || owner.name.starts_with(KUBERNETES)
            || owner.claims.is_some();

        let rights = if self.anonymous.is_admin || needs_no_token || has_token() {
            self.rights_of(owner)
        } else {
            Arc::clone(&self.anonymous)
        };

        rights.check(Permission::Lock, Scope::One(&request.name)).is_ok()
            && (request.key.is_empty() || rights.check(Permission::Write, Scope::One(&request.key)).is_ok())
    }

    /// Returns whether the caller's token has been revoked or has expired, or its password was replaced.
    fn has_invalid_token(&self, caller: &Caller, now_ms: u64) -> bool {
        !caller.token.is_empty() && !self.is_valid(&caller.token, &caller.name, now_ms)
    }

    fn is_valid(&self, id: &str, name: &str, now_ms: u64) -> bool {
        self.tokens.get(id).is_some_and(|token| token.name == name && !token.has_expired(now_ms))
            || self.is_current_password(id, name)
    }

    /// Sets or removes a role. Returns whether the role existed, and its new definition to store. Removing a
    /// built-in role only resets it: `anonymous` loses its rules, and `admin` loses its members.
    pub(crate) fn put_role(&mut self, put: &PutRole) -> Result<(bool, Option<Role>), Limit> {
        let role = match (&put.role, &put.name[..]) {
            (None, ANONYMOUS) => Some(Role::default()),
            (role, ADMIN) => Some(Role { allow: vec![everything()], ..role.clone().unwrap_or_default() }),
            (role, _) => role.clone(),
        };

        let before = match &role {
            Some(_) if !self.roles.contains_key(&put.name) && self.roles.len() >= ROLES_MAX => {
                return Err(Limit::Roles);
            }
            Some(role) => self.roles.insert(put.name.clone(), role.clone()),
            None => self.roles.remove(&put.name),
        };

        self.index_members();
        Ok((before.is_some(), role))
    }

    /// Adds a token and removes those that expired long ago. Returns the new token and the IDs of the removed
    /// ones.
    pub(crate) fn add_token(
        &mut self,
        add: &AddToken,
        now_ms: u64,
        added_at: Option<u64>,
    ) -> Result<(Token, Vec<String>), Limit> {
        let cutoff_ms = now_ms.saturating_sub(EXPIRED_TOKEN_RETENTION_MS);
        let old = self.tokens.iter().filter(|(_, token)| token.has_expired(cutoff_ms));
        let old: Vec<String> = old.map(|(id, _)| id.clone()).collect();

        // Check the limit before removing anything, because a rejected command must have no effect.
        if self.tokens.len() - old.len() >= TOKENS_MAX {
            return Err(Limit::Tokens);
        }
        for id in &old {
            self.tokens.remove(id);
        }

        let token = Token {
            name: add.name.clone(),
            digest: Bytes::copy_from_slice(&add.digest),
            ends_ms: if add.ttl_ms == 0 { 0 } else { now_ms.saturating_add(add.ttl_ms) },
            added_at: added_at.unwrap_or_default(),
        };
        self.tokens.insert(add.id.clone(), token.clone());
        self.token_ends_ms.take();
        Ok((token, old))
    }

    /// Adds or replaces a user, and returns whether it existed.
    pub(crate) fn put_user(&mut self, name: &str, user: User) -> Result<bool, Limit> {
        if self.users.len() >= USERS_MAX && !self.users.contains_key(name) {
            return Err(Limit::Users);
        }
        Ok(Arc::make_mut(&mut self.users).insert(name.to_owned(), user).is_some())
    }

    /// Removes a user and its memberships. Returns whether it existed, and the changed roles.
    pub(crate) fn remove_user(&mut self, name: &str) -> (bool, Vec<(String, Role)>) {
        let mut changed = Vec::new();
        for (role_name, role) in &mut self.roles {
            if role.members.extract_if(.., |member| member == name).count() > 0 {
                changed.push((role_name.clone(), role.clone()));
            }
        }
        self.index_members();
        (Arc::make_mut(&mut self.users).remove(name).is_some(), changed)
    }

    /// Revokes tokens, and returns them with their IDs.
    pub(crate) fn revoke_tokens(&mut self, revoke: &RevokeTokens) -> Vec<(String, Token)> {
        self.token_ends_ms.take();
        self.tokens.extract_if(.., |id, token| revoke.matches(id, &token.name)).collect()
    }
}

/// Expands `{namespace}` and `{account}` in a rule's prefix. Returns `None` if the rule has a placeholder but
/// the caller is not a service account.
fn rule_for(rule: &Rule, account: Option<&Account<'_>>) -> Option<Rule> {
    if !rule.prefix.contains("{namespace}") && !rule.prefix.contains("{account}") {
        return Some(rule.clone());
    }
    let Account { namespace, account } = account?;
    let prefix = rule.prefix.replace("{namespace}", namespace).replace("{account}", account);
    Some(Rule { prefix, ..rule.clone() })
}

/// Returns the first key after all keys with this prefix, or `None` if there is no such key.
pub fn end_of_prefix(prefix: &[u8]) -> Option<Bytes> {
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end.into())
}

/// The permissions of one caller.
#[derive(Clone, Debug, PartialEq, Default)]
pub struct Rights {
    is_admin: bool,
    roles: Vec<String>,
    rules: Vec<Rule>,
    read: Spans,
    write: Spans,
    lock: Spans,
}

/// The keys on which a permission is required.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope<'a> {
    /// The permission is needed on at least one key, no matter which.
    Any,
    /// The permission is needed on one key or lock name.
    One(&'a [u8]),
    /// The permission is needed on all keys in a half-open range. `None` means no upper bound.
    Range(&'a [u8], Option<&'a [u8]>),
}

impl<'a> From<&'a Span> for Scope<'a> {
    fn from(span: &'a Span) -> Scope<'a> {
        match &span.end {
            None => Scope::One(&span.start),
            Some(end) => Scope::Range(&span.start, (!end.is_empty()).then_some(end)),
        }
    }
}

/// The permission is needed on all keys.
pub const ALL: Scope<'static> = Scope::Range(b"", None);

impl Rights {
    fn of<'a>(rules: impl IntoIterator<Item = &'a Rule>, account: Option<&Account<'_>>) -> Rights {
        let rules: Vec<Rule> = rules.into_iter().filter_map(|rule| rule_for(rule, account)).collect();
        let spans = |can: Permission| {
            let allows =
                |rule: &&Rule| rule.can.iter().any(|it| *it == can as i32 || *it == Permission::Admin as i32);
            Spans::of(rules.iter().filter(allows))
        };

        Rights {
            is_admin: spans(Permission::Admin).have(&ALL),
            roles: Vec::new(),
            read: spans(Permission::Read),
            write: spans(Permission::Write),
            lock: spans(Permission::Lock),
            rules,
        }
    }

    /// Returns whether the caller has all permissions.
    pub fn is_admin(&self) -> bool {
        self.is_admin
    }

    /// Returns the names of the caller's roles.
    pub fn roles(&self) -> &[String] {
        &self.roles
    }

    /// Returns the rules of the caller's roles.
    pub fn rules(&self) -> &[Rule] {
        &self.rules
    }

    /// Checks that the caller has a permission on these keys.
    pub fn check(&self, can: Permission, over: Scope<'_>) -> Result<(), Forbidden> {
        let may = self.is_admin
            || match can {
                Permission::Read => self.read.have(&over),
                Permission::Write => self.write.have(&over),
                Permission::Lock => self.lock.have(&over),
                Permission::Admin => false,
                Permission::Anything => {
                    [&self.read, &self.write, &self.lock].iter().any(|spans| spans.have(&Scope::Any))
                }
            };
        if may { Ok(()) } else { Err(missing(can, over)) }
    }

    /// Authorizes an operation. The ownership of leases and sessions is checked later, when the operation is
    /// applied.
    pub fn authorize(&self, operation: &Operation) -> Result<(), Forbidden> {
        if self.is_admin {
            return Ok(());
        }

        match operation {
            Operation::Put(put) => self.check_write(Scope::One(&put.key), put.want_previous),
            Operation::Delete(delete) => self.check_write(Scope::One(&delete.key), delete.want_previous),
            // The reply reveals the counter's value.
            Operation::Increment(increment) => self.check_write(Scope::One(&increment.key), true),
            Operation::Clear(_) => self.check(Permission::Write, ALL),
            Operation::DeleteRange(range) => {
                self.check(Permission::Write, Scope::Range(&range.start, range.end.as_deref()))
            }
            Operation::Txn(txn) => self.authorize_txn(txn),
            Operation::Bulk(bulk) => {
                if let Some(range) = &bulk.unchanged {
                    self.check(Permission::Read, Scope::Range(&range.start, range.end.as_deref()))?;
                }
                bulk.changes.iter().try_for_each(|change| self.check_write(Scope::One(&change.key), true))
            }
            Operation::EtcdTxn(txn) => self.authorize_etcd_txn(txn),
            Operation::GrantLease(_) => self
                .check(Permission::Lock, Scope::Any)
                .or_else(|_| self.check(Permission::Write, Scope::Any)),
            Operation::OpenSession(_)
            | Operation::KeepLease(_)
            | Operation::KeepLeases(_)
            | Operation::RevokeLease(_) => self.check(Permission::Anything, Scope::Any),
            Operation::AcquireLock(acquire) => {
                self.check(Permission::Lock, Scope::One(&acquire.name))?;
                if acquire.key.is_empty() {
                    Ok(())
                } else {
                    self.check(Permission::Write, Scope::One(&acquire.key))
                }
            }
            Operation::ReleaseLock(release) => self.check(Permission::Lock, Scope::One(&release.name)),
            Operation::Compact(_)
            | Operation::SetFeatureLevel(_)
            | Operation::Expire(_)
            | Operation::PutRole(_)
            | Operation::AddToken(_)
            | Operation::PutUser(_)
            | Operation::PutPrefixRule(_)
            | Operation::CompactKept(_)
            | Operation::RevokeTokens(_) => self.check(Permission::Admin, ALL),
        }
    }

    /// Checks that the caller may write these keys and, if the write also reads them, that it may read them.
    fn check_write(&self, over: Scope<'_>, also_reads: bool) -> Result<(), Forbidden> {
        self.check(Permission::Write, over)?;
        if also_reads { self.check(Permission::Read, over) } else { Ok(()) }
    }

    /// Authorizes an etcd transaction. A read-only transaction is subject to the same permission rules,
    /// although it bypasses the log.
    pub fn authorize_etcd_txn(&self, steps: &EtcdTxn) -> Result<(), Forbidden> {
        let mut result = Ok(());
        steps.each(&mut |step| {
            if result.is_ok()
                && let Some(kind) = &step.kind
            {
                result = self.authorize_step(kind);
            }
        });
        result
    }

    fn authorize_step(&self, step: &EtcdOpKind) -> Result<(), Forbidden> {
        match step {
            EtcdOpKind::Read(select) => self.check(Permission::Read, (&select.span).into()),
            EtcdOpKind::Put(put) => self.check_write(Scope::One(&put.key), put.want_previous),
            EtcdOpKind::Delete(EtcdDelete { span, want_previous }) => {
                self.check_write(span.into(), *want_previous)
            }
            // `authorize_etcd_txn` visits the operations of both branches.
            EtcdOpKind::Choose(Conditional { comparisons, .. }) => comparisons
                .iter()
                .try_for_each(|comparison| self.check(Permission::Read, (&comparison.span).into())),
        }
    }

    /// Authorizes both branches of a transaction, because the caller controls which one runs.
    fn authorize_txn(&self, txn: &Txn) -> Result<(), Forbidden> {
        for condition in &txn.conditions {
            let can = if matches!(condition.test, Some(TxnTest::Lock(_))) {
                Permission::Lock
            } else {
                Permission::Read
            };
            self.check(can, Scope::One(&condition.subject))?;
        }

        for op in txn.then.iter().chain(&txn.otherwise) {
            match &op.kind {
                None => {}
                Some(TxnOpKind::Get(key)) => self.check(Permission::Read, Scope::One(key))?,
                Some(TxnOpKind::Put(put)) => self.check(Permission::Write, Scope::One(&put.key))?,
                Some(TxnOpKind::Delete(key)) => self.check(Permission::Write, Scope::One(key))?,
                Some(TxnOpKind::Range(range)) => {
                    self.check(Permission::Read, Scope::Range(&range.start, range.end.as_deref()))?;
                }
            }
        }

        Ok(())
    }
}

fn missing(can: Permission, over: Scope<'_>) -> Forbidden {
    let own = Bytes::copy_from_slice;
    let (start, end) = match over {
        Scope::Any => (Bytes::new(), None),
        Scope::One(key) => (own(key), Some([key, &[0]].concat().into())),
        Scope::Range(start, end) => (own(start), end.map(own)),
    };
    Forbidden { can: can as i32, start, end }
}

#[cfg(test)]
mod tests;
