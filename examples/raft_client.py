"""A client for raft-actor's HTTP API, to copy into your project. It needs only Python 3.9 or later.

Threads and forked processes can share a `Client`. It keeps its connections open, and each serves one request at a time.
Commands, queries and their answers are values that the module `json` supports.
"""

from __future__ import annotations

import base64
import http.client
import json
import os
import selectors
import ssl
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Literal, NamedTuple
from urllib.parse import SplitResult, quote, urlsplit

# A session lasts at least this long after its last command.
_MIN_SESSION_SECONDS = 10
# No server accepts a larger body.
_MAX_BODY_BYTES = 6 << 20
# A proxy or a firewall may drop a connection that has been idle for longer, and need not say so.
_MAX_IDLE_SECONDS = 30


class RaftError(Exception):
    """A call has failed. `effect` says whether its command was applied, by any attempt.

    `code` is the server's error code, `unavailable` after the timeout, `certificate`, `proxy` or `reused_id`.
    """

    def __init__(self, code: str, detail: str, effect: Literal["none", "unknown", "applied"] = "none") -> None:
        super().__init__(code, detail, effect)
        self.code, self.detail, self.effect = code, detail, effect

    def __str__(self) -> str:
        return f"{self.code}: {self.detail} (effect: {self.effect})"


class CompactedError(RaftError):
    """The next commands are no longer in the log. Run a query, and follow the log after its position."""


class Applied(NamedTuple):
    """The index of a command's log entry, and the response of the state machine: `bytes` if it is not JSON."""

    log_index: int
    response: Any


class Answer(NamedTuple):
    """The value of a query, which reflects all commands up to `position`."""

    value: Any
    position: str


class Entry(NamedTuple):
    """A command of the log, or `None` if it is not JSON. A refused command had no effect."""

    log_index: int
    command: Any
    refused: bool
    position: str


@dataclass
class _Session:
    id: str
    pid: int  # the process that opened the session
    sequence: int = 0  # the last number that was used


class _Reply(NamedTuple):
    body: dict[str, Any]
    code: str | None  # the error code
    sent_before: bool  # whether an earlier attempt may have reached a node


class _IdleConnection(NamedTuple):
    connection: http.client.HTTPConnection
    pid: int  # the process that opened the connection
    since: float

    def is_usable(self) -> bool:
        # After a fork, only the parent may use its connections. Closing the child's copy does not disturb the parent.
        if self.pid != os.getpid() or time.monotonic() - self.since > _MAX_IDLE_SECONDS:
            return False
        # An idle connection is readable if the server has closed it. A command that was sent on it would count as
        # possibly applied, so it could not move to a new session.
        with selectors.DefaultSelector() as selector:
            selector.register(self.connection.sock, selectors.EVENT_READ)
            return not selector.select(0)


class _Node:
    """A URL and its idle connections. `pop` and `append` are atomic, so there is no lock for a fork to copy."""

    def __init__(self, url: SplitResult, tls: ssl.SSLContext) -> None:
        self.url, self._tls = url, tls
        self._idle: list[_IdleConnection] = []

    def connect(self, timeout: float) -> http.client.HTTPConnection:
        """Returns an open connection, for one call of `exchange`."""
        while idle := self._take_idle():
            if idle.is_usable():
                idle.connection.sock.settimeout(timeout)
                return idle.connection
            idle.connection.close()
        connection = (
            http.client.HTTPSConnection(self.url.netloc, timeout=timeout, context=self._tls)
            if self.url.scheme == "https"
            else http.client.HTTPConnection(self.url.netloc, timeout=timeout)
        )
        connection.connect()
        return connection

    def close_idle(self) -> None:
        while idle := self._take_idle():
            idle.connection.close()

    def _take_idle(self) -> _IdleConnection | None:
        with suppress(IndexError):
            return self._idle.pop()
        return None

    def exchange(
        self,
        connection: http.client.HTTPConnection,
        method: str,
        path: str,
        data: bytes | None,
        headers: dict[str, str],
    ) -> tuple[http.client.HTTPResponse, bytes]:
        """Sends one request, and returns the response with its content. Then it keeps or closes the connection."""
        is_sent = is_reusable = False
        try:
            # A server can reject a request and close the connection before it has read the whole body.
            with suppress(ConnectionError, ssl.SSLEOFError):
                connection.request(method, self.url.path + path, data, headers)
                is_sent = True
            response = connection.getresponse()
            content = response.read()  # `json` decodes these bytes as UTF-8.
            is_reusable = is_sent and not response.will_close
            return response, content
        finally:
            if is_reusable:
                self._idle.append(_IdleConnection(connection, os.getpid(), time.monotonic()))
            else:
                connection.close()


class Client:
    """Sends each call to the nodes in turn, until one answers or `timeout` seconds have passed.

    `nodes` are URLs such as `https://10.0.0.1:8001`. For a private CA or a client certificate, pass `tls`, for example
    `ssl.create_default_context(cafile="ca.pem")`. `attempt_timeout` must be longer than the slowest query.
    """

    def __init__(
        self,
        nodes: Sequence[str],
        *,
        token: str | None = None,
        tls: ssl.SSLContext | None = None,
        timeout: float = 30,
        attempt_timeout: float = 5,
    ) -> None:
        urls = [urlsplit(node.rstrip("/")) for node in nodes]
        if not nodes or any(url.scheme not in ("http", "https") or not url.hostname for url in urls):
            raise ValueError("nodes must be a list of URLs that begin with http:// or https://")
        self._headers = {"Content-Type": "application/json"}
        if token is not None:
            token = token.lstrip("\ufeff")  # A file can begin with a byte order mark.
            if len(token.split()) != 1 or not token.isascii():
                raise ValueError("the token must be one word of ASCII characters, without its permissions")
            self._headers["Authorization"] = f"Bearer {token.strip()}"
        tls = tls or ssl.create_default_context()
        self._nodes = [_Node(url, tls) for url in urls]
        self._timeout, self._attempt_timeout = timeout, attempt_timeout
        self._current = 0
        # A session serves one call at a time. `pop` and `append` are atomic, so there is no lock for a fork to copy.
        self._idle: list[_Session] = []

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def propose(self, command: object) -> Applied:
        """Waits until the command is applied. It is applied at most once, also if this raises `RaftError`."""
        if session := self._take_session():
            try:
                return self._propose_in(session, command)
            except RaftError as error:
                # A new session knows nothing of earlier attempts, so it could apply the command again.
                if (error.code, error.effect) != ("session_expired", "none"):
                    raise
        session = _Session(self._call("POST", "/v1/sessions")["session"], os.getpid())
        return self._propose_in(session, command)

    def query(self, query: object) -> Answer:
        """Returns an answer that reflects every command that was acknowledged before."""
        answer = self._call("POST", "/v1/queries", _encode(query))
        return Answer(answer["value"], answer["position"])

    def follow(self, after: str = "start", *, refused: bool = False) -> Iterator[Entry]:
        """Yields each applied command after a position once, in order. It waits for new ones and for unavailable nodes.

        With `refused`, it also yields refused commands. It raises `CompactedError` instead of skipping a command.
        """
        if after == "now":  # Fix the position before the caller proposes, and before a retry.
            after = self._call("GET", "/v1/log?after=now")["next"]
        return self._follow(after, refused)

    def _follow(self, after: str, refused: bool) -> Iterator[Entry]:
        wait = min(int(self._attempt_timeout / 2), 60)
        options = f"wait={wait}&refused={'true' if refused else 'false'}"
        compacted_nodes = 0
        while True:
            try:
                page = self._call("GET", f"/v1/log?after={quote(after)}&{options}")
            except CompactedError:
                # The log of another node can begin earlier, for example if this node has joined later.
                compacted_nodes += 1
                if compacted_nodes == len(self._nodes):
                    raise
                self._current = (self._current + 1) % len(self._nodes)
                continue
            except RaftError as error:
                if error.code == "unavailable":
                    continue
                raise
            compacted_nodes = 0
            for entry in page["entries"]:
                yield Entry(entry["index"], entry.get("command"), bool(entry["refused"]), entry["position"])
            after = page["next"]
            if wait == 0 and page["up_to_date"]:
                time.sleep(0.1)

    def close(self) -> None:
        """Closes this process's sessions and connections. Always call it, because a cluster allows 10,000 sessions."""
        with suppress(RaftError):  # A session that cannot be closed expires.
            while session := self._take_session():
                self._call("DELETE", f"/v1/sessions/{session.id}")
        for node in self._nodes:
            node.close_idle()

    def _take_session(self) -> _Session | None:
        with suppress(IndexError):
            while True:
                session = self._idle.pop()
                # After a fork, only the parent may use or close its sessions.
                if session.pid == os.getpid():
                    return session
        return None

    def _propose_in(self, session: _Session, command: object) -> Applied:
        session.sequence += 1
        proposal = f"{session.id}.{session.sequence}"
        # Without Raft-Done-Below, the session would be full after 65,536 commands.
        headers = {"Raft-Proposal": proposal, "Raft-Done-Below": str(session.sequence)}
        started, is_usable = time.monotonic(), True
        try:
            body, code, sent_before = self._request("POST", "/v1/commands", _encode(command), headers)
            if not sent_before and (body.get("repeated") or code == "done"):
                is_usable = False
                raise RaftError("reused_id", f"another process or a proxy has already sent {proposal}", "unknown")
            is_usable = code not in ("session_expired", "other_cluster")
        finally:
            if is_usable:
                self._idle.append(session)
        if code is None:
            encoded = body.get("response_base64")
            return Applied(body["index"], body["response"] if encoded is None else base64.b64decode(encoded))
        if code in ("refused", "cancelled", "response_forgotten"):  # These outcomes are final.
            raise RaftError(code, body["detail"], body["effect"])
        # A node also resends commands. During a slow attempt, the session may have expired after the command was
        # applied.
        expired_late = code == "session_expired" and time.monotonic() - started >= _MIN_SESSION_SECONDS
        may_be_applied = sent_before or expired_late or code in ("internal", "proxy")
        raise RaftError(code, body["detail"], "unknown" if may_be_applied else "none")

    def _call(self, method: str, path: str, data: bytes | None = None) -> dict[str, Any]:
        body, code, _ = self._request(method, path, data, {})
        if code is not None:
            raise (CompactedError if code == "compacted" else RaftError)(code, body["detail"])
        return body

    def _request(self, method: str, path: str, data: bytes | None, headers: dict[str, str]) -> _Reply:
        """Repeats a request until its answer is a success or a permanent error, or the timeout has passed."""
        if data is not None and len(data) > _MAX_BODY_BYTES:
            return _Reply({"detail": f"the body has more than {_MAX_BODY_BYTES} bytes"}, "too_large", False)
        deadline = time.monotonic() + self._timeout
        place, failures, was_sent, detail = self._current, 0, False, "no attempt was made"
        while (remaining := deadline - time.monotonic()) > 0:
            node = self._nodes[place]
            try:
                connection = node.connect(min(remaining, self._attempt_timeout))
                sent_before, was_sent = was_sent, True
                response, content = node.exchange(connection, method, path, data, {**self._headers, **headers})
                if response.status < 300:
                    return _Reply({} if response.status == 204 else json.loads(content), None, sent_before)
                problem = {"code": "proxy", "detail": f"status {response.status}"}
                if response.getheader("Content-Type") == "application/problem+json":
                    problem = json.loads(content)
                if response.status not in (408, 429, 502, 503, 504):
                    return _Reply(problem, problem["code"], sent_before)
                detail = f"{node.url.netloc}: {problem['detail']}"
            except (OSError, http.client.HTTPException, ValueError) as error:
                detail = f"{node.url.netloc}: {error!r}"
                node.close_idle()  # If the node's machine has failed, each of them would cost a timeout.
                if isinstance(error, ssl.SSLCertVerificationError) and failures == len(self._nodes) - 1:
                    return _Reply({"detail": detail}, "certificate", was_sent)
            place = self._current = (place + 1) % len(self._nodes)
            failures += 1
            if failures % len(self._nodes) == 0:
                time.sleep(min(0.05 * failures / len(self._nodes), 0.5))
        return _Reply({"detail": detail}, "unavailable", was_sent)


def _encode(value: object) -> bytes:
    return json.dumps(value, ensure_ascii=False, allow_nan=False).encode()
