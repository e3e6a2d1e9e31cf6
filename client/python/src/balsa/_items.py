"""Keys and values, and their encoding in requests and responses."""

import base64
import contextlib
import re
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote

from ._json import decode

BYTES = "application/octet-stream"
#: The media type of an item whose value follows it as bytes, instead of being encoded in it.
ITEM_WITH_BYTES = "application/vnd.balsa.item"
_TEXT_TYPES = re.compile("^text/|json|xml|yaml|toml|javascript|charset=", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class Item:
    """A key with its value, which is parsed JSON. A value with a `content_type` is `str` or `bytes` instead."""

    key: str
    value: Any
    revision: int
    create_revision: int
    version: int
    lease: int | None = None
    content_type: str | None = None


def key_of(data: dict[str, Any]) -> str:
    """Returns an item's key. etcd clients can write keys that are not UTF-8, whose other bytes become lone surrogates."""
    if "key_base64" in data:
        return base64.b64decode(data["key_base64"]).decode(errors="surrogateescape")
    return str(data["key"])


def parse_item(data: dict[str, Any]) -> Item:
    revisions = data["revision"], data["create_revision"], data["version"]
    return Item(key_of(data), value_of(data), *revisions, data.get("lease"), data.get("content_type"))


def value_of(data: dict[str, Any]) -> Any:
    if "value_base64" in data:
        return base64.b64decode(data["value_base64"])

    value = data.get("value")
    return value.encode() if isinstance(value, str) and _is_binary(data.get("content_type")) else value


def split_item(body: bytes) -> dict[str, Any]:
    """Parses a response of the type `ITEM_WITH_BYTES`, and returns the item with the value that `value_of` would give it."""
    fields, _, value = body.partition(b"\n")
    data: dict[str, Any] = decode(fields)
    data["value"] = value
    if not _is_binary(data["content_type"]):
        with contextlib.suppress(UnicodeDecodeError):
            data["value"] = value.decode()
    return data


def _is_binary(content_type: str | None) -> bool:
    return bool(content_type and not _TEXT_TYPES.search(content_type))


def raw_value(value: Any, content_type: str | None) -> tuple[bytes, str] | None:
    """Returns the bytes and the content type to store, or `None` if the value is stored as JSON."""
    if content_type and not (content_type.isascii() and content_type.isprintable() and content_type == content_type.strip()):
        raise ValueError(f"{content_type!r} is not a content type")
    if content_type and content_type.partition(";")[0].strip().lower() == "application/json":
        raise ValueError("values are JSON by default, so pass the parsed value without a content type")
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value), BYTES if content_type is None else content_type
    if content_type is None:
        return None
    if not isinstance(value, str):
        raise TypeError(f"a value with the content type {content_type!r} must be str or bytes, not {type(value).__name__}")
    return value.encode(), content_type


def path(route: str, name: str) -> str:
    """Returns the URL path of a key or a lock."""
    if name in ("", ".", ".."):
        raise ValueError(f"{name!r} cannot be the name of a key or a lock")
    return f"/v1/{route}/{quote(name, safe='')}"


def duration(seconds: float) -> str:
    return f"{round(seconds * 1000)}ms"
