"""Request dispatch: decode, authorize, call the API's handler, and encode the response."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache, partial
from inspect import iscoroutinefunction
from time import monotonic_ns
from types import CoroutineType
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol
from weakref import WeakValueDictionary

import trio
from msgspec.structs import replace

from ottla._protocol.codec import request_decoder, response_class
from ottla._protocol.errors import MalformedMessage
from ottla._protocol.header import encode_response_frame, response_frame_encoder
from ottla._protocol.messages.api_versions import ApiVersion, ApiVersionsResponse
from ottla._protocol.schema import message_shape
from ottla._protocol.versions import API_VERSIONS, ApiKey
from ottla.broker.clock import instant, now_ms
from ottla.broker.network.amplification import CHECKED, amplification_error
from ottla.broker.network.connection import NEEDS_TASK, CloseConnection, Connection, NeedsTask, Response
from ottla.broker.network.context import Access, RequestContext, Verdict
from ottla.broker.network.decoding import LARGE_BYTES_MIN, SMALL_ITEMS_MAX, decode_if_small, decode_large, string_error
from ottla.broker.network.forwarding import SERVED, Served
from ottla.broker.network.handlers import NATIVE, Handler, Handlers, respond
from ottla.broker.network.pending_reply import Get, PendingReply
from ottla.broker.network.time_slices import SLICE_NS, ClientWork, offload
from ottla.broker.observability.event_log import EventLog
from ottla.broker.observability.metrics import Metrics
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla._native import Request

log = EventLog("dispatch")


class RequestQuotas(Protocol):
    @property
    def is_enabled(self) -> bool:
        """Whether any quota is defined."""

    def on_request(self, principal: str, client_id: str | None, *, duration_us: int, now_ms: int) -> int:
        """Record the time that a request took. Returns the client's throttle time in ms."""


class _SyncRoute(NamedTuple):
    """One version of an API whose handler is a plain function."""

    api: ApiKey
    decode: Callable[[bytes], Any]
    handler: Handler


class Dispatcher:
    """Handles the requests that the data plane passes to Python."""

    def __init__(self, handlers: Handlers, access: Access, quotas: RequestQuotas, metrics: Metrics) -> None:
        self._handlers = handlers
        self._access = access
        self._quotas = quotas
        self._metrics = metrics
        self._routes = {int(api): (api, *span) for api, span in handlers.versions().items() if api not in NATIVE}
        self._sync_routes: dict[tuple[int, int], _SyncRoute] = {}
        """The routes that need no task, by API key and version. Each is added on its first request."""
        self._encoder = cache(lambda api, version: response_frame_encoder(api, version, partial(metrics.on_error, api)))
        self._large_requests = WeakValueDictionary[tuple[str, bool], trio.Lock]()
        """The queues of large requests to decode and authorize, by principal and by whether they are throttled."""

    def begin(self, connection: Connection, request: Request) -> Response | PendingReply | NeedsTask:
        """Handle a request without a task, if its handler returns a response or a `PendingReply` synchronously.

        Starting a task costs more than handling a whole heartbeat.
        """
        _, key, version, correlation_id, client_id, body = request
        route = self._sync_routes.get((key, version))
        if route is None or len(body) >= LARGE_BYTES_MIN or connection.authenticator is not None:
            return NEEDS_TASK
        api, decode, handler = route
        started_ns = monotonic_ns()
        try:
            message = decode(body)
        except MalformedMessage as error:
            return NEEDS_TASK if len(body) > SMALL_ITEMS_MAX else self._malformed(error)
        context = RequestContext(self._access, connection, api, version, client_id, instant(), is_immediate=True)
        try:
            response = self._handle(handler, context, message)
        except Exception as error:
            self._throttle(context, monotonic_ns() - started_ns)
            return self._encode(context, correlation_id, self._failed(context, error, started_ns))
        self._throttle(context, monotonic_ns() - started_ns)
        if isinstance(response, NeedsTask):
            return NEEDS_TASK
        if isinstance(response, PendingReply):
            return response.then(partial(self._finish, context, request, started_ns))
        self._count(context, started_ns)
        return self._encode_and_notify(context, request, response)

    async def __call__(self, connection: Connection, request: Request) -> Response:
        """Handle any request in a task."""
        if request[1] == ApiKey.SASL_HANDSHAKE:
            connection.authenticate_again()
        if connection.authenticator is not None:
            return await connection.authenticator.respond(
                connection, request, partial(self._serve, connection, request)
            )
        return await self._serve(connection, request)

    async def _serve(self, connection: Connection, request: Request) -> Response:
        """Handle a request from an authenticated client, or one that needs no authentication."""
        _, key, version, correlation_id, client_id, _ = request
        route = self._routes.get(key)
        if route is None:
            return CloseConnection(f"API key {key} is unknown")
        api, low, high = route
        if not low <= version <= high:
            return unsupported(api, version, correlation_id)
        handler = self._handlers[api]
        # SaslHandshake gets no synchronous route, because `__call__` must see every handshake.
        if not iscoroutinefunction(handler) and api is not ApiKey.SASL_HANDSHAKE:
            self._sync_routes[key, version] = _SyncRoute(api, request_decoder(api, version, SMALL_ITEMS_MAX), handler)
        context = RequestContext(self._access, connection, api, version, client_id, instant())
        work = ClientWork(connection.principal, is_urgent=connection.is_node(client_id))
        return await work.run(partial(self._serve_in_slices, work, handler, context, request))

    async def _serve_in_slices(
        self, work: ClientWork, handler: Handler, context: RequestContext, request: Request
    ) -> Response:
        started_ns = monotonic_ns()
        try:
            message, verdict = await self._authorize(work, context, request[5])
            allowed = message if verdict is None else verdict.request
            if (
                context.api in CHECKED
                and allowed is not None
                and (excess := await offload(partial(amplification_error, context.api, allowed)))
            ):
                verdict = self._access.reject(context, message, excess)
            if work.is_large:
                await work.next_slice()
            context.now = instant()
            response = await self._respond(handler, context, message, verdict)
            self._count(context, started_ns)
        except MalformedMessage as error:
            response = self._malformed(error)
        except Exception as error:
            response = self._failed(context, error, started_ns)
        self._throttle(context, work.take_worked_ns())
        encoded = await offload(partial(self._encode, context, request[3], response))
        if (encoding_ns := work.take_worked_ns()) >= SLICE_NS:
            self._throttle(context, encoding_ns)  # too late to throttle this response, so it affects the next one
        return encoded

    async def _authorize(self, work: ClientWork, context: RequestContext, body: bytes) -> tuple[Any, Verdict | None]:
        """Decode and authorize a request.

        The large requests of a principal pass one at a time, each within the request quota. Otherwise, a client could
        start one on each of many connections before the first is counted.
        """
        if (message := decode_if_small(context.api, context.version, body)) is not None:
            return message, self._access.check(context, message)
        if context.connection.is_node(context.client_id):
            return await self._authorize_large(work, context, body)
        principal = context.connection.principal
        async with self._large_requests.setdefault((principal, False), trio.Lock()):
            if not self._charge(context, 0):
                return await self._authorize_large(work, context, body)
        # A throttled request waits on a second lock, so that it does not delay the principal's other clients, which may
        # have different quotas.
        async with self._large_requests.setdefault((principal, True), trio.Lock()):
            await trio.sleep(self._charge(context, 0) / 1000)
            return await self._authorize_large(work, context, body)

    async def _authorize_large(
        self, work: ClientWork, context: RequestContext, body: bytes
    ) -> tuple[Any, Verdict | None]:
        try:
            message = await decode_large(work, context.api, context.version, body)
            if len(body) >= LARGE_BYTES_MIN and (error := await offload(partial(string_error, message))):
                return message, self._access.reject(context, message, error)
            return message, await offload(partial(self._access.check, context, message))
        finally:
            self._charge(context, work.take_worked_ns())

    def _handle(self, handler: Handler, context: RequestContext, message: Any) -> Any:
        """Call a plain handler with the authorized part of a request. The result is as for `begin`, not encoded."""
        verdict = self._access.check(context, message)
        if verdict is not None and verdict.request is None:
            return verdict.finish(None)
        response = handler(context, message if verdict is None else verdict.request)
        if isinstance(response, CoroutineType):
            response.close()
            return NEEDS_TASK
        if verdict is None:
            return response
        if isinstance(response, PendingReply):
            return response.then(lambda get: _finished(verdict, get()))
        return _finished(verdict, response)

    async def _respond(self, handler: Handler, context: RequestContext, message: Any, verdict: Verdict | None) -> Any:
        """Call any handler with the authorized part of a request, and wait for the response."""
        if self._access.authorizer is not None:
            SERVED.set(Served(context.requester(), type(message)))  # each request has a separate task
        if verdict is None:
            return await respond(handler, context, message)
        response = None if verdict.request is None else await respond(handler, context, verdict.request)
        return await offload(partial(_finished, verdict, response))

    def _encode_and_notify(self, context: RequestContext, request: Request, response: Any) -> Response:
        """Encode the response, and pass it to the handler's callback."""
        reply = self._encode(context, request[3], response)
        if context.on_response is not None and isinstance(reply, bytes):
            context.on_response(context.connection, request, reply)
        return reply

    def _finish(self, context: RequestContext, request: Request, started_ns: int, get: Get) -> Response:
        """Encode the result of a completed `PendingReply`."""
        try:
            response = get()
            self._count(context, started_ns)
        except Exception as error:
            response = self._failed(context, error, started_ns)
        return self._encode_and_notify(context, request, response)

    def _throttle(self, context: RequestContext, worked_ns: int) -> None:
        """Charge the request's processing time to the client's quota, whether or not the request has succeeded."""
        if self._quotas.is_enabled:
            context.throttle_ms = max(context.throttle_ms, self._charge(context, worked_ns))
        if context.throttle_ms:
            context.connection.mute(context.throttle_ms)  # in case the client ignores the throttle time (KIP-219)

    def _charge(self, context: RequestContext, worked_ns: int) -> int:
        """Count time toward the client's request quota, and return the throttle time in ms."""
        principal = context.connection.principal
        return self._quotas.on_request(principal, context.client_id, duration_us=worked_ns // 1000, now_ms=now_ms())

    def _malformed(self, error: MalformedMessage) -> CloseConnection:
        self._metrics.malformed_requests += 1
        return CloseConnection(str(error))

    def _failed(self, context: RequestContext, error: Exception, started_ns: int) -> Any:
        """Count a failed request, and return its error response."""
        self._count(context, started_ns, failed=True)
        api, version = context.api, context.version
        if isinstance(error, KafkaError):
            return failure(api, version, error.code, error.message)
        log.error("handler_failed", api=api.name, version=version, client_id=context.client_id, error=error)
        return failure(api, version, ErrorCode.UNKNOWN_SERVER_ERROR, None)

    def _count(self, context: RequestContext, started_ns: int, *, failed: bool = False) -> None:
        duration_us = (monotonic_ns() - started_ns) // 1000
        self._metrics.on_request(context.api, duration_us=duration_us, failed=failed)

    def _encode(self, context: RequestContext, correlation_id: int, response: Any) -> Response:
        if isinstance(response, CloseConnection):
            return response
        if context.throttle_ms and hasattr(response, "throttle_time_ms"):
            response = replace(response, throttle_time_ms=context.throttle_ms)
        api, version = context.api, context.version
        try:
            return self._encoder(api, version)(correlation_id, response)
        except Exception as error:
            log.error("response_not_encoded", api=api.name, version=version, client_id=context.client_id, error=error)
            return CloseConnection(f"the response to {api.name} cannot be encoded")


def _finished(verdict: Verdict, response: Any) -> Any:
    return response if isinstance(response, CloseConnection) else verdict.finish(response)


def unsupported(api: ApiKey, version: int, correlation_id: int) -> Response:
    """Reject an unsupported API version.

    ApiVersions gets a version 0 response with its own version range, which every client can parse (KIP-511). For any
    other API the connection is closed.
    """
    if api is not ApiKey.API_VERSIONS:
        return CloseConnection(f"{api.name} version {version} is not supported")
    low, high = API_VERSIONS[ApiKey.API_VERSIONS]
    response = ApiVersionsResponse(
        error_code=ErrorCode.UNSUPPORTED_VERSION,
        api_keys=(ApiVersion(api_key=ApiKey.API_VERSIONS, min_version=low, max_version=high),),
    )
    return encode_response_frame(ApiKey.API_VERSIONS, 0, response, correlation_id=correlation_id)


def failure(api: ApiKey, version: int, code: ErrorCode, message: str | None) -> Any:
    """Return a response with only a top-level error, or `CloseConnection` if this version has no field for it."""
    fields = {shape.name for shape in message_shape(api, version, "response").fields}
    if "error_code" not in fields:
        return CloseConnection(f"{api.name} failed with {code.name}")
    return response_class(api)(
        error_code=code, **({"error_message": message} if message and "error_message" in fields else {})
    )
