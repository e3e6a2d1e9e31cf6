//! OpenAPI operations for roles and tokens.

use super::operation::Operation;
use balsa_http::query::{self, Param};
use balsa_shell::routes::Route;
use balsa_wire::problem::Code;
use serde_json::{Value, json};

/// Returns the operations for roles and tokens, ordered so that their examples can run in sequence.
pub(super) fn operations() -> Vec<Operation> {
    vec![
        whoami(),
        list_issuers(),
        put_role(),
        list_roles(),
        get_role(),
        delete_role(),
        new_token(),
        list_tokens(),
        list_principals(),
        revoke_token(),
        revoke_tokens(),
        put_prefix_rule(),
        list_prefixes(),
        delete_prefix_rule(),
    ]
}

fn role() -> Value {
    json!({
        "role": "shop",
        "allow": [{ "prefix": "shop/", "can": ["read", "write", "lock"] }],
        "members": ["web"],
    })
}

fn whoami() -> Operation {
    Operation::new("GET", Route::Whoami, "Access", "whoami", "Get the caller's name and permissions").response(
        "The authenticated caller, as this node sees it",
        "Whoami",
        json!({
            "name": "web", "roles": ["shop"], "admin": false,
            "allow": [{ "prefix": "shop/", "can": ["read", "write", "lock"] }], "remaining_ms": 86_400_000,
        }),
    )
}

fn list_issuers() -> Operation {
    Operation::new("GET", Route::Issuers, "Access", "listIssuers", "List the identity providers").response(
        "The issuers whose tokens this node accepts",
        "Issuers",
        json!({
            "issuers": [{ "name": "sso", "url": "https://sso.example.com", "audience": "balsa", "client_id": "balsa" }],
        }),
    )
}

fn put_role() -> Operation {
    let shop =
        json!({ "allow": [{ "prefix": "shop/", "can": ["read", "write", "lock"] }], "members": ["web"] });
    Operation::new("PUT", Route::Role, "Access", "putRole", "Create or replace a role")
        .description("Replaces all rules and members of the role. Requires a cluster key.")
        .body("PutRole", false, &[("a shop", shop)])
        .header("IfRolesMatch")
        .writes()
        .fails(&[Code::PreconditionFailed, Code::ChangeRefused, Code::TableFull])
        .response("The stored role", "RoleState", role())
        .with_headers(&["Idempotency-Replayed"])
}

fn list_principals() -> Operation {
    let web = json!({
        "name": "web", "credentials": ["token"], "roles": ["anonymous", "shop"], "admin": false,
        "allow": [{ "prefix": "shop/", "can": ["read"] }], "tokens": 1, "leases": 0, "shared": false,
    });
    Operation::new("GET", Route::Principals, "Access", "listPrincipals", "List all principals")
        .query(query::PRINCIPALS)
        .reads()
        .response("A page of principals", "Principals", json!({ "principals": [web], "more": false }))
}

fn list_roles() -> Operation {
    Operation::new("GET", Route::Roles, "Access", "listRoles", "List roles")
        .reads()
        .response("The roles", "Roles", json!({ "roles": [role()] }))
        .with_headers(&["ETag"])
}

fn get_role() -> Operation {
    Operation::new("GET", Route::Role, "Access", "getRole", "Get a role")
        .reads()
        .fails(&[Code::NoSuchRoute])
        .response("The role", "RoleState", role())
        .with_headers(&["ETag"])
}

fn delete_role() -> Operation {
    Operation::new("DELETE", Route::Role, "Access", "deleteRole", "Delete a role")
        .description("The built-in roles always exist. Deleting `anonymous` removes its permissions, and deleting `admin` removes its members.")
        .writes()
        .fails(&[Code::ChangeRefused])
        .response("The role no longer exists", "RoleDeleted", json!({ "role": "shop", "deleted": true }))
        .with_headers(&["Idempotency-Replayed"])
}

fn new_token() -> Operation {
    Operation::new("POST", Route::Tokens, "Access", "newToken", "Create a token")
        .description("The response contains the token's secret, which cannot be retrieved again. Requires a cluster key.")
        .body("NewToken", true, &[("for three months", json!({ "name": "web", "ttl": "2160h" }))])
        .changes()
        .fails(&[Code::ChangeRefused, Code::TableFull, Code::Overwritten])
        .response(
            "The token",
            "TokenMade",
            json!({ "token": "balsa_k3f7m2xq9a_…", "id": "k3f7m2xq9a", "name": "web", "ttl_ms": 7_776_000_000_u64 }),
        )
}

fn list_tokens() -> Operation {
    Operation::new("GET", Route::Tokens, "Access", "listTokens", "List tokens, without their secrets")
        .reads()
        .response(
            "The tokens, ordered by name",
            "Tokens",
            json!({ "tokens": [{ "id": "k3f7m2xq9a", "name": "web", "remaining_ms": 7_776_000_000_u64 }] }),
        )
}

fn revoke(operation: Operation) -> Operation {
    operation
        .writes()
        .response("The number of revoked tokens", "TokensRevoked", json!({ "revoked": 1 }))
        .with_headers(&["Idempotency-Replayed"])
}

fn revoke_token() -> Operation {
    revoke(Operation::new("DELETE", Route::Token, "Access", "revokeToken", "Revoke a token"))
}

fn revoke_tokens() -> Operation {
    let name = json!({ "type": "string", "minLength": 1 });
    let operation =
        Operation::new("DELETE", Route::Tokens, "Access", "revokeTokens", "Revoke all tokens of a name");
    revoke(operation.query(query::TOKENS_REVOKE).with_param_schema(Param::Name, name))
}

fn put_prefix_rule() -> Operation {
    Operation::new("PUT", Route::Prefixes, "Access", "putPrefixRule", "Set a prefix's quota and kept history")
        .description("Replaces the rule of `prefix`, which ends with a slash, or is `*/` for each top-level folder. Without `keep_history`, a kept history stays; 0 discards it.")
        .query(query::PREFIX).rule_prefix(true, "The prefix of the rule")
        .body("PrefixRule", true, &[("both", json!({ "max_keys": 50_000, "keep_history": 10_485_760 }))])
        .writes()
        .fails(&[Code::ChangeRefused, Code::TableFull])
        .response("The rule is set", "PrefixChanged", json!({ "prefix": "shop/", "existed": false }))
        .with_headers(&["Idempotency-Replayed"])
}

fn list_prefixes() -> Operation {
    let shop = json!({ "prefix": "shop/", "max_keys": 50_000, "inherited": false, "counting": false, "bytes": 90, "keys": 3 });
    Operation::new("GET", Route::Prefixes, "Access", "listPrefixes", "List the prefix rules and their use")
        .reads()
        .response("The prefixes that the caller may read", "Prefixes", json!({ "prefixes": [shop] }))
}

fn delete_prefix_rule() -> Operation {
    Operation::new("DELETE", Route::Prefixes, "Access", "deletePrefixRule", "Delete a prefix rule")
        .description("Discards the history that the rule of `prefix` has kept. The keys stay.")
        .query(query::PREFIX)
        .rule_prefix(true, "The prefix of the rule")
        .writes()
        .fails(&[Code::ChangeRefused])
        .response("The rule no longer exists", "PrefixChanged", json!({ "prefix": "shop/", "existed": true }))
        .with_headers(&["Idempotency-Replayed"])
}
