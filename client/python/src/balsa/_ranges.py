"""Range reads, page by page."""

from typing import NamedTuple

from ._errors import ClusterChanged
from ._items import Item, parse_item
from ._transport import Call, Kind, Transport

_PAGE_ITEMS_MAX = 1000


class Range(NamedTuple):
    items: list[Item]
    revision: int
    cluster: str | None


async def read_range(transport: Transport, query: dict[str, str | int], limit: int | None = None) -> Range:
    """Reads all pages at one revision."""
    found: Range | None = None
    while True:
        if limit is not None:
            query = {**query, "limit": min(limit - len(found.items if found else []), _PAGE_ITEMS_MAX)}
        response = await transport.send(Call(Kind.READ, "GET", "/v1/kv", query))
        page, cluster = response.json(), response.headers.get("balsa-cluster")
        found = found or Range([], page["revision"], cluster)
        if cluster != found.cluster:
            raise ClusterChanged("the cluster was replaced between two pages")
        found.items.extend(map(parse_item, page.get("items", [])))
        if not page["more"] or len(found.items) == limit:
            return found
        query = {name: value for name, value in query.items() if name != "revision"} | {"cursor": page["cursor"]}
