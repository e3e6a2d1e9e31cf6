//! Operations for roles and tokens.

use super::operation::Operation;
use balsa_node::http::query::{self, Param};
use balsa_node::routes::Route;
use balsa_wire::problem::Code;
use serde_json::{Value, json};

/// All operations, in an order in which their examples work.
pub(super) fn operations() -> Vec<Operation> {
    vec![
        whoami(),
        put_role(),
        list_roles(),
        get_role(),
        delete_role(),
        new_token(),
        list_tokens(),
        revoke_token(),
        revoke_tokens(),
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
    Operation::new("GET", Route::Whoami, "Access", "whoami", "Get the caller's name and rights").answers(
        "Who asks, as this node sees it",
        "Whoami",
        json!({
            "name": "web", "roles": ["shop"], "admin": false,
            "allow": [{ "prefix": "shop/", "can": ["read", "write", "lock"] }], "remaining_ms": 86_400_000,
        }),
    )
}

fn put_role() -> Operation {
    let shop =
        json!({ "allow": [{ "prefix": "shop/", "can": ["read", "write", "lock"] }], "members": ["web"] });
    Operation::new("PUT", Route::Role, "Access", "putRole", "Set a role")
        .says("Replaces the whole role. Needs a cluster key.")
        .body("PutRole", false, &[("a shop", shop)])
        .writes()
        .fails(&[Code::ChangeRefused, Code::TableFull, Code::FeatureLevel])
        .answers("The role is set", "RoleState", role())
        .with_headers(&["Idempotency-Replayed"])
}

fn list_roles() -> Operation {
    Operation::new("GET", Route::Roles, "Access", "listRoles", "List roles").reads().answers(
        "The roles",
        "Roles",
        json!({ "roles": [role()] }),
    )
}

fn get_role() -> Operation {
    Operation::new("GET", Route::Role, "Access", "getRole", "Get a role")
        .reads()
        .fails(&[Code::NoSuchRoute])
        .answers("The role", "RoleState", role())
}

fn delete_role() -> Operation {
    Operation::new("DELETE", Route::Role, "Access", "deleteRole", "Delete a role")
        .says("`anonymous` and `admin` stay: the first loses its rights, the second its members.")
        .writes()
        .fails(&[Code::ChangeRefused, Code::FeatureLevel])
        .answers("There is no such role any more", "RoleDeleted", json!({ "role": "shop", "deleted": true }))
        .with_headers(&["Idempotency-Replayed"])
}

fn new_token() -> Operation {
    Operation::new("POST", Route::Tokens, "Access", "newToken", "Make a token")
        .says("The answer has the secret, which nobody can read again. Needs a cluster key.")
        .body("NewToken", true, &[("for three months", json!({ "name": "web", "ttl": "2160h" }))])
        .changes()
        .fails(&[Code::ChangeRefused, Code::TableFull, Code::FeatureLevel, Code::Overwritten])
        .answers(
            "The token",
            "TokenMade",
            json!({ "token": "balsa_k3f7m2xq9a_…", "id": "k3f7m2xq9a", "name": "web", "ttl_ms": 7_776_000_000_u64 }),
        )
}

fn list_tokens() -> Operation {
    Operation::new("GET", Route::Tokens, "Access", "listTokens", "List tokens, without their secrets")
        .reads()
        .answers(
            "The tokens, ordered by name",
            "Tokens",
            json!({ "tokens": [{ "id": "k3f7m2xq9a", "name": "web", "remaining_ms": 7_776_000_000_u64 }] }),
        )
}

fn revoke(operation: Operation) -> Operation {
    operation
        .writes()
        .fails(&[Code::FeatureLevel])
        .answers("How many there were", "TokensRevoked", json!({ "revoked": 1 }))
        .with_headers(&["Idempotency-Replayed"])
}

fn revoke_token() -> Operation {
    revoke(Operation::new("DELETE", Route::Token, "Access", "revokeToken", "Revoke a token"))
}

fn revoke_tokens() -> Operation {
    let name = json!({ "type": "string", "minLength": 1 });
    let operation =
        Operation::new("DELETE", Route::Tokens, "Access", "revokeTokens", "Revoke all tokens of a name");
    revoke(operation.query(query::TOKENS_REVOKE).where_it_takes(Param::Name, name))
}
