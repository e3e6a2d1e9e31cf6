"""Writes and reads a ConfigMap through `kubectl proxy`: `api_load.py PORT FILE`, until FILE exists.

Prints how many requests there were, how many failed, and the longest time without a success, in seconds.
"""

import http.client
import json
import os
import sys
import time

port, until = int(sys.argv[1]), sys.argv[2]
path = "/api/v1/namespaces/default/configmaps"
requests = failed = 0
longest = 0.0
last = time.monotonic()


def ask(method, path, body=None):
    """Returns the status, 0 if there is no answer."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=15)
    try:
        headers = {"content-type": "application/json"}
        connection.request(method, path, json.dumps(body) if body else None, headers)
        answer = connection.getresponse()
        answer.read()
        return answer.status
    except OSError:
        return 0
    finally:
        connection.close()


def load_map(number):
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "load"}, "data": {"number": str(number)}}


ask("POST", path, load_map(0))
while not os.path.exists(until):
    begun = time.monotonic()
    for status in (ask("PUT", f"{path}/load", load_map(requests)), ask("GET", f"{path}/load")):
        requests += 1
        if 200 <= status < 300:
            longest = max(longest, time.monotonic() - last)
            last = time.monotonic()
        else:
            failed += 1
    time.sleep(max(0.0, 0.05 - (time.monotonic() - begun)))
print(requests, failed, f"{longest:.1f}")
