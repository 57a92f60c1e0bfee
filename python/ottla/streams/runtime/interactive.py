"""Answers queries here, or asks the instance that has the key. Instances speak HTTP with each other.

POST /stores/NAME?partition=N        a query between instances, as `ottla.streams.queries` writes it
GET /stores/NAME/KEY                 the value of a key as JSON, for people and other programs
GET /stores/NAME?first=A&last=B      a range as JSON
GET /stores/NAME/KEY?first_ms=A      windows, sessions or versions; also last_ms, as_of_ms
GET /status                          topology, tasks, counts and restore progress as JSON
"""

from __future__ import annotations

import json
import threading
from collections.abc import Callable
from contextlib import suppress
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Final
from urllib.parse import parse_qs, quote, unquote, urlsplit

from ottla.client.lowlevel import partition_for
from ottla.streams.errors import StreamsError
from ottla.streams.queries import (
    KeyQuery,
    KeyQueryMetadata,
    Query,
    RangeQuery,
    Row,
    VersionsQuery,
    WindowQuery,
    decode_query,
    decode_rows,
    encode_query,
    encode_rows,
    execute_query,
)
from ottla.streams.runtime.environment import Environment
from ottla.streams.runtime.layout import TaskId
from ottla.streams.stores.windowed import SessionStore, WindowStore

TIMEOUT_S: Final = 10.0
QUERY_BYTES_MAX: Final = 1024 * 1024

Local = Callable[[str, Query, int | None, bool], list[list[Row]]]
"""Asks the threads of this instance: store, query, partition, whether a standby will do."""


class Interactive:
    def __init__(self, environment: Environment, local: Local) -> None:
        self._environment = environment
        self._local = local
        self.shape = environment.store_prototype

    def query(self, name: str, query: Query, *, partition: int | None = None, standby: bool = False) -> list[Row]:
        """Rows of all partitions that may have some. Raises StreamsError if one cannot be asked."""
        shape, environment = self.shape(name), self._environment
        standby = standby and not query.position_bound  # a standby does not know the offsets of the input
        if name in environment.global_stores:
            if query.position_bound:
                raise StreamsError(f"position_bound: the global store {name} has no position")
            return execute_query(shape, query)
        rows: list[Row] = []
        for task in self._tasks(name, getattr(query, "key", None), partition):
            rows += self._ask(name, shape, query, task, standby)
        if isinstance(query, RangeQuery) and partition is None:
            rows.sort(key=lambda row: shape.key_serde.serialize(row[0]), reverse=query.reverse)
        return rows

    def metadata(self, name: str, key: Any) -> KeyQueryMetadata:
        """Raises StreamsError."""
        return self._hosts(self._tasks(name, key, None)[0])

    def _tasks(self, name: str, key: Any, partition: int | None) -> list[TaskId]:
        """The task of a store with this partition, or else with this key, or else all of them."""
        environment, shape = self._environment, self.shape(name)
        if not hasattr(environment, "layout"):
            raise StreamsError(f"store {name} is not available: the instance is starting")
        users, groups = set(environment.topology.users_of(name)), environment.topology.subtopologies()
        tasks = [task for task in environment.layout.inputs if not users.isdisjoint(groups[task.subtopology])]
        if partition is None and key is not None and tasks:
            partition = partition_for(shape.key_serde.serialize(key), len(tasks))
        if not (tasks := [task for task in tasks if partition in (None, task.partition)]):
            raise StreamsError(f"no task has store {name}" + ("" if partition is None else f", partition {partition}"))
        return tasks

    def _hosts(self, task: TaskId) -> KeyQueryMetadata:
        assigned = self._environment.assigned
        members = [] if assigned is None else [member for member in assigned.members.values() if member.host]
        active = next((member.host for member in members if task in member.active), None)
        return KeyQueryMetadata(active, tuple(m.host for m in members if task in m.standby), task.partition)

    def _ask(self, name: str, shape: Any, query: Query, task: TaskId, standby: bool) -> list[Row]:
        if found := self._local(name, query, task.partition, standby):
            return found[0]
        active, standbys, _ = self._hosts(task)
        for host in filter(None, (active, *standbys) if standby else (active,)):
            if host != self._environment.settings.application_server:
                with suppress(OSError, HTTPException):
                    return self._ask_host(host, name, shape, query, task.partition, standby)
        raise StreamsError(f"store {name} is not available: task {task} is migrating, or its instance has no address")

    def _ask_host(self, host: str, name: str, shape: Any, query: Query, partition: int, standby: bool) -> list[Row]:
        connection = HTTPConnection(host, timeout=TIMEOUT_S)
        try:
            path = f"/stores/{quote(name, safe='')}?partition={partition}&standby={int(standby)}"
            connection.request("POST", path, encode_query(shape, query))
            response = connection.getresponse()
            data = response.read()
            if response.status != 200:
                raise StreamsError(f"{host}: {data.decode(errors='replace')}")
            return decode_rows(shape, data)
        finally:
            connection.close()


class QueryServer:
    """Serves the stores of an instance at its `application.server`."""

    def __init__(self, address: str, interactive: Interactive, local: Local, status: Callable[[], object]) -> None:
        """Raises OSError, ValueError for an address that is not host:port."""
        host, _, port = address.rpartition(":")
        self._server = ThreadingHTTPServer((host.strip("[]"), int(port)), _handler(interactive, local, status))
        self._server.daemon_threads = True
        self._thread = threading.Thread(
            target=self._server.serve_forever, args=(0.1,), name="ottla-streams-queries", daemon=True
        )
        self._thread.start()

    def close(self) -> None:
        self._server.shutdown()
        self._server.server_close()
        self._thread.join()


def _query_of(shape: Any, key: str | None, options: dict[str, str]) -> Query:
    """The query that a GET means for this kind of store. Raises ValueError, TypeError."""

    def typed(text: str | None) -> Any:
        if text is None:
            return None
        with suppress(ValueError, TypeError, AttributeError):  # a number, or a key that is JSON
            if shape.key_serde.deserialize(shape.key_serde.serialize(parsed := json.loads(text))) == parsed:
                return parsed
        return shape.key_serde.deserialize(text.encode())

    times: dict[str, Any] = {name: int(options[name]) for name in ("first_ms", "last_ms") if name in options}
    if isinstance(shape, WindowStore | SessionStore):
        return WindowQuery(key=typed(key), **times)
    if key is None:
        reverse = options.get("reverse") in ("1", "true")
        return RangeQuery(first=typed(options.get("first")), last=typed(options.get("last")), reverse=reverse)
    if times:
        return VersionsQuery(key=typed(key), **times)
    return KeyQuery(key=typed(key), as_of_ms=int(options["as_of_ms"]) if "as_of_ms" in options else None)


def _handler(interactive: Interactive, local: Local, status: Callable[[], object]) -> type[BaseHTTPRequestHandler]:
    class Handler(BaseHTTPRequestHandler):
        timeout = TIMEOUT_S

        def do_POST(self) -> None:
            name, _, options = self._place()
            size = int(self.headers.get("Content-Length") or 0)
            if not 0 < size <= QUERY_BYTES_MAX:
                self._say(413, b"a query is smaller")
                return
            data = self.rfile.read(size)

            def respond() -> bytes:
                shape = interactive.shape(name)
                standby = options.get("standby") == "1"
                found = local(name, decode_query(shape, data), int(options["partition"]), standby)
                if not found:
                    raise StreamsError(f"store {name} is not here")
                return encode_rows(shape, found[0])

            self._respond(respond)

        def do_GET(self) -> None:
            if urlsplit(self.path).path == "/status":
                self._say(200, json.dumps(status()).encode())
                return
            name, key, options = self._place()

            def respond() -> bytes:
                query = _query_of(interactive.shape(name), key, options)
                found = interactive.query(name, query, standby=options.get("standby") in ("1", "true"))
                rows = [{"key": row[0], "value": row[1]} for row in found]
                return json.dumps(rows, default=str).encode()

            self._respond(respond)

        def _place(self) -> tuple[str, str | None, dict[str, str]]:
            url = urlsplit(self.path)
            parts = [unquote(part) for part in url.path.split("/")[1:]]
            options = {name: values[0] for name, values in parse_qs(url.query).items()}
            if len(parts) not in (2, 3) or parts[0] != "stores":
                return "", None, options
            return parts[1], parts[2] if len(parts) == 3 else None, options

        def _respond(self, respond: Callable[[], bytes]) -> None:
            try:
                self._say(200, respond())
            except StreamsError as error:
                self._say(404, str(error).encode())
            except (ValueError, KeyError, TypeError) as error:
                self._say(400, f"this is no query: {error}".encode())

        def _say(self, status: int, body: bytes) -> None:
            self.send_response(status)
            self.send_header("Content-Type", "application/json" if status == 200 else "text/plain; charset=utf-8")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, format: str, *arguments: Any) -> None:
            """Say nothing."""

    return Handler
