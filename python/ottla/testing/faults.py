"""Fault injection: a proxy in front of an embedded broker that fails, delays or drops selected requests.

The broker advertises only the proxy's address to clients. Requests that match no fault pass through unchanged.
"""

from __future__ import annotations

import contextlib
import difflib
import math
import socket
import struct
import threading
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, Final, Literal

import trio
from msgspec import Struct, structs

from ottla._protocol.codec import decode_request
from ottla._protocol.errors import MalformedMessage
from ottla._protocol.header import RequestFrame, decode_request_frame, decode_response_frame, encode_response_frame
from ottla._protocol.schema import StructShape, message_shape
from ottla._protocol.versions import ApiKey
from ottla.broker.network.connection import CloseConnection
from ottla.broker.network.dispatch import failure
from ottla.errors import ErrorCode, NotFoundError

__all__ = ["Fault", "Faults"]

RECEIVE_BYTES: Final = 256 * 1024
READ_ONLY: Final = frozenset(
    {
        *(ApiKey.FETCH, ApiKey.METADATA, ApiKey.LIST_OFFSETS, ApiKey.FIND_COORDINATOR, ApiKey.OFFSET_FETCH),
        *(ApiKey.OFFSET_FOR_LEADER_EPOCH, ApiKey.DESCRIBE_GROUPS, ApiKey.DESCRIBE_CONFIGS),
    }
)
"""Read-only APIs. To fail one, the proxy forwards the request and injects the error into the response."""


@dataclass(slots=True, kw_only=True, eq=False)
class Fault:
    """A scheduled fault, as returned by `Faults.fail`, `Faults.delay` and `Faults.drop`."""

    api: ApiKey
    left: int
    """The number of further requests that the fault applies to."""
    client_id: str | None
    topic: str | None
    topic_id: uuid.UUID | None
    partition: int | None
    error: ErrorCode | None = None
    delay_s: float = 0
    drops: Literal["", "request", "response"] = ""

    def matches(self, request: RequestFrame) -> bool:
        """Return whether the fault applies to a request."""
        if self.left <= 0 or request.api is not self.api or self.client_id not in (None, request.client_id):
            return False
        if self.topic is None and self.partition is None:
            return True
        message = decode_request(request.api, request.version, request.body)
        return any(
            (self.topic is None or topic in (self.topic, self.topic_id)) and self.partition in (None, partition)
            for topic, partition in _partitions(message)
        )


class Faults:
    """The fault injection API of an embedded broker or cluster, available as `broker.faults`.

    ```
    broker.faults.fail("Produce", "NOT_ENOUGH_REPLICAS", times=2)
    ```

    A request triggers at most one fault: the oldest that matches. The fault applies to the whole request, including its
    other partitions.
    """

    def __init__(self, topic_id: Callable[[str], uuid.UUID | None]) -> None:
        """Create an empty schedule. `topic_id` resolves a topic name to the id that newer clients send instead."""
        self._topic_id = topic_id
        self._lock = threading.Lock()
        self.waiting: list[Fault] = []
        """The pending faults, oldest first. A fault is removed after it has been triggered `times` times."""

    def fail(self, api: str | ApiKey, error: str | ErrorCode, *, times: int = 1, **where: Any) -> Fault:
        """Respond to the next requests of an API with an error. The requests have no effect on the broker.

        A Produce request with `acks=0` has no response, so its connection is closed instead.

        Args:
            api: An `ApiKey` or its name, such as `"OffsetCommit"` or `"OFFSET_COMMIT"`.
            error: An `ErrorCode` or its name, such as `"NOT_ENOUGH_REPLICAS"`.
            times: The number of requests to fail.
            **where: Filters that a request must match: `client_id`, `topic` and `partition`.

        Returns:
            The scheduled fault.

        Raises:
            ValueError: The API or the error is unknown, or `times` is less than 1.
            TypeError: A filter is unknown.
        """
        if isinstance(error, str) and error not in ErrorCode.__members__:
            near = difflib.get_close_matches(error.upper(), ErrorCode.__members__, n=1, cutoff=0)[0]
            raise ValueError(f"Kafka has no error {error!r}: did you mean {near!r}?")
        code = ErrorCode[error] if isinstance(error, str) else error
        return self._add(api, times, where, error=code)

    def delay(self, api: str | ApiKey, *, seconds: float, times: int = 1, **where: Any) -> Fault:
        """Delay the next requests of an API. Later requests on the same connection wait for them.

        Args:
            api: An `ApiKey` or its name, such as `"Produce"`.
            seconds: The delay of each request.
            times: The number of requests to delay.
            **where: Filters that a request must match: `client_id`, `topic` and `partition`.

        Returns:
            The scheduled fault.

        Raises:
            ValueError: The API is unknown, or `times` is less than 1.
            TypeError: A filter is unknown.
        """
        return self._add(api, times, where, delay_s=seconds)

    def drop(self, api: str | ApiKey, *, times: int = 1, is_carried_out: bool = False, **where: Any) -> Fault:
        """Drop the next requests of an API and close their connections.

        Args:
            api: An `ApiKey` or its name, such as `"Produce"`.
            times: The number of requests to drop.
            is_carried_out: If true, the broker executes the request and only the response is dropped.
            **where: Filters that a request must match: `client_id`, `topic` and `partition`.

        Returns:
            The scheduled fault.

        Raises:
            ValueError: The API is unknown, or `times` is less than 1.
            TypeError: A filter is unknown.
        """
        return self._add(api, times, where, drops="response" if is_carried_out else "request")

    def clear(self) -> None:
        """Remove all pending faults."""
        with self._lock:
            self.waiting.clear()

    def _add(self, api: str | ApiKey, times: int, where: dict[str, Any], **what: Any) -> Fault:
        if unknown := where.keys() - {"client_id", "topic", "partition"}:
            raise TypeError(f"unknown fault filter {', '.join(sorted(unknown))}: use client_id, topic or partition")
        if times < 1:
            raise ValueError(f"times={times}: must be 1 or more")
        topic, topic_id = where.get("topic"), None
        with contextlib.suppress(NotFoundError):  # the client under test may create it
            topic_id = None if topic is None else self._topic_id(topic)
        fault = Fault(
            api=_api(api),
            left=times,
            client_id=where.get("client_id"),
            topic=topic,
            topic_id=topic_id,
            partition=where.get("partition"),
            **what,
        )
        self.waiting.append(fault)
        return fault

    def take(self, request: RequestFrame) -> Fault | None:
        """Return the first fault that matches a request, if any, and count it as triggered. Called by the proxy."""
        with self._lock:
            for fault in self.waiting:
                if fault.matches(request):
                    fault.left -= 1
                    if not fault.left:
                        self.waiting.remove(fault)
                    return fault
        return None


@dataclass(frozen=True, slots=True)
class _Expected:
    """A pending response: the broker's, which `fault` may alter or drop, or one that the proxy built."""

    request: RequestFrame
    fault: Fault | None = None
    response: bytes | None = None


class FaultProxy:
    """The proxy. It binds its port when created, and forwards connections while `run` is running."""

    def __init__(self, faults: Faults, port: int) -> None:
        self._faults = faults
        self._listening = socket.create_server(("127.0.0.1", port), backlog=1024)
        self.port: Final = int(self._listening.getsockname()[1])

    def close(self) -> None:
        """Close the listening socket."""
        self._listening.close()

    async def run(self, broker_port: int) -> None:
        """Serve until cancelled."""

        async def serve(client: trio.SocketStream) -> None:
            try:
                async with client, await trio.open_tcp_stream("127.0.0.1", broker_port) as broker:
                    await self._forward(client, broker)
            except OSError:
                await client.aclose()

        self._listening.setblocking(False)
        listener = trio.SocketListener(trio.socket.from_stdlib_socket(self._listening))
        await trio.serve_listeners(serve, [listener])

    async def _forward(self, client: trio.abc.Stream, broker: trio.abc.Stream) -> None:
        send, receive = trio.open_memory_channel[_Expected](math.inf)
        async with trio.open_nursery() as nursery:

            async def forward_responses() -> None:
                frames = _Frames(broker)
                with contextlib.suppress(trio.BrokenResourceError, trio.ClosedResourceError):
                    async for expected in receive:
                        response = expected.response or await frames.next()
                        if response is None or (expected.fault is not None and expected.fault.drops):
                            break
                        if expected.fault is not None and expected.response is None:
                            response = _with_error(expected.request, response, expected.fault)
                        await client.send_all(struct.pack(">i", len(response)) + response)
                nursery.cancel_scope.cancel()

            nursery.start_soon(forward_responses)
            requests = _Frames(client)
            with contextlib.suppress(trio.BrokenResourceError, trio.ClosedResourceError, MalformedMessage, ValueError):
                while (frame := await requests.next()) is not None:
                    if not await self._take(frame, broker, send):
                        break
                else:
                    await send.aclose()  # pending responses can still be sent
                    return
            nursery.cancel_scope.cancel()

    async def _take(self, frame: bytes, broker: trio.abc.Stream, send: trio.MemorySendChannel[_Expected]) -> bool:
        """Forward a request or apply its fault. Return False if the connection must be closed."""
        request = decode_request_frame(frame)
        fault = self._faults.take(request)
        expects_response = (
            request.api is not ApiKey.PRODUCE or decode_request(request.api, request.version, request.body).acks
        )
        if fault is not None:
            await trio.sleep(fault.delay_s)
            if fault.drops == "request" or (fault.error is not None and not expects_response):
                return False  # under acks=0, a broker reports an error by closing the connection
            if fault.error is not None and request.api not in READ_ONLY:
                response = _error_response(request, fault.error)
                await send.send(_Expected(request, fault, response))
                return True
        await broker.send_all(struct.pack(">i", len(frame)) + frame)
        if expects_response:
            is_plain = fault is None or (fault.error is None and not fault.drops)
            await send.send(_Expected(request, None if is_plain else fault))
        return True


class _Frames:
    """A reader of size-prefixed frames."""

    def __init__(self, stream: trio.abc.Stream) -> None:
        self._stream = stream
        self._buffer = bytearray()

    async def next(self) -> bytes | None:
        """Return the next frame without its size prefix, or None at the end of the stream."""
        buffer = self._buffer
        while len(buffer) < 4 or len(buffer) < 4 + int.from_bytes(buffer[:4], "big"):
            if not (data := await self._stream.receive_some(RECEIVE_BYTES)):
                return None
            buffer += data
        end = 4 + int.from_bytes(buffer[:4], "big")
        frame = bytes(buffer[4:end])
        del buffer[:end]
        return frame


def _api(name: str | ApiKey) -> ApiKey:
    """Resolve an API name such as `OffsetCommit` or `OFFSET_COMMIT`."""
    if isinstance(name, ApiKey):
        return name
    wanted = name.replace("_", "").lower()
    for api in ApiKey:
        if api.name.replace("_", "").lower() == wanted:
            return api
    raise ValueError(f"Kafka has no API {name!r}: use a name such as Produce, Fetch or OffsetCommit")


def _partitions(message: Any) -> Iterator[tuple[object, int | None]]:
    """Yield the (topic name or id, partition) pairs in a request of any API."""
    for topics in (getattr(message, name, None) for name in ("topic_data", "topics")):
        for topic in topics or ():
            names = {getattr(topic, name, None) for name in ("name", "topic", "topic_id")} - {None, ""}
            rows = getattr(topic, "partition_data", None) or getattr(topic, "partitions", None) or (None,)
            for row in rows:
                found = (getattr(row, name, None) for name in ("partition", "partition_index", "index"))
                index = row if isinstance(row, int) else next((i for i in found if i is not None), None)
                yield from ((name, index) for name in names)


def _error_response(request: RequestFrame, code: ErrorCode) -> bytes:
    """Build the error response to a request that is not forwarded."""
    response = failure(request.api, request.version, code, "injected fault")
    if isinstance(response, CloseConnection):  # this response has no top-level error code
        message = decode_request(request.api, request.version, request.body)
        response = _mirrored(message_shape(request.api, request.version, "response"), message, code)
    return encode_response_frame(request.api, request.version, response, correlation_id=request.correlation_id)


def _mirrored(shape: StructShape, requested: Any, code: ErrorCode) -> Any:
    """Build a response, or a nested entry, that mirrors the request and has the error in each innermost entry."""
    is_row = isinstance(requested, Struct)
    given = structs.asdict(requested) if is_row else {}
    values: dict[str, Any] = {} if is_row else {shape.fields[0].name: requested}  # a bare name or index
    for field in shape.fields:
        if field.kind == "error_code":
            values[field.name] = code
        elif field.struct is not None and field.is_array and _has_errors(field.struct):
            rows = next((value for value in given.values() if isinstance(value, tuple) and value), ())
            values[field.name] = tuple(_mirrored(field.struct, row, code) for row in rows)
        elif field.struct is None and field.name in given:
            values[field.name] = given[field.name]
    return shape.target(**values)


def _has_errors(shape: StructShape) -> bool:
    return any(f.kind == "error_code" or (f.struct is not None and _has_errors(f.struct)) for f in shape.fields)


def _with_error(request: RequestFrame, reply: bytes, fault: Fault) -> bytes:
    """Inject the fault's error into the broker's response."""
    response = decode_response_frame(request.api, request.version, reply)
    assert fault.error is not None
    changed = _marked(response.message, fault.error)
    return encode_response_frame(request.api, request.version, changed, correlation_id=response.correlation_id)


def _marked(message: Any, code: ErrorCode) -> Any:
    """Return a copy with the error in its innermost entries, or at the top level if it has no entries."""
    changes: dict[str, Any] = {}
    for name, value in structs.asdict(message).items():
        if isinstance(value, tuple) and value and isinstance(value[0], Struct):
            rows = tuple(_marked(row, code) for row in value)
            if rows != value:
                changes[name] = rows
    if hasattr(message, "error_code") and not changes:
        changes["error_code"] = code
        if hasattr(message, "records"):
            changes["records"] = b""
    return structs.replace(message, **changes) if changes else message
