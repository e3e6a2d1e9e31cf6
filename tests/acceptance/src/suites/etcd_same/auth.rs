//! Random calls that manage users and roles, mixed with logins and with the reads and writes of those users.
//!
//! The generator avoids the documented differences. It grants only keys and prefixes, never edits the role
//! `root`, and gives no password to a user that was created without one. No key is also granted as a prefix,
//! because etcd then lists duplicates.

use super::{WAIT_TIMEOUT, normal};
use crate::support::etcd::Etcd;
use balsa_harness::binary;
use balsa_harness::cluster::{Cluster, OWN_ADDRESS};
use balsa_harness::failure::{Context, Outcome, ensure};
use balsa_harness::http::{Connection, Request};
use balsa_harness::keys::KeyFiles;
use balsa_harness::random::Random;
use balsa_wire::base64::encode;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;

const USERS: [&str; 3] = ["ann", "bob", "certified"];
const ROLES: [&str; 3] = ["shop", "ci", "report"];
const PASSWORDS: [&str; 2] = ["secret", "pass word:é"];
/// The keys and prefixes that are granted, as a key and the end of its range.
const GRANTS: [(&str, &str); 6] =
    [("a/", "a0"), ("a/b/", "a/b0"), ("b", "c"), ("c", "d"), ("a/k", ""), ("d", "")];
/// Further ranges that users ask for.
const RANGES: [(&str, &str); 6] =
    [("a/b/1", ""), ("b1", ""), ("d1", ""), ("b", "d"), ("d", "e"), ("a/", "\0")];

/// A caller's token for etcd, and for Balsa.
type Tokens = [String; 2];

/// The connections to etcd and to Balsa.
struct Servers([Connection; 2]);

impl Servers {
    /// Sends a call to both, and compares the responses. Returns the tokens of a successful login.
    async fn compare(&mut self, caller: &Tokens, path: &str, body: &Value) -> Outcome<Option<Tokens>> {
        let (route, text) = (format!("/v3/{path}"), body.to_string());
        let (mut responses, mut tokens) = (Vec::new(), Vec::new());
        for (connection, token) in self.0.iter_mut().zip(caller) {
            let request =
                Request { method: "POST", path: &route, headers: &[("authorization", token)], body: &text };
            let response = connection.send(request, WAIT_TIMEOUT).await.context(path)?;
            let mut body = normal(path, response.json()?);
            tokens.extend(body["token"].take().as_str().map(str::to_owned));
            body["detail"] = Value::Null; // Balsa adds the cause of an error.
            if let Some(roles) = body["roles"].as_array_mut() {
                roles.retain(|role| role != "anonymous");
            }
            responses.push(format!("{} {body}", response.status));
        }
        ensure(responses[0] == responses[1], || {
            format!("{path} {text} as {}\n  etcd  {}\n  Balsa {}", caller[1], responses[0], responses[1])
        })?;
        Ok(tokens.try_into().ok())
    }
}

/// Starts etcd and Balsa with authentication, and compares `count` calls.
pub(super) async fn compare(etcd: &Path, mut random: Random, count: u64) -> Outcome<()> {
    let etcd = Etcd::start_with(etcd, 1, &["--bcrypt-cost", "4", "--auth-token-ttl", "3600"]).await?;
    let files = KeyFiles::new()?;
    let key = files.key();
    let cluster =
        Cluster::start(1, &["--etcd-listen", OWN_ADDRESS, "--cluster-key", binary::text(&key)?]).await?;
    let addresses = [etcd.addresses()[0].clone(), cluster.argument(0, "--etcd-listen")?];
    let mut servers = Servers(addresses.map(Connection::new));

    let (nobody, owner) = (Tokens::default(), [String::new(), files.admin_token()?]);
    let root = json!({"name": "root", "password": "top"});
    servers.compare(&owner, "auth/user/add", &root).await?;
    servers.compare(&owner, "auth/role/add", &json!({"name": "root"})).await?;
    servers.compare(&owner, "auth/user/grant", &json!({"user": "root", "role": "root"})).await?;
    servers.compare(&owner, "auth/enable", &json!({})).await?;
    let root = servers.compare(&nobody, "auth/authenticate", &root).await?.unwrap_or_default();

    // A user keeps its last login, even after that has ended.
    let mut logins = BTreeMap::new();
    for nth in 1..=count {
        let user = *random.pick(&USERS);
        let login = logins.get(user).filter(|_| random.chance(500)).cloned();
        let (caller, (path, body)) = match login {
            Some(login) if random.chance(800) => (login, key_call(&mut random)),
            Some(login) => (login, management_call(&mut random)),
            None if random.chance(150) => (
                nobody.clone(),
                ("auth/authenticate", json!({"name": user, "password": random.pick(&PASSWORDS)})),
            ),
            None => (root.clone(), management_call(&mut random)),
        };
        let earlier = match path {
            "auth/user/changepw" => servers.compare(&nobody, "auth/authenticate", &body).await?,
            _ => None,
        };
        if let Some(tokens) =
            servers.compare(&caller, path, &body).await.context(format!("auth call {nth}"))?
        {
            logins.insert(user, tokens);
        }
        // Setting the same password invalidates logins only on etcd, so Balsa's earlier login must work like
        // etcd's new one.
        if let Some([_, kept]) = earlier {
            let [renewed, _] =
                servers.compare(&nobody, "auth/authenticate", &body).await?.unwrap_or_default();
            logins.extend(USERS.into_iter().find(|user| body["name"] == *user).zip(Some([renewed, kept])));
        }
    }
    ensure(!logins.is_empty(), || "no user has logged in".to_owned())
}

fn range(random: &mut Random, among: &[(&str, &str)]) -> Value {
    let (key, end) = random.pick(among);
    json!({"key": encode(key.as_bytes()), "range_end": encode(end.as_bytes())})
}

fn key_call(random: &mut Random) -> (&'static str, Value) {
    let mut keys = range(random, &[GRANTS, RANGES].concat());
    let has_previous = random.chance(300);
    match random.below(4) {
        0 | 1 => ("kv/range", keys),
        2 => ("kv/put", json!({"key": keys["key"], "prev_kv": has_previous})),
        _ => {
            keys["prev_kv"] = has_previous.into();
            ("kv/deleterange", keys)
        }
    }
}

fn management_call(random: &mut Random) -> (&'static str, Value) {
    let (user, role, password) = (*random.pick(&USERS), *random.pick(&ROLES), *random.pick(&PASSWORDS));
    let any_role = if random.chance(100) { "root" } else { role };
    let any_user = if random.chance(100) { "root" } else { user };
    let mut keys = range(random, &GRANTS);
    match random.below(100) {
        0..8 => {
            let options = json!({"no_password": user == "certified"});
            ("auth/user/add", json!({"name": user, "password": password, "options": options}))
        }
        8..11 if user != "certified" => ("auth/user/changepw", json!({"name": user, "password": password})),
        8..13 => ("auth/user/list", json!({})),
        13..15 => ("auth/user/delete", json!({"name": any_user})),
        15..23 => ("auth/user/get", json!({"name": any_user})),
        23..38 => ("auth/user/grant", json!({"user": user, "role": any_role})),
        38..45 => ("auth/user/revoke", json!({"name": any_user, "role": any_role})),
        45..53 => ("auth/role/add", json!({"name": role})),
        53..55 => ("auth/role/delete", json!({"role": any_role})),
        55..65 => ("auth/role/get", json!({"role": any_role})),
        65..68 => ("auth/role/list", json!({})),
        68..90 => {
            keys["permType"] = (*random.pick(&["READ", "WRITE", "READWRITE"])).into();
            ("auth/role/grant", json!({"name": role, "perm": keys}))
        }
        _ => {
            keys["role"] = role.into();
            ("auth/role/revoke", keys)
        }
    }
}
