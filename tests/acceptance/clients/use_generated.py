"""Uses a client that openapi-python-client has generated."""

import io
import os
import ssl
from pathlib import Path

from generated import AuthenticatedClient
from generated.api.keys import delete_key, get_key, put_key
from generated.api.ranges import get_range
from generated.api.transactions import txn
from generated.models import Code, Item, NewValue, Problem, TxnRequest
from generated.types import File

tls = ssl.create_default_context(cafile="ca.crt")
client = AuthenticatedClient(os.environ["URL"], token=Path("token").read_text().strip(), verify_ssl=tls)

written = put_key.sync("generated/a", client=client, body=NewValue(value={"color": "blue"}))
item = get_key.sync("generated/a", client=client)
assert isinstance(item, Item) and (item.value, item.revision) == ({"color": "blue"}, written.revision), item

put_key.sync("generated/b", client=client, body=File(payload=io.BytesIO(b"\xff")))
assert [item.value_base64 or None for item in get_range.sync(client=client, prefix="generated/").items] == [None, "/w=="]

conflict = put_key.sync("generated/a", client=client, body=NewValue(value=1), if_none_match="*")
assert isinstance(conflict, Problem) and conflict.code == Code.PRECONDITION_FAILED, conflict

request = {"if": [{"key": "generated/a", "exists": True}], "then": [{"get": {"key": "generated/a"}}]}
assert txn.sync(client=client, body=TxnRequest.from_dict(request)).results[0].get.key == "generated/a"
assert delete_key.sync("generated/a", client=client).deleted
assert get_key.sync("generated/a", client=client).code == Code.KEY_NOT_FOUND
assert get_key.sync("a", client=AuthenticatedClient(os.environ["URL"], token="x", verify_ssl=tls)).code == Code.CREDENTIALS_INVALID
