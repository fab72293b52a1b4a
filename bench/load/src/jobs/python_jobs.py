"""Runs one job with examples/raft_client.py, or with a bare connection, and prints its seconds.

Arguments: client URL CA_FILE TOKEN, connection URL CA_FILE TOKEN, or follow URL COUNT
"""

from __future__ import annotations

import http.client
import json
import ssl
import sys
import time
from collections.abc import Callable
from itertools import islice
from urllib.parse import urlsplit

from raft_client import Client

COMMAND = {"Put": {"key": "key", "value": "v" * 240}}
COMMANDS = 2000


def time_commands(send: Callable[[], object]) -> float:
    # The first command opens the connection.
    send()

    began = time.perf_counter()
    for _ in range(COMMANDS):
        send()
    return time.perf_counter() - began


def time_client(url: str, ca_file: str, token: str) -> float:
    with Client([url], token=token, tls=ssl.create_default_context(cafile=ca_file)) as client:
        return time_commands(lambda: client.propose(COMMAND))


def time_connection(url: str, ca_file: str, token: str) -> float:
    parts = urlsplit(url)
    connection = http.client.HTTPConnection(parts.netloc)
    if parts.scheme == "https":
        connection = http.client.HTTPSConnection(parts.netloc, context=ssl.create_default_context(cafile=ca_file))
    headers = {"Content-Type": "application/json", "Authorization": f"Bearer {token}"}

    def send() -> object:
        connection.request("POST", "/v1/commands", json.dumps(COMMAND).encode(), headers)
        return json.loads(connection.getresponse().read())["index"]

    return time_commands(send)


def time_follow(url: str, count: str) -> float:
    began = time.perf_counter()
    with Client([url]) as client:
        for _ in islice(client.follow(), int(count)):
            pass
    return time.perf_counter() - began


JOBS: dict[str, Callable[..., float]] = {"client": time_client, "connection": time_connection, "follow": time_follow}
print(JOBS[sys.argv[1]](*sys.argv[2:]))
