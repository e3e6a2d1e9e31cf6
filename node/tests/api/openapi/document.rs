//! Assembles the OpenAPI document, and checks that `docs/openapi.json` is up to date.

use super::operation::Operation;
use super::{access, cluster, coordination, keys, parameters, schemas};
use serde_json::{Map, Value, json};

const DESCRIPTION: &str = "\
Any node accepts any request. Every error is a problem document (RFC 9457) with a stable `code` and, on writes, an `outcome`: \
`not_applied`, `applied` or `unknown`. Unknown JSON fields and query parameters are rejected, except that health checks ignore unknown parameters. A method \
that a path does not support gets a 405 `method_not_allowed` with `Allow`, and an unknown path a 404 `no_such_route`.";

fn operations() -> Vec<Operation> {
    let groups =
        [keys::operations(), coordination::operations(), access::operations(), cluster::operations()];
    groups.into_iter().flatten().collect()
}

fn document() -> Value {
    let mut paths: Map<String, Value> = Map::new();
    let mut responses: Map<String, Value> = Map::new();
    for operation in operations() {
        let path = paths.entry(operation.path).or_insert_with(|| json!({}));
        path[operation.method.to_lowercase()] = operation.to_json(&mut responses);
        if let Some(head) = operation.head() {
            path["head"] = head;
        }
    }
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Balsa",
            "summary": "A strongly consistent, replicated key-value store",
            "description": DESCRIPTION,
            "version": env!("CARGO_PKG_VERSION"),
            "license": { "name": "MIT", "identifier": "MIT" },
        },
        "servers": [{ "url": "/", "description": "The node that served this document" }],
        "security": [{ "bearer": [] }, { "basic": [] }, {}],
        "paths": paths,
        "components": {
            "securitySchemes": {
                "bearer": { "type": "http", "scheme": "bearer", "description": "A token of Balsa, or of a Kubernetes service account." },
                "basic": { "type": "http", "scheme": "basic", "description": "A token as the password." },
            },
            "schemas": schemas::all(),
            "parameters": parameters::request_headers(),
            "headers": parameters::response_headers(),
            "responses": responses,
        },
    })
}

mod tests {
    use super::*;
    use balsa_shell::routes::Route;
    use balsa_wire::problem::all_codes;
    use std::path::Path;

    const RENEW: &str = "BALSA_BLESS=1 cargo test -p balsa-node --test api openapi";

    #[test]
    fn the_document_matches_the_code() {
        let written = format!("{:#}\n", document());
        if std::env::var_os("BALSA_BLESS").is_some() {
            let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/openapi.json");
            std::fs::write(path, written).unwrap();
            return;
        }
        // Avoid `assert_eq!`, which would print two OpenAPI documents of thousands of lines on a mismatch.
        assert!(
            written == include_str!("../../../../docs/openapi.json"),
            "docs/openapi.json differs from the code; regenerate it:\n  {RENEW}"
        );
    }

    #[test]
    fn the_document_has_exactly_the_routes_and_methods_that_are_served() {
        for &route in Route::ALL {
            let mut methods: Vec<&str> = operations()
                .iter()
                .filter(|operation| operation.route == route && operation.path != "/healthz")
                .map(|operation| operation.method)
                .collect();
            let mut allowed: Vec<&str> =
                route.allow().split(", ").filter(|method| !matches!(*method, "" | "HEAD")).collect();
            methods.sort_unstable();
            allowed.sort_unstable();
            assert_eq!(methods, allowed, "{route:?}");
        }
    }

    #[test]
    fn every_code_belongs_to_an_operation() {
        for code in all_codes() {
            assert!(operations().iter().any(|operation| operation.codes().contains(&code)), "{code:?}");
        }
    }

    #[test]
    fn every_reference_has_a_target() {
        fn check(all: &Value, value: &Value) {
            match value {
                Value::Object(members) => {
                    if let Some(Value::String(reference)) = members.get("$ref") {
                        let pointer = reference.strip_prefix('#').unwrap();
                        assert!(all.pointer(pointer).is_some(), "{reference}");
                    }
                    members.values().for_each(|member| check(all, member));
                }
                Value::Array(items) => items.iter().for_each(|item| check(all, item)),
                _ => {}
            }
        }
        let all = document();
        check(&all, &all);
    }
}
