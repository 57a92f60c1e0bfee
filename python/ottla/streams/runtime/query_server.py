"""The HTTP server at `application.server`.

POST /stores/NAME?partition=N        a query from another instance, encoded by `ottla.streams.queries`
GET /stores                          the names and kinds of the stores
GET /stores/NAME/KEY                 the value of a key as JSON, for users and other programs
GET /stores/NAME?first=A&last=B      a range as JSON
GET /stores/NAME/KEY?first_ms=A      windows, sessions or versions; also last_ms, as_of_ms
GET /status                          topology, tasks, counts and restore progress as JSON
"""

from __future__ import annotations

import json
import math
import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final
from urllib.parse import parse_qs, unquote

import trio
from starlette.applications import Starlette
from starlette.requests import ClientDisconnect, Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Route

from ottla._http.listener import listen
from ottla._http.origin import AllowedHosts
from ottla._http.security import INSECURE, PortSecurity
from ottla._http.server import serve
from ottla.streams.errors import StreamsError
from ottla.streams.queries import KeyQuery, Query, RangeQuery, VersionsQuery, WindowQuery, decode_query, encode_rows
from ottla.streams.runtime import store_json
from ottla.streams.runtime.interactive import Interactive, Local
from ottla.streams.schema_keys import SchemaKeySerde
from ottla.streams.stores.windowed import SessionStore, WindowStore

QUERY_BYTES_MAX: Final = 1024 * 1024


class QueryServer:
    """A thread that serves the stores of an instance at `address`, which is `host:port`.

    Raises:
        OSError: The address cannot be bound.
        InvalidConfig: Other hosts could query the stores without a login.
    """

    def __init__(
        self, address: str, security: PortSecurity, interactive: Interactive, local: Local, status: Callable[[], object]
    ) -> None:
        self._interactive, self._local, self._status = interactive, local, status
        self._closed = threading.Event()
        # Unlimited: with a limit, two instances that query each other could exhaust their threads and deadlock.
        self._limiter = trio.CapacityLimiter(math.inf)
        host, _, port = address.rpartition(":")
        remedy = f"set ottla.bearer.token or another login, or {INSECURE}=true"
        security.check_exposure(host, service="application.server", remedy=remedy)
        arguments = (self._serve, listen(host, int(port), setting="application.server"), host, security)
        self._thread = threading.Thread(target=trio.run, args=arguments, name="ottla-streams-queries", daemon=True)
        self._thread.start()

    def close(self) -> None:
        self._closed.set()
        self._thread.join()

    async def _serve(self, listener: socket.socket, host: str, security: PortSecurity) -> None:
        async def closed() -> None:
            await trio.to_thread.run_sync(self._closed.wait, abandon_on_cancel=True)

        app = Starlette(routes=[Route("/{path:path}", self._handle, methods=["GET", "POST"])])
        hosts = AllowedHosts([host, *security.allowed_hosts], "the application's ottla.allowed.hosts")
        await serve(app, listener, allowed_hosts=hosts, max_body_bytes=QUERY_BYTES_MAX, security=security, until=closed)

    async def _handle(self, request: Request) -> Response:
        try:
            body = await request.body() if request.method == "POST" else None
            path, query = request.scope["raw_path"].decode(), request.scope["query_string"].decode()
            options = {name: values[0] for name, values in parse_qs(query, errors="surrogatepass").items()}
            content = await trio.to_thread.run_sync(
                self._execute, path, options, body, abandon_on_cancel=True, limiter=self._limiter
            )
        except StreamsError as error:
            return PlainTextResponse(str(error).encode(errors="backslashreplace"), 404)
        except (ValueError, KeyError, TypeError, OverflowError, RecursionError, ClientDisconnect) as error:
            return PlainTextResponse(f"invalid query: {error}".encode(errors="backslashreplace"), 400)
        return Response(content, media_type="application/json")

    def _execute(self, path: str, options: dict[str, str], body: bytes | None) -> bytes:
        """Return the response body for a POST, or for a GET if `body` is None. Blocking."""
        if body is None and path == "/status":
            return json.dumps(self._status()).encode()
        if body is None and path in ("/stores", "/stores/"):
            return store_json.encode({"stores": self._interactive.stores()})
        parts = [unquote(part, errors="surrogatepass") for part in path.split("/")[1:]]
        if len(parts) not in (2, 3) or parts[0] != "stores":
            raise StreamsError(f"unknown path {path}: use /status, /stores, /stores/NAME or /stores/NAME/KEY")
        name, key = parts[1], parts[2] if len(parts) == 3 else None
        shape, standby = self._interactive.shape(name), options.get("standby") in ("1", "true")
        if body is None:
            rows = self._interactive.query(name, _query_of(shape, key, options), standby=standby)
            return store_json.encode({"store": name, "rows": [store_json.row(shape, *row) for row in rows]})
        if not (found := self._local(name, decode_query(shape, body), int(options["partition"]), standby)):
            raise StreamsError(f"this instance does not host partition {options['partition']} of store {name}")
        return encode_rows(shape, found[0])


def _query_of(shape: Any, key: str | None, options: dict[str, str]) -> Query:
    """Build the query for a GET request to this kind of store. Invalid input raises ValueError or TypeError."""

    def typed(text: str | None) -> Any:
        if text is None:
            return None
        with suppress(ValueError, TypeError, AttributeError, RecursionError):  # a number, or a key that is JSON
            if shape.key_serde.deserialize(shape.key_serde.serialize(parsed := json.loads(text))) == parsed:
                return parsed
        if isinstance(shape.key_serde, SchemaKeySerde):
            return shape.key_serde.from_text(text.encode())
        return shape.key_serde.deserialize(text.encode(errors="surrogatepass"))

    def accept(*names: str) -> None:
        if unknown := sorted(options.keys() - {*names, "standby"}):
            raise ValueError(f"{unknown[0]} does not apply here: use {', '.join(names)} or standby")

    times: dict[str, Any] = {name: int(options[name]) for name in ("first_ms", "last_ms") if name in options}
    if isinstance(shape, WindowStore | SessionStore):
        accept("first_ms", "last_ms")
        return WindowQuery(key=typed(key), **times)
    if key is None:
        accept("first", "last", "reverse")
        reverse = options.get("reverse") in ("1", "true")
        return RangeQuery(first=typed(options.get("first")), last=typed(options.get("last")), reverse=reverse)
    if times:
        accept("first_ms", "last_ms")
        return VersionsQuery(key=typed(key), **times)
    accept("as_of_ms", "first_ms", "last_ms")
    return KeyQuery(key=typed(key), as_of_ms=int(options["as_of_ms"]) if "as_of_ms" in options else None)
