"""The python-etcd3 client of logins.py. The library leaves renewals to its caller."""

import sys
import time

import etcd3

client = etcd3.client("127.0.0.1", 23790, user="web", password="secret", timeout=3)
# grpcio rejects call credentials without TLS. The library also sends its token as metadata.
client.call_credentials = client.watcher._credentials = None
lease = client.lease(10)
client.put("held/python", "", lease)


def show(response):
    for event in getattr(response, "events", []):
        print(event.value.decode(), flush=True)


client.add_watch_callback("news", show)
while True:
    time.sleep(2)
    try:
        lease.refresh()
    except Exception as error:
        print(error, file=sys.stderr)
