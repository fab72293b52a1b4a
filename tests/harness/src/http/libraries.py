"""Checks with Python's HTTP libraries. Usage: libraries.py CHECK URL [ARGUMENT]"""

import asyncio
import json
import sys

COMMAND = {"Put": {"key": "python", "value": "hello"}}


def read_text(library, url):
    """The first command of the event stream has the text that was proposed."""
    import requests

    # Python's `splitlines` also ends a line at the last three characters.
    text = "Zoë" if library == "requests" else "a\x85b\u2028c\u2029d"
    command = {"Put": {"key": "text", "value": text}}
    requests.post(f"{url}/v1/commands", json=command).raise_for_status()

    def check(lines):
        next(line for line in lines if line == "event: command")
        data = next(line for line in lines if line.startswith("data:"))
        assert json.loads(data[5:])["command"] == command, data

    log, headers = f"{url}/v1/log?after=start", {"Accept": "text/event-stream"}
    if library == "requests":
        with requests.get(log, headers=headers, stream=True) as response:
            check(response.iter_lines(decode_unicode=True))
    else:
        import httpx

        with httpx.stream("GET", log, headers=headers, timeout=None) as response:
            check(response.iter_lines())


async def reuse_idle_connection(url, seconds):
    import aiohttp

    opened = []

    async def count(*event):
        opened.append(event)

    trace = aiohttp.TraceConfig()
    trace.on_connection_create_end.append(count)
    # By default, aiohttp itself closes a connection after 15 s.
    pool = aiohttp.TCPConnector(keepalive_timeout=600)
    async with aiohttp.ClientSession(connector=pool, trace_configs=[trace]) as session:
        for pause in (0, seconds):
            await asyncio.sleep(pause)
            async with session.post(f"{url}/v1/commands", json=COMMAND) as response:
                assert "index" in await response.json(), await response.text()
    assert len(opened) == 1, "the node closed the idle connection"


def leave_after_503(url):
    """New connections to `url` take turns between a node without a leader and a healthy one."""
    import requests

    for _ in range(4):
        with requests.Session() as session:
            statuses = [session.post(f"{url}/v1/commands", json=COMMAND).status_code for _ in range(3)]
        if statuses[0] != 200:
            assert statuses == [503, 200, 200], statuses
            return
    raise AssertionError("no connection reached the node without a leader")


match sys.argv[1:]:
    case ["text", url, library]:
        read_text(library, url)
    case ["idle", url, seconds]:
        asyncio.run(reuse_idle_connection(url, int(seconds)))
    case ["leave", url]:
        leave_after_503(url)
    case _:
        sys.exit(__doc__)
