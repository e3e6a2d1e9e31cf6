//! Who asks: what proves a caller's name, and what that name may do.
//!
//! A caller is judged when its request arrives, by this node's state. If roles or tokens have changed by the time at which its
//! answer is read, it is judged again ([`Asker::view_for`](super::asker::Asker::view_for)); for writes, the store does that.

use super::denied::{Denied, in_words, verb};
use super::local_access::Suspension;
use super::service_accounts::Unproven;
use super::state::Shared;
use super::stream::Way;
use balsa_engine::request::{ReadError, Unavailable};
use balsa_store::access::{ADMINISTRATORS, ANONYMOUS, KUBERNETES, Over};
use balsa_store::command::{self, Can, Forbidden, Operation, RequestId, Steps};
use balsa_store::{Rights, View};
use balsa_tls::jwt::{NotProven, Proven};
use balsa_tls::{HeldKey, jwt, token};
use balsa_wire::base64;
use balsa_wire::secrets;
use hyper::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use std::borrow::Cow;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

/// A cluster that is founded with a key says in its first entries who may do what. Until they are applied, nobody knows. One that got
/// its key later has more entries by the time at which all members have it, since each of them was restarted.
pub(crate) const FIRST_ENTRIES: u64 = 3;
/// The most prefixes that an error lists.
const LISTED_MAX: usize = 5;

/// Who asks.
pub(crate) struct Caller {
    /// `None`: nobody with a name.
    named: Option<Box<Named>>,
    rights: Arc<Rights>,
    /// See [`command::Caller::judged_at`].
    judged_at: u64,
    /// Set if local access would have made this caller an administrator, but is suspended.
    suspension: Option<Suspension>,
}

#[derive(Clone)]
struct Named {
    name: String,
    /// The ID of its token.
    token: String,
    /// When that ends.
    ends: Option<Instant>,
    /// The cluster key by which it is an administrator, and what it calls itself.
    by_key: Option<(HeldKey, String)>,
}

impl Named {
    /// Somebody whom no token in the log proves.
    fn without_id(name: &str, ends: Option<Instant>) -> Named {
        Named { name: name.to_owned(), token: String::new(), ends, by_key: None }
    }

    /// An administrator, for as long as this node has that key.
    fn root(key: HeldKey, called: String, ends: Option<Instant>) -> Named {
        Named { by_key: Some((key, called)), ..Named::without_id("root", ends) }
    }
}

impl Caller {
    /// Nobody, who may do nothing.
    pub(super) fn nobody() -> Caller {
        static NOTHING: LazyLock<Arc<Rights>> = LazyLock::new(Arc::default);
        Caller { named: None, rights: Arc::clone(&NOTHING), judged_at: 0, suspension: None }
    }

    /// Finds out who has sent these headers. `certified`: the name in the client's certificate, which counts if they prove none.
    pub(super) fn of(
        state: &Shared,
        headers: &HeaderMap,
        way: Way,
        certified: Option<&str>,
    ) -> Result<Caller, super::problem::Failure> {
        let view = state.view();
        let judged_at = view.position().access;
        let mut suspension = None;
        let named = match headers.get(AUTHORIZATION) {
            _ if way.node_key.is_some() => Some(node(state, way)?),
            Some(shown) if judged_at != 0 || state.tls.is_some() => recognise(state, &view, shown, way)?,
            // Names that only other proofs give are nobody's in a certificate.
            None if certified.is_some() => certified
                .filter(|name| !ADMINISTRATORS.contains(name) && !name.starts_with(KUBERNETES))
                .map(|name| Named::without_id(name, None)),
            None if way.is_local && !way.is_encrypted => {
                let admitted = state.local_access.as_ref().map_or(Ok(false), |it| it.admits(headers));
                suspension = admitted.err();
                (admitted == Ok(true)).then(|| Named::without_id("local", None))
            }
            _ => None,
        };
        let is_closed = || state.tls.as_ref().is_some_and(|tls| tls.peers().is_closed());
        let by_nature = |named: &Named| ADMINISTRATORS.contains(&&named.name[..]);
        if judged_at == 0
            && view.applied_index() < FIRST_ENTRIES
            && !named.as_ref().is_some_and(by_nature)
            && is_closed()
        {
            return Err(ReadError::Unavailable(Unavailable::NoLeader).into());
        }
        let rights = match &named {
            None => Arc::clone(view.access().anonymous()),
            Some(named) => view.access().rights_of(&named.name),
        };
        Ok(Caller { named: named.map(Box::new), rights, judged_at, suspension })
    }

    /// The same caller by the roles and tokens of this state: nobody, if its token is revoked or has ended.
    pub(crate) fn judged_anew(&self, view: &View) -> Caller {
        let access = view.access();
        let lives = |named: &&Named| named.token.is_empty() || access.tokens().contains_key(&named.token);
        let named = self.named.as_deref().filter(lives).filter(|_| !self.has_ended());
        let rights =
            named.map_or_else(|| Arc::clone(access.anonymous()), |named| access.rights_of(&named.name));
        Caller { named: named.cloned().map(Box::new), rights, judged_at: view.position().access, ..*self }
    }

    /// Whether its token has ended, or the cluster key that it had was deleted.
    pub(crate) fn has_ended(&self) -> bool {
        self.named.as_ref().is_some_and(|named| {
            named.ends.is_some_and(|ends| ends <= Instant::now())
                || named.by_key.as_ref().is_some_and(|(key, _)| key.is_deleted())
        })
    }

    /// Whether it was judged by the roles and tokens that this entry left behind.
    pub(crate) fn is_judged_at(&self, access: u64) -> bool {
        self.judged_at == access
    }

    /// Whether it is an administrator whatever roles say.
    pub(super) fn is_administrator_by_nature(&self) -> bool {
        ADMINISTRATORS.contains(&self.name())
    }

    /// Its name.
    pub(crate) fn name(&self) -> &str {
        self.named.as_ref().map_or(ANONYMOUS, |named| &named.name)
    }

    /// Its name in the audit log, which tells administrators apart.
    pub(crate) fn for_audit(&self) -> String {
        match self.named.as_ref().and_then(|named| named.by_key.as_ref()) {
            Some((_, called)) if called != self.name() => format!("{} as {called}", self.name()),
            _ => self.name().to_owned(),
        }
    }

    /// What it may do.
    pub(super) fn rights(&self) -> &Rights {
        &self.rights
    }

    /// How long its token still lasts.
    pub(super) fn remaining_ms(&self) -> Option<u64> {
        let left = self.named.as_ref()?.ends?.saturating_duration_since(Instant::now());
        u64::try_from(left.as_millis()).ok()
    }

    /// Refuses what it may not do.
    pub(crate) fn check(&self, can: Can, over: Over<'_>) -> Result<(), Denied> {
        self.rights.check(can, over).map_err(|missing| self.denied(missing))
    }

    /// Refuses steps that it may not ask for.
    pub(crate) fn judge_steps(&self, steps: &Steps) -> Result<(), Denied> {
        self.rights.judge_steps(steps).map_err(|missing| self.denied(missing))
    }

    /// Refuses an operation that it may not ask for.
    pub(crate) fn judge(&self, operation: &Operation) -> Result<(), Denied> {
        self.rights.judge(operation).map_err(|missing| self.denied(missing))
    }

    /// Returns whether it already lacked this permission when its request arrived.
    pub(super) fn lacks(&self, missing: &Forbidden) -> bool {
        missing.is_undisclosed() || self.rights.check(missing.can(), Over::One(&missing.start)).is_err()
    }

    /// Describes a missing permission.
    pub(super) fn denied(&self, missing: Forbidden) -> Denied {
        let (what, missing) = (in_words(&missing), Box::new(missing));
        match &self.named {
            None => Denied::Unknown {
                what: if missing.can() == Can::Anything { String::new() } else { format!(" to {what}") },
                hint: self.suspension.map(|why| format!(". {why}")).unwrap_or_default(),
                missing,
            },
            Some(named) => Denied::Forbidden {
                name: named.name.clone(),
                what,
                may: self.may_in_words(missing.can()),
                missing,
            },
        }
    }

    /// Where it has a right.
    fn may_in_words(&self, can: Can) -> String {
        let allows = |rule: &&command::Rule| rule.can.contains(&(can as i32));
        let prefixes: Vec<String> =
            self.rights.rules().iter().filter(allows).map(|rule| format!("`{}`", rule.prefix)).collect();
        let verb = verb(can);
        match prefixes.len() {
            0 if self.rights.roles().is_empty() => "no role lists it".to_owned(),
            0 => {
                format!("none of its roles ({}) allows it to {verb} anything", self.rights.roles().join(", "))
            }
            1..=LISTED_MAX => format!("it may {verb} what begins with {}", prefixes.join(", ")),
            more => format!("it may {verb} what begins with {} and {} others", prefixes[0], more - 1),
        }
    }

    /// How the log names it. Without a name, or before there were any roles and tokens, it is nobody.
    pub(super) fn for_log(&self) -> Option<command::Caller> {
        let named = self.named.as_ref().filter(|_| self.judged_at != 0)?;
        Some(command::Caller {
            name: named.name.clone(),
            token: named.token.clone(),
            judged_at: self.judged_at,
        })
    }

    /// Makes an idempotency key one of this caller, so that names cannot get in each other's way. No client can send the byte 0.
    pub(super) fn own(&self, request: Option<RequestId>) -> Option<RequestId> {
        match (request, &self.named) {
            (Some(RequestId::Key(mut id)), Some(named)) => {
                id.key = format!("\0{}\0{}", named.name, id.key);
                Some(RequestId::Key(id))
            }
            (request, _) => request,
        }
    }
}

/// A node that comes as a client.
fn node(state: &Shared, way: Way) -> Result<Named, Denied> {
    match state.tls.as_ref().zip(way.node_key).map(|(tls, id)| tls.held(id)) {
        Some(key) if !key.is_deleted() => Ok(Named::root(key, "a node".to_owned(), None)),
        _ => Err(Denied::Invalid("the cluster key that opened this connection was deleted".to_owned())),
    }
}

/// Whom credentials prove. `None`: they are not meant for this cluster, and everybody may do everything here.
fn recognise(state: &Shared, view: &View, shown: &HeaderValue, way: Way) -> Result<Option<Named>, Denied> {
    let Some(secret) = secret_in(shown) else { return unknown(view) };
    let id = secrets::id_of(&secret);
    if id.is_none() && secret.starts_with(secrets::TOKEN_PREFIX) {
        return Err(Denied::Invalid("the token is incomplete".to_owned()));
    }
    if id.is_none() && !jwt::is_signed_token(&secret) {
        return unknown(view);
    }
    if !way.is_encrypted && !way.is_local && !state.plain_tokens {
        return Err(Denied::InClear { id: id.unwrap_or("(signed)").to_owned() });
    }
    let Some(id) = id else { return signed(state, &secret).map(Some) };
    let digest = token::digest_of(&secret);
    let Some(token) = view.access().tokens().get(id) else { return Err(Denied::NotKnown(id.to_owned())) };
    if token.digest != digest.as_ref() {
        return Err(Denied::Invalid(format!("token {id} is incomplete or mistyped")));
    }
    let now_ms = state.handle.status().cluster_time_ms;
    if token.has_ended(now_ms) {
        let ago = (now_ms - token.ends_ms) / 1_000;
        return Err(Denied::Invalid(format!(
            "token {id} of `{}` has ended {ago} s ago, by the cluster's clock",
            token.name
        )));
    }
    let ends = (token.ends_ms != 0).then(|| Instant::now() + Duration::from_millis(token.ends_ms - now_ms));
    Ok(Some(Named { name: token.name.clone(), token: id.to_owned(), ends, by_key: None }))
}

/// Credentials of another kind, such as those for a proxy in front of this node.
fn unknown(view: &View) -> Result<Option<Named>, Denied> {
    match view.access().anonymous().is_admin() {
        true => Ok(None),
        false => Err(Denied::Invalid(
            "the Authorization header has no token of this cluster: use `Bearer TOKEN`, or Basic with the token as password".to_owned(),
        )),
    }
}

fn signed(state: &Shared, secret: &str) -> Result<Named, Denied> {
    let invalid = |why: NotProven| Denied::Invalid(format!("this is no valid token: {why}"));
    let ends = |proven: &Proven| Some(Instant::now() + proven.left());
    let account = |proven: Proven| Named::without_id(&format!("{KUBERNETES}{}", proven.name), ends(&proven));
    // First what needs no look into the token.
    if let Some(proven) = state.service_accounts.as_ref().and_then(|accounts| accounts.remembered(secret)) {
        return Ok(account(proven));
    }
    if let Some(tls) = &state.tls
        && let Some(proven) = tls.administrator(secret).map_err(invalid)?
        && let Some(id) = proven.key
    {
        let ends = ends(&proven);
        return Ok(Named::root(tls.held(id), proven.name, ends));
    }
    let Some(accounts) = &state.service_accounts else {
        return Err(Denied::Invalid("nobody here checks tokens of this issuer".to_owned()));
    };
    accounts.check(secret).map(account).map_err(|unproven| match unproven {
        Unproven::Invalid(why) => invalid(why),
        Unproven::Unchecked(why) => Denied::Unchecked(why),
    })
}

/// The secret in an `Authorization` header: what follows `Bearer`, or the password of `Basic`.
fn secret_in(shown: &HeaderValue) -> Option<Cow<'_, str>> {
    let (scheme, rest) = shown.to_str().ok()?.trim().split_once(' ')?;
    let rest = rest.trim();
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some(rest.into());
    }
    let decoded = base64::decode(rest).filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let (_, password) = std::str::from_utf8(&decoded).ok()?.split_once(':')?;
    Some(password.trim().to_owned().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_a_bearers_or_a_password() {
        let basic = |text: &str| format!("Basic {}", base64::encode(text.as_bytes()));
        for (header, secret) in [
            ("Bearer abc".to_owned(), Some("abc")),
            ("bearer  abc ".to_owned(), Some("abc")),
            (basic(":abc"), Some("abc")),
            (basic("anybody:a:b"), Some("a:b")),
            (basic("abc"), None),
            ("Basic ???".to_owned(), None),
            ("Digest abc".to_owned(), None),
            ("abc".to_owned(), None),
        ] {
            let shown = HeaderValue::from_str(&header).unwrap();
            assert_eq!(secret_in(&shown).as_deref(), secret, "{header}");
        }
    }
}
