"""Corrects generated requests where OpenAPI cannot express a rule, and keeps the run short."""

import json
import os
import re
from urllib.parse import unquote

import schemathesis

# The ids of the cluster's members.
MEMBERS = os.environ["BALSA_MEMBERS"].split()

# The request headers in the document, by component name.
HEADERS = {}

# The names at the root that are not keys.
RESERVED = set()

# Pairs of parameters and of headers that exclude each other.
APART_IN_QUERY = [
    ("ttl", "lease"),
    ("prefix", "start"),
    ("prefix", "end"),
    ("keys_only", "count_only"),
    ("delimiter", "count_only"),
    ("key", "prefix"),
    ("revision", "at"),
]
APART_IN_HEADERS = [("If-Match", "If-None-Match"), ("Idempotency-Key", "Balsa-Session")]

# Values for `at` and `since`. No pattern can say that a date exists and is in the past.
MOMENTS = ["2", "1s ago", "1h ago", "2025-03-01T14:02:00Z"]


def is_right(case):
    meta = getattr(case, "meta", None)
    return meta is None or meta.generation.mode.is_positive


@schemathesis.hook
def filter_case(context, case):
    """Prevents requests that would change or remove a member, whose ids are in the cluster's answers, and those that read a
    reserved name as if it were a key: they belong to another operation, such as `GET /healthz`."""
    if case.operation.path == "/{key}" and case.method.upper() in ("GET", "HEAD"):
        return unquote(str((case.path_parameters or {}).get("key", ""))) not in RESERVED
    if "/members" not in case.operation.path:
        return True
    places = (place for place in (case.path_parameters, case.body) if isinstance(place, dict))
    return not any(str(place.get("id", "")).lstrip("0") in MEMBERS for place in places)


@schemathesis.hook
def map_case(context, case):
    """Removes combinations that are not allowed from requests that should be valid."""
    if is_right(case):
        query, headers, path = case.query, case.headers, case.operation.path
        for parameter in case.operation.definition.raw.get("parameters", []):
            header = HEADERS.get(parameter.get("$ref", "").rsplit("/", 1)[-1])
            # Some headers that should be valid are empty.
            if header and headers and not re.fullmatch(header["schema"]["pattern"], str(headers.get(header["name"], ""))):
                headers.pop(header["name"], None)
        for pairs, given in ((APART_IN_QUERY, query), (APART_IN_HEADERS, headers)):
            for one, other in pairs:
                if given and one in given and other in given:
                    del given[other]
        for name in ("at", "since"):
            if query and name in query:
                query[name] = MOMENTS[len(str(query[name])) % len(MOMENTS)]
        if path == "/v1/undo" and isinstance(case.body, dict):
            case.body.pop("cursor", None)  # only valid with the revision that it came from
            if case.body.get("revision") is not None:
                case.body.pop("revisions", None)
            else:
                case.body.pop("along_with", None)
                case.body["revisions"] = "1-2"  # a generated range may run backwards
            case.body.pop("key" if case.body.get("prefix") or not case.body.get("key") else "prefix", None)
        if path == "/v1/watch" and "key" not in query and "prefix" not in query:
            query["prefix"] = ""
        if path == "/v1/compact" and query:
            query.pop("prefix", None)  # only valid while a rule keeps that history
        if path == "/v1/prefixes" and query and "prefix" in query:
            query["prefix"] = re.sub(r"[*{]", "", str(query["prefix"]))[:500] + "/"
        if path == "/v1/prefixes" and isinstance(case.body, dict):
            fit_rule(case.body)
        if path == "/v1/kv":
            fit_range(case.method, query)
        for name in ("Balsa-Fences", "Balsa-Leased-Keys"):
            if headers and name in headers:
                headers[name] = str(headers[name]).replace("%", "%25")  # a generated escape may not be UTF-8
        if headers and "Balsa-Session" in headers:
            number, sequence, _ = str(headers["Balsa-Session"]).split(":")
            headers["Balsa-Session"] = f"{number}:{sequence}:1"
        if path == "/v1/txn" and isinstance(case.body, dict):
            for branch in ("then", "else"):
                if branch in case.body:
                    case.body[branch] = once_a_key(case.body[branch])
        if path == "/v1/bulk" and isinstance(case.body, dict):
            case.body["changes"] = list({change["key"]: change for change in case.body["changes"]}.values())
        if path == "/v1/roles/{name}" and case.path_parameters["name"] == "admin" and isinstance(case.body, dict):
            case.body.pop("allow", None)  # it may do everything
        whole = with_whole_numbers(case.body)
        if repr(whole) != repr(case.body):  # setting the body makes schemathesis check it again
            case.body = whole
    shorten(case)
    return case


def with_whole_numbers(value):
    """For JSON Schema, 1.0 is an integer; for a parser of integers, it is not."""
    if isinstance(value, float) and value.is_integer():
        return int(value)
    if isinstance(value, dict):
        return {name: with_whole_numbers(member) for name, member in value.items()}
    return [with_whole_numbers(item) for item in value] if isinstance(value, list) else value


def fit_range(method, query):
    if method.upper() == "DELETE":
        everything = not query.get("prefix") and not query.get("start") and "end" not in query
        query["all"] = "true" if everything else "false"
    else:
        # A cursor is only valid with the range and the revision that it came from.
        query.pop("cursor", None)
        if "delimiter" in query and query.get("order") == "desc":
            query["order"] = "asc"
        if "limit" in query and not query.get("count_only"):
            query["limit"] = min(int(query["limit"]), 1000)


def fit_rule(rule):
    """A rule needs a setting, and its kept history must fit into the store."""
    if rule.get("keep_history") is not None or all(value is None for value in rule.values()):
        rule["keep_history"] = 1024


def once_a_key(operations):
    kept, written = [], set()
    for operation in operations:
        key = next((operation[kind]["key"] for kind in ("put", "delete") if kind in operation), None)
        if key is None or key not in written:
            kept.append(operation)
        written.add(key)
    return kept


def shorten(case):
    """Shortens the waits for locks, and their times to live."""
    if case.operation.label == "POST /v1/locks/{name}" and is_right(case) and isinstance(case.body, dict):
        for name, most in (("wait", "50ms"), ("ttl", "200ms")):
            if name in case.body:
                case.body[name] = most


@schemathesis.hook
def before_load_schema(context, raw_schema):
    """Checks that the document's own examples match its schemas."""
    parameters = raw_schema["components"]["parameters"]
    parameters["ExpectedCluster"]["schema"]["enum"] = [os.environ["BALSA_CLUSTER"]]  # any other ID is rejected
    HEADERS.update({name: parameter for name, parameter in parameters.items() if parameter["in"] == "header"})
    key = next(given for given in raw_schema["paths"]["/{key}"]["get"]["parameters"] if given["name"] == "key")
    RESERVED.update(key["schema"]["not"]["enum"])
    from jsonschema_rs import Draft202012Validator

    def validate(schema, example, where):
        whole = {**schema, "components": raw_schema["components"]}
        errors = [error.message for error in Draft202012Validator(whole).iter_errors(example)]
        assert not errors, f"{where}: {json.dumps(example)}: {errors}"

    for path, methods in raw_schema["paths"].items():
        for method, operation in methods.items():
            bodies = [operation.get("requestBody", {}), *operation["responses"].values()]
            for content in (media for body in bodies for media in body.get("content", {}).values()):
                examples = [content["example"]] if "example" in content else []
                examples += [example["value"] for example in content.get("examples", {}).values()]
                for example in examples:
                    validate(content["schema"], example, f"{method} {path}")


@schemathesis.hook
def after_call(context, case, response):
    """Checks the two things that the document says outside its schemas, which generators could not use."""
    if response.status_code == 200 and case.method == "GET" and case.operation.path.endswith("/{key}"):
        if str((case.query or {}).get("raw", False)).lower() not in ("false", "0", "no", "off"):
            response.headers["content-type"] = ["application/octet-stream"]  # a raw JSON value is not an Item
    documented = case.operation.definition.raw["responses"].get(str(response.status_code), {})
    if "$ref" in documented and case.method.lower() == case.operation.method.lower():
        codes = case.operation.schema.raw_schema["components"]["responses"][documented["$ref"].rsplit("/", 1)[-1]]["x-codes"]
        assert response.json()["code"] in codes, f"{response.json()['code']} is not among {codes}"
