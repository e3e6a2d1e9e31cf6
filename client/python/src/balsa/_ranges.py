"""Range reads, page by page."""

from collections.abc import Callable
from typing import Any

from ._errors import ClusterChanged
from ._items import Item, key_of, parse_item, value_of
from ._runtime import Lane
from ._transport import Call, Kind, Transport

_PAGE_ITEMS_MAX = 1000
# A mirror moves on from a hung node before its readers stop waiting.
_MIRROR_FIRST_SECONDS = 0.5


Query = dict[str, str | int]


class _Listing:
    #: The revision of all entries. A watch `after` it misses no change.
    revision: int
    #: Continues the same call at the same revision, if its `limit` has left entries out.
    cursor: str | None = None
    _cluster: str | None


class Range(list[Item], _Listing):
    """Items in key order, as they were at `revision`. If `limit` has left items out, `cursor` continues the range."""


class Keys(list[str], _Listing):
    """Keys in order, with the `revision` and the `cursor` of a `Range`."""


class Values(dict[str, Any], _Listing):
    """The values of a mirror, by their keys without the prefix."""


def read_query(*, descending: bool = False, stale: bool = False, **given: str | int | None) -> Query:
    """Returns the query parameters of a read, without those that are not set."""
    given |= {"order": "desc" if descending else None, "consistency": "stale" if stale else None}
    return {name: value for name, value in given.items() if value is not None}


async def read_range(transport: Transport, query: Query, limit: int | None) -> Range:
    found = Range()

    def add(page: Any) -> int:
        found.extend(map(parse_item, page.get("items", [])))
        return len(found)

    await _read_pages(transport, query, limit, Lane.ORDINARY, found, add)
    return found


async def read_values(transport: Transport, prefix: str, on_page: Callable[[], None]) -> Values:
    found, start = Values(), len(prefix)

    def add(page: Any) -> int:
        for item in page.get("items", []):
            found[key_of(item)[start:]] = value_of(item)
        on_page()
        return len(found)

    await _read_pages(transport, {"prefix": prefix}, None, Lane.UPKEEP, found, add)
    return found


async def read_keys(transport: Transport, query: Query, limit: int | None) -> Keys:
    found = Keys()

    def add(page: Any) -> int:
        names = [key_of(item) for item in page.get("items", [])]
        if folders := [folder["folder"] for folder in page.get("folders", [])]:
            names = sorted(names + folders, key=lambda name: name.encode(errors="surrogateescape"))
        found.extend(names)
        return len(found)

    await _read_pages(transport, {**query, "keys_only": "true"}, limit, Lane.ORDINARY, found, add)
    return found


async def count_keys(transport: Transport, query: Query) -> int:
    count = 0

    def add(page: Any) -> int:
        nonlocal count
        count += int(page["count"])
        return count

    await _read_pages(transport, {**query, "count_only": "true"}, None, Lane.ORDINARY, _Listing(), add)
    return count


async def _read_pages(
    transport: Transport, query: Query, limit: int | None, lane: Lane, listing: _Listing, add: Callable[[Any], int]
) -> None:
    """Reads pages at one revision, up to `limit` entries. `add` takes each page, and returns the number of entries so far."""
    entries, is_first = 0, True
    while True:
        if query.get("cursor"):
            # A cursor contains its revision.
            query = {name: value for name, value in query.items() if name != "revision"}
        if limit is not None:
            query = {**query, "limit": min(limit - entries, _PAGE_ITEMS_MAX)}

        call = Call(Kind.READ, "GET", "/v1/kv", query, lane=lane)
        if lane is Lane.UPKEEP and is_first and len(transport.settings.endpoints) > 1:
            call.first_limit = _MIRROR_FIRST_SECONDS
        response = await transport.send(call)

        page, cluster = response.json(), response.headers.get("balsa-cluster")
        if is_first:
            listing.revision, listing._cluster = page["revision"], cluster
        if cluster != listing._cluster:
            raise ClusterChanged("the cluster was replaced between two pages")

        entries = add(page)
        if not page["more"]:
            return
        if entries == limit:
            listing.cursor = page["cursor"]
            return
        query, is_first = {**query, "cursor": page["cursor"]}, False
