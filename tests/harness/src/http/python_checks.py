"""Checks examples/raft_client.py against a node of `kv` with https and a token. python.rs starts the node.

Arguments: PORT CA_FILE TOKEN
"""

from __future__ import annotations

import http.client
import json
import os
import re
import socket
import ssl
import sys
import threading
import unittest
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from unittest.mock import patch

import raft_client
from raft_client import Client, CompactedError, RaftError

PORT, CA_FILE, TOKEN = sys.argv[1:]
NODE = f"https://127.0.0.1:{PORT}"
TLS = ssl.create_default_context(cafile=CA_FILE)


def send(method: str, path: str, body: bytes = b"", headers: dict[str, str] | None = None) -> tuple[int, bytes]:
    connection = http.client.HTTPSConnection("127.0.0.1", int(PORT), timeout=60, context=TLS)
    own = {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"}
    connection.request(method, path, body, {**own, **(headers or {})})
    response = connection.getresponse()
    answer = response.status, response.read()
    connection.close()
    return answer


def put(value: str) -> object:
    return {"Put": {"key": "key", "value": value}}


def is_open(session: str) -> bool:
    return b"session_expired" not in send("GET", f"/v1/proposals/{session}.1000")[1]


class Proxy(BaseHTTPRequestHandler):
    """Forwards requests to the node, and records the sessions of commands."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    sessions: list[str]
    # The connection of each request.
    connections: list[socket.socket]
    # Multiplies the sequence numbers.
    step: int
    # If set, this runs instead of answering the next command.
    lose_answer: Callable[[], object] | None

    def forward(self) -> None:
        Proxy.connections.append(self.connection)
        headers: dict[str, str] = {}
        if proposal := self.headers["Raft-Proposal"]:
            session, sequence = proposal.split(".")
            Proxy.sessions.append(session)
            headers["Raft-Proposal"] = f"{session}.{int(sequence) * Proxy.step}"
        if done_below := self.headers["Raft-Done-Below"]:
            headers["Raft-Done-Below"] = str(int(done_below) * Proxy.step)
        status, body = send(self.command, self.path, self.rfile.read(int(self.headers["Content-Length"] or 0)), headers)
        if proposal and (action := Proxy.lose_answer):
            Proxy.lose_answer = None
            action()
            self.close_connection = True
            return
        self.send_response_only(status)
        self.send_header("Content-Type", "application/json" if status < 300 else "application/problem+json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST = do_DELETE = forward


class CompactedNode(BaseHTTPRequestHandler):
    """Answers like a node whose log begins after the reader's position."""

    def do_GET(self) -> None:
        self.send_response_only(410)
        self.send_header("Content-Type", "application/problem+json")
        self.end_headers()
        self.wfile.write(b'{"code": "compacted", "detail": "the log of this node begins later"}')


class Checks(unittest.TestCase):
    def setUp(self) -> None:
        Proxy.sessions, Proxy.step, Proxy.lose_answer = [], 1, None
        Proxy.connections = []
        self.direct = Client([NODE], token=f"\ufeff{TOKEN}\r\n", tls=TLS, timeout=60, attempt_timeout=60)
        self.start = self.direct.query("key").position
        self.client = Client([PROXY], timeout=60, attempt_timeout=60)
        self.addCleanup(self.direct.close)
        self.addCleanup(self.client.close)

    def assert_log(self, *values: str) -> None:
        page = json.loads(send("GET", f"/v1/log?after={self.start}")[1])
        self.assertCountEqual([entry["command"]["Put"]["value"] for entry in page["entries"]], values)

    def assert_fails(self, call: Callable[[], object], code: str, effect: str) -> None:
        with self.assertRaises(RaftError) as raised:
            call()
        self.assertEqual((raised.exception.code, raised.exception.effect), (code, effect))

    def end_session(self) -> None:
        self.assertEqual(send("DELETE", f"/v1/sessions/{Proxy.sessions[-1]}")[0], 204)

    def test_a_forked_child_neither_uses_nor_closes_the_session_of_its_parent(self) -> None:
        self.client.propose(put("before"))
        for work in (lambda: None, lambda: self.client.propose(put("child"))):
            if (pid := os.fork()) == 0:
                try:
                    with self.client:
                        work()
                    os._exit(0)
                finally:
                    os._exit(1)
            self.assertEqual(os.waitpid(pid, 0)[1], 0)
        self.client.propose(put("after"))
        self.assert_log("before", "child", "after")
        parent, child, *later = Proxy.sessions
        self.assertEqual((later, is_open(parent), is_open(child)), ([parent], True, False))
        opened, before, *of_child, after = Proxy.connections
        self.assertEqual({before, after}, {opened})
        self.assertNotIn(opened, of_child)

    def test_threads_share_a_client_and_close_ends_all_sessions(self) -> None:
        values = [str(number) for number in range(40)]
        with self.client, ThreadPoolExecutor(4) as threads:
            list(threads.map(self.client.propose, map(put, values)))
        self.assert_log(*values)
        self.assertLessEqual(len(set(Proxy.sessions)), 4)
        self.assertFalse(any(map(is_open, set(Proxy.sessions))))
        self.assertLessEqual(len(set(Proxy.connections)), 4)

    def test_all_calls_share_a_connection_until_the_client_is_closed_or_long_idle(self) -> None:
        self.client.propose(put("first"))
        self.assert_fails(lambda: self.client.propose("no command"), "invalid", "none")
        self.client.query("key")
        next(self.client.follow(self.start))
        self.client.close()
        self.assertEqual(len(set(Proxy.connections)), 1)

        self.client.query("key")
        with patch.object(raft_client, "_MAX_IDLE_SECONDS", -1):
            self.client.query("key")
        self.assertEqual(len(set(Proxy.connections)), 3)

    def test_a_connection_that_the_server_has_closed_loses_no_command_of_an_expired_session(self) -> None:
        self.client.propose(put("first"))
        Proxy.connections[-1].shutdown(socket.SHUT_RDWR)
        self.end_session()
        self.client.propose(put("second"))
        self.assert_log("first", "second")

    def test_sequence_numbers_go_beyond_65536(self) -> None:
        Proxy.step = 30_000
        for value in "abcde":
            self.client.propose(put(value))
        self.assert_log(*"abcde")
        self.assertEqual(len(set(Proxy.sessions)), 1)

    def test_a_command_whose_answer_is_lost_is_applied_once(self) -> None:
        self.client.propose(put("first"))
        Proxy.lose_answer = lambda: None
        self.assertEqual(self.client.propose(put("second")).response, "first")
        self.assert_log("first", "second")

    def test_an_expired_session_is_replaced(self) -> None:
        self.client.propose(put("first"))
        self.end_session()
        self.client.propose(put("second"))
        self.client.propose(put("third"))
        self.assert_log("first", "second", "third")
        self.assertEqual(len(set(Proxy.sessions)), 2)
        self.assertEqual(Proxy.sessions.count(Proxy.sessions[0]), 2)

    def test_the_outcome_is_unknown_if_the_session_expires_after_a_lost_answer(self) -> None:
        self.client.propose(put("first"))
        Proxy.lose_answer = self.end_session
        self.assert_fails(lambda: self.client.propose(put("second")), "session_expired", "unknown")
        self.client.propose(put("third"))
        self.assert_log("first", "second", "third")
        self.assertEqual(Proxy.sessions.count(Proxy.sessions[0]), 3)

    def test_the_outcome_is_unknown_if_the_session_can_have_expired_during_the_attempt(self) -> None:
        self.client.propose(put("first"))
        self.end_session()
        with patch.object(raft_client, "_MIN_SESSION_SECONDS", 0):
            self.assert_fails(lambda: self.client.propose(put("second")), "session_expired", "unknown")

    def test_a_first_attempt_that_is_answered_as_a_repeat_fails(self) -> None:
        for stolen in ({"Raft-Done-Below": "2"}, {"Raft-Done-Below": "3"}):
            self.client.propose(put("own"))
            stolen["Raft-Proposal"] = f"{Proxy.sessions[-1]}.{stolen['Raft-Done-Below']}"
            self.assertEqual(send("POST", "/v1/commands", json.dumps(put("other")).encode(), stolen)[0], 200)
            self.assert_fails(lambda: self.client.propose(put("dropped")), "reused_id", "unknown")
        self.assert_log("own", "other", "own", "other")

    def test_text_is_unchanged(self) -> None:
        text = "Zoë \u2028\u2029\x85\r\n 🦀"
        self.direct.propose(put(text))
        self.assert_log(text)
        self.assertEqual(self.direct.query("key").value, text)
        self.assertEqual(next(self.direct.follow(self.start)).command, put(text))
        later = self.direct.follow("now")
        self.assertEqual(self.direct.propose(put("")).response, text)
        self.assertEqual(next(later).command, put(""))

    def test_a_response_that_is_not_json_is_returned_as_bytes(self) -> None:
        forward = send

        # The responses of `kv` are always JSON.
        def with_bytes(method: str, path: str, body: bytes, headers: dict[str, str]) -> tuple[int, bytes]:
            status, answer = forward(method, path, body, headers)
            if path == "/v1/commands":
                answer = json.dumps({**json.loads(answer), "response": None, "response_base64": "gZEBAg=="}).encode()
            return status, answer

        with patch(f"{__name__}.send", with_bytes):
            self.assertEqual(self.client.propose(put("bytes")).response, b"\x81\x91\x01\x02")

    def test_permanent_errors_have_no_effect(self) -> None:
        self.assert_fails(lambda: self.direct.propose("no command"), "invalid", "none")
        for client, code in [
            (Client([NODE], token=TOKEN), "certificate"),
            (Client([NODE], token=TOKEN + "x", tls=TLS), "unauthenticated"),
        ]:
            self.assert_fails(partial(client.propose, put("never")), code, "none")
            self.assert_fails(partial(next, client.follow()), code, "none")
        self.assert_log()

    def test_a_large_body_that_is_refused_is_not_sent_again(self) -> None:
        self.client.propose(put("first"))
        self.assert_fails(lambda: self.client.propose(put("x" * (20 << 20))), "too_large", "none")
        self.assert_fails(lambda: self.client.query("x" * (6 << 20)), "too_large", "none")
        self.assertEqual(len(Proxy.sessions), 1)
        # This proxy answers and closes the connection while the client is still sending.
        with patch.object(Proxy, "do_POST", lambda proxy: proxy.send_error(413)):
            self.assert_fails(lambda: self.client.query("x" * (5 << 20)), "proxy", "none")
        self.assert_log("first")

    def test_refused_commands_are_followed_only_on_request(self) -> None:
        self.assertEqual(send("POST", "/v1/commands", b"none", {"Content-Type": "application/octet-stream"})[0], 422)
        self.client.propose(put("applied"))
        for client in self.direct, self.client:
            self.assertEqual(next(client.follow(self.start)).command, put("applied"))
            self.assertTrue(next(client.follow(self.start, refused=True)).refused)

    def test_a_reader_gets_the_error_compacted_only_if_all_nodes_lack_its_entries(self) -> None:
        self.direct.propose(put("kept"))
        with self.assertRaises(CompactedError):
            next(Client([COMPACTED, COMPACTED], timeout=60, attempt_timeout=60).follow(self.start))
        client = Client([COMPACTED, PROXY], timeout=60, attempt_timeout=60)
        self.assertEqual(next(client.follow(self.start)).command, put("kept"))

    def test_the_example_of_the_manual_runs(self) -> None:
        manual = (Path(__file__).parents[4] / "docs/http.md").read_text(encoding="utf-8")
        code = manual.split("## The Python client")[1].split("```")[1].partition("\n")[2]
        shown = []

        def show(value: object) -> None:
            shown.append(value)
            if len(shown) > 1:
                raise SystemExit
            self.direct.propose(put("later"))

        with self.assertRaises(SystemExit):
            exec(re.sub(r"http://127\.0\.0\.1:\d+", PROXY, code), {"print": show})
        self.assertEqual(shown, ["green", put("later")])


def serve(handler: type[BaseHTTPRequestHandler]) -> str:
    """Starts a server, and returns its URL."""
    server = ThreadingHTTPServer(("127.0.0.1", 0), handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://127.0.0.1:{server.server_port}"


PROXY = serve(Proxy)
COMPACTED = serve(CompactedNode)
unittest.main(argv=sys.argv[:1])
