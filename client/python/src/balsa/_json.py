"""JSON, including the valid documents that Python's parser rejects: very long integers, and very deep nesting."""

import base64
import json
import re
from collections.abc import Iterator
from typing import Any

UNPARSED = "application/json"
_TOKENS = re.compile(rb'"[^"\\]*(?:\\.[^"\\]*)*":?|[\[\]{},]')
# More than the depth at which any response contains a stored value.
_ENVELOPE_DEPTH = 16
_ENCODER = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"))


def encode(data: Any) -> bytes:
    return _ENCODER.encode(data).encode()


def decode(response: bytes) -> Any:
    """Parses a response. A stored value that cannot be parsed becomes bytes with the content type `UNPARSED`."""
    try:
        return json.loads(response.decode())
    except ValueError, RecursionError:
        pass
    parts, copied = [], 0
    for name, start, end in _values(response):
        value = response[start:end]
        try:
            json.loads(b"[" * _ENVELOPE_DEPTH + value + b"]" * _ENVELOPE_DEPTH)
        except ValueError, RecursionError:
            members = {"value_base64": base64.b64encode(value).decode(), "content_type": UNPARSED}
            parts += [response[copied:name], encode(members)[1:-1]]
            copied = end
    return json.loads(b"".join([*parts, response[copied:]]))


def _values(response: bytes) -> Iterator[tuple[int, int, int]]:
    """Yields the offsets of each outermost member "value": its name, the start of its value, and its end."""
    tokens = _TOKENS.finditer(response)
    for name in tokens:
        if name[0] != b'"value":':
            continue
        depth = 0
        for token in tokens:
            if depth == 0 and token[0] in b",}":
                yield name.start(), name.end(), token.start()
                break
            depth += (token[0] in b"[{") - (token[0] in b"]}")
