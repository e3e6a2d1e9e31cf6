//! A builder for one OpenAPI operation, including the errors and headers that all operations share.

use super::parameters;
use super::schemas::reference;
use balsa_http::query::Param;
use balsa_shell::routes::{Access, Route};
use balsa_wire::problem::{About, AccessCode, CONTENT_TYPE, Code, ExtraCode, all_codes};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

/// Errors that any request can return.
const ANY: &[Code] = &[
    Code::UnknownParameter,
    Code::InvalidParameter,
    Code::CrossOrigin,
    Code::RequestTimeout,
    Code::Internal,
    Code::Overloaded,
];
/// Errors of requests that go through the engine.
const ENGINE: &[Code] = &[Code::NoLeader, Code::Stopping, Code::Removed];
/// Errors that any write can return.
const WRITE: &[Code] = &[
    Code::InvalidCondition,
    Code::InvalidHeader,
    Code::InvalidJson,
    Code::UnknownMember,
    Code::IncompleteBody,
    Code::TooLarge,
    Code::OutcomeUnknown,
];
/// Errors of writes whose responses are recorded to deduplicate retries.
const RECORDED: &[Code] =
    &[Code::SessionExpired, Code::RequestMismatch, Code::Overwritten, Code::ReplyTableFull];

/// A successful response of an operation.
struct Success {
    status: u16,
    description: String,
    headers: Vec<&'static str>,
    content: Value,
    links: Value,
}

/// A builder for an OpenAPI operation.
pub(super) struct Operation {
    pub(super) method: &'static str,
    pub(super) route: Route,
    /// The operation's path. One route can have several paths.
    pub(super) path: &'static str,
    id: &'static str,
    tag: &'static str,
    summary: &'static str,
    description: &'static str,
    parameters: Vec<Value>,
    body: Option<Value>,
    success: Vec<Success>,
    codes: Vec<About>,
}

impl Operation {
    /// Creates an operation with the errors that any request to `route` can return.
    pub(super) fn new(
        method: &'static str,
        route: Route,
        tag: &'static str,
        id: &'static str,
        summary: &'static str,
    ) -> Operation {
        let path = route.label();
        let access: &[AccessCode] = match route.access() {
            Access::Public => &[],
            Access::Authenticated => &[AccessCode::CredentialsInvalid, AccessCode::CredentialsInClear],
            Access::AnyPermission => AccessCode::ALL,
        };
        let codes = ANY.iter().map(|code| code.about()).chain(access.iter().map(|code| code.about()));
        Operation {
            method,
            route,
            path,
            id,
            tag,
            summary,
            description: "",
            parameters: [parameters::of_path(path), vec![reference("parameters", "ExpectedCluster")]]
                .concat(),
            body: None,
            success: Vec::new(),
            codes: codes.chain([ExtraCode::WrongCluster.about()]).collect(),
        }
    }

    /// Sets the operation's path, for a route that has several paths.
    pub(super) fn at(mut self, path: &'static str) -> Operation {
        self.path = path;
        self
    }

    /// Sets the operation's long description.
    pub(super) fn description(mut self, description: &'static str) -> Operation {
        self.description = description;
        self
    }

    /// Adds the errors that a linearizable read can return to the operation.
    pub(super) fn reads(self) -> Operation {
        self.fails(ENGINE).fails(&[Code::NotConfirmed])
    }

    /// Adds the timeout header and the errors of a request that changes state but cannot be deduplicated.
    pub(super) fn changes(self) -> Operation {
        self.header("BalsaTimeoutMs").fails(ENGINE).fails(WRITE)
    }

    /// Adds the headers and errors of a write that can be retried with an idempotency key or a session.
    pub(super) fn writes(mut self) -> Operation {
        for name in ["IdempotencyKey", "BalsaSession", "BalsaFences", "BalsaLeasedKeys", "BalsaKeepText"] {
            self.parameters.push(reference("parameters", name));
        }
        self.changes().fails(RECORDED).fails(&[Code::LockLost, Code::LeaseNotFound])
    }

    /// Adds the error of a write that is rejected when storage is full.
    pub(super) fn needs_space(self) -> Operation {
        self.fails(&[Code::StorageFull])
    }

    /// Adds the query parameters that the operation's handler accepts.
    pub(super) fn query(mut self, params: &[Param]) -> Operation {
        self.parameters.extend(params.iter().map(|param| parameters::of_query(*param)));
        self
    }

    /// Overrides the schema of one query parameter for this operation.
    pub(super) fn with_param_schema(mut self, param: Param, schema: Value) -> Operation {
        let mut named = self.parameters.iter_mut().filter(|parameter| parameter["name"] == param.name());
        if let Some(parameter) = named.next() {
            parameter["schema"] = schema;
        }
        self
    }

    /// Describes the `prefix` parameter as the name of a prefix rule.
    pub(super) fn rule_prefix(mut self, required: bool, description: &str) -> Operation {
        for parameter in
            self.parameters.iter_mut().filter(|parameter| parameter["name"] == Param::Prefix.name())
        {
            *parameter = json!({ "name": "prefix", "in": "query", "required": required, "description": description, "schema": { "type": "string" } });
            if required {
                parameter["example"] = "shop/".into();
            }
        }
        self
    }

    /// Adds a request header that is defined in the OpenAPI document's shared components.
    pub(super) fn header(mut self, name: &str) -> Operation {
        self.parameters.push(reference("parameters", name));
        self
    }

    /// Sets the operation's JSON request body, with named examples.
    pub(super) fn body(self, schema: &str, required: bool, examples: &[(&str, Value)]) -> Operation {
        let named: Map<String, Value> =
            examples.iter().map(|(name, value)| ((*name).to_owned(), json!({ "value": value }))).collect();
        let content = json!({
            "application/json": { "schema": reference("schemas", schema), "examples": named }
        });
        self.body_of(required, content)
    }

    /// Sets the operation's request body, which may have any content type.
    pub(super) fn body_of(mut self, required: bool, content: Value) -> Operation {
        self.body = Some(json!({ "required": required, "content": content }));
        self
    }

    /// Adds a JSON response with status 200.
    pub(super) fn response(self, description: &str, schema: &str, example: Value) -> Operation {
        let content =
            json!({ "application/json": { "schema": reference("schemas", schema), "example": example } });
        self.response_with(200, description, content)
    }

    /// Adds a response with any status and content to the OpenAPI operation.
    pub(super) fn response_with(mut self, status: u16, description: &str, content: Value) -> Operation {
        let description = description.to_owned();
        self.success.push(Success { status, description, headers: Vec::new(), content, links: Value::Null });
        self
    }

    /// Adds headers to the most recently added response.
    pub(super) fn with_headers(mut self, names: &[&'static str]) -> Operation {
        if let Some(success) = self.success.last_mut() {
            success.headers.extend(names);
        }
        self
    }

    /// Adds OpenAPI links to the most recently added response.
    pub(super) fn with_links(mut self, links: Value) -> Operation {
        if let Some(success) = self.success.last_mut() {
            success.links = links;
        }
        self
    }

    /// Adds error codes that the operation can return.
    pub(super) fn fails(mut self, codes: &[Code]) -> Operation {
        self.codes.extend(codes.iter().map(|code| code.about()));
        self
    }

    /// Adds one of the newer error codes.
    pub(super) fn fails_with(mut self, code: ExtraCode) -> Operation {
        self.codes.push(code.about());
        self
    }

    /// Returns the error codes that the operation can return.
    pub(super) fn codes(&self) -> &[About] {
        &self.codes
    }

    /// Renders the operation as JSON. Error responses are added to the `shared` components, named after their
    /// status and codes.
    pub(super) fn to_json(&self, shared: &mut Map<String, Value>) -> Value {
        let mut responses: Map<String, Value> = Map::new();
        for success in &self.success {
            let mut response =
                json!({ "description": success.description, "headers": headers(&success.headers) });
            for (name, value) in [("content", &success.content), ("links", &success.links)] {
                if !value.is_null() {
                    response[name] = value.clone();
                }
            }
            responses.insert(success.status.to_string(), response);
        }
        let mut by_status: BTreeMap<u16, Vec<About>> = BTreeMap::new();
        for code in all_codes().filter(|code| self.codes.contains(code)) {
            by_status.entry(code.status).or_default().push(code);
        }
        for (status, codes) in by_status {
            let names: Vec<&str> = codes.iter().map(|about| about.code).collect();
            let name = format!("{status}.{}", names.join("."));
            responses.insert(status.to_string(), reference("responses", &name));
            shared.entry(name).or_insert_with(|| problem(status, &codes));
        }
        let mut operation = json!({
            "operationId": self.id,
            "tags": [self.tag],
            "summary": self.summary,
            "responses": responses,
        });
        if self.route.access() == Access::Public {
            operation["security"] = json!([]);
        }
        if !self.description.is_empty() {
            operation["description"] = self.description.into();
        }
        if !self.parameters.is_empty() {
            operation["parameters"] = self.parameters.clone().into();
        }
        if let Some(body) = &self.body {
            operation["requestBody"] = body.clone();
        }
        operation
    }

    /// Renders the matching HEAD operation, if the route supports one. It has the responses of GET without
    /// their bodies.
    pub(super) fn head(&self) -> Option<Value> {
        if self.method != "GET" || !self.route.allow().contains("HEAD") {
            return None;
        }
        let mut whole = self.to_json(&mut Map::new());
        let id = format!("head{}{}", self.id[..1].to_uppercase(), &self.id[1..]);
        whole["operationId"] = id.into();
        whole["summary"] = format!("{} (status and headers only)", self.summary).into();
        if let Some(responses) = whole["responses"].as_object_mut() {
            for (status, response) in responses.iter_mut() {
                let description = format!("Like {status} for GET, without the body");
                *response = json!({ "description": description, "headers": headers(&[]) });
            }
        }
        Some(whole)
    }
}

fn headers(more: &[&'static str]) -> Value {
    let every = ["Balsa-Cluster", "Balsa-Leader", "Balsa-Revision", "Balsa-Term", "Server-Timing"];
    let named = every.iter().chain(more).map(|name| ((*name).to_owned(), reference("headers", name)));
    Value::Object(named.collect())
}

fn problem(status: u16, codes: &[About]) -> Value {
    let names: Vec<&str> = codes.iter().map(|about| about.code).collect();
    let lines: Vec<String> = codes.iter().map(|about| format!("`{}`: {}", about.code, about.title)).collect();
    let more: &[&'static str] = match status {
        503 => &["Retry-After"],
        _ => &[],
    };
    // Generators cannot combine a reference with a narrower `code`, so the codes are an extension.
    json!({
        "description": lines.join(". "),
        "headers": headers(more),
        "content": { CONTENT_TYPE: { "schema": reference("schemas", "Problem") } },
        "x-codes": names,
    })
}
