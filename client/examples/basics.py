"""Shows compare-and-swap, a safe retry and a resumable watch on the node whose URL is the optional argument."""

import http.client
import json
import sys
import time
import urllib.parse
import urllib.request
import uuid
from collections.abc import Iterator
from typing import Any

NODE = sys.argv[1] if len(sys.argv) > 1 else "http://localhost:3000"


def call(method: str, path: str, value: object = None, **headers: str) -> http.client.HTTPResponse:
    body = None if value is None else json.dumps({"value": value}).encode()
    headers = {name.replace("_", "-"): text for name, text in headers.items()}
    request = urllib.request.Request(f"{NODE}/v1{path}", body, headers, method=method)
    response: http.client.HTTPResponse = urllib.request.urlopen(request, timeout=15)
    return response


call("PUT", "/kv/python/color", "blue", Content_Type="application/json")
response = call("GET", "/kv/python/color")
print(json.load(response)["value"])

# Compare-and-swap: write only if the key has not changed since it was read.
call("PUT", "/kv/python/color", "red", Content_Type="application/json", If_Match=response.headers["ETag"])

# After a connection error or a 5xx, the write may have been applied, so retry with the same idempotency key.
once = {"Content_Type": "application/json", "Idempotency_Key": str(uuid.uuid4())}
for last_attempt in [False] * 20 + [True]:
    try:
        call("PUT", "/kv/python/color", "green", **once)
        break
    except OSError as error:
        if last_attempt or getattr(error, "code", 500) < 500:
            raise
        time.sleep(1)


def follow(prefix: str) -> Iterator[tuple[str, Any]]:
    """Lists and then watches a prefix. Yields ("list", items), then ("put", item) or ("delete", item) for each change."""
    prefix, revision = urllib.parse.quote(prefix), None
    while True:
        try:
            if revision is None:
                items: list[Any] = []
                page: dict[str, Any] = {"more": True, "cursor": ""}
                while page["more"]:
                    page = json.load(call("GET", f"/kv?prefix={prefix}&cursor={page['cursor']}"))
                    items += page["items"]
                revision = page["revision"]
                yield "list", items
            fields: dict[bytes, bytes] = {}
            for line in call("GET", f"/watch?prefix={prefix}&from={revision + 1}"):
                if line != b"\n":
                    name, _, text = line.partition(b":")
                    fields[name] = fields.get(name, b"") + text  # data may span lines
                    continue
                kind = fields.get(b"event", b"").strip().decode()
                if kind in ("put", "delete"):
                    yield kind, json.loads(fields[b"data"])
                revision, fields = int(fields.get(b"id", revision)), {}
        except (OSError, http.client.HTTPException) as error:
            if getattr(error, "code", 500) == 410:
                revision = None
            elif getattr(error, "code", 500) < 500:
                raise
        time.sleep(1)


for kind, data in follow("python/"):
    if kind == "list":
        print(kind, [item["value"] for item in data])
        call("PUT", "/kv/python/color", "black", Content_Type="application/json")
        call("DELETE", "/kv/python/color")
    elif kind == "put":
        print(kind, data["value"])
    else:
        print(kind, data["key"])
        break
