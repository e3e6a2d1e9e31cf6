"""Range reads, page by page."""

from collections.abc import Callable

from ._errors import ClusterChanged
from ._items import Item, parse_item
from ._json import decode
from ._runtime import Lane
from ._transport import Call, Kind, Transport

_PAGE_ITEMS_MAX = 1000
# A mirror moves on from a hung node before its readers stop waiting.
_MIRROR_FIRST_SECONDS = 0.5


class Range(list[Item]):
    """Items in key order, as they were at `revision`. A watch `after` that revision misses no change."""

    revision: int
    _cluster: str | None


async def read_range(
    transport: Transport,
    query: dict[str, str | int],
    limit: int | None = None,
    lane: Lane = Lane.ORDINARY,
    on_page: Callable[[], None] = lambda: None,
) -> Range:
    """Reads all pages at one revision."""
    found = Range()
    while True:
        if limit is not None:
            query = {**query, "limit": min(limit - len(found), _PAGE_ITEMS_MAX)}
        call = Call(Kind.READ, "GET", "/v1/kv", query, lane=lane)
        if lane is Lane.UPKEEP and "cursor" not in query and len(transport.settings.endpoints) > 1:
            call.first_limit = _MIRROR_FIRST_SECONDS
        response = await transport.send(call)
        page, cluster = decode(response.content), response.headers.get("balsa-cluster")
        if "cursor" not in query:
            found.revision, found._cluster = page["revision"], cluster
        if cluster != found._cluster:
            raise ClusterChanged("the cluster was replaced between two pages")
        found.extend(map(parse_item, page.get("items", [])))
        on_page()
        if not page["more"] or len(found) == limit:
            return found
        query = {name: value for name, value in query.items() if name != "revision"} | {"cursor": page["cursor"]}
