"""From an owed request to its answer: decode, call the handler of its API, encode.

`ADVERTISED` is what ApiVersions names: the APIs with a handler here and the two that the native session serves.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from inspect import iscoroutinefunction
from time import monotonic_ns
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import trio

from ottla._protocol.codec import decode_request, request_decoder, response_class
from ottla._protocol.errors import MalformedMessage
from ottla._protocol.header import encode_response_frame, response_frame_encoder
from ottla._protocol.messages.api_versions import ApiVersion, ApiVersionsResponse
from ottla._protocol.schema import message_shape
from ottla._protocol.versions import API_VERSIONS, ApiKey
from ottla.broker.clock import instant
from ottla.broker.network.connection import NEEDS_TASK, Answer, Connection, NeedsTask, Refuse
from ottla.broker.network.context import Broker, RequestContext
from ottla.broker.network.handlers import FAMILY_OF, Handler, handler_of, respond
from ottla.broker.network.pending_reply import Get, PendingReply
from ottla.broker.observability.event_log import EventLog
from ottla.broker.security.client_quotas import Timed
from ottla.broker.security.core.authorization import Verdict
from ottla.broker.security.forwarding import SERVED, Served
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla._native import Request

log = EventLog("dispatch")

NATIVE: Final = (ApiKey.PRODUCE, ApiKey.FETCH)
LARGE_BYTES_MIN: Final = 64 * 1024
"""Requests of this size may take long to decode, and their responses to encode: a thread does both."""
LARGE_REQUESTS_MAX: Final = 2
"""So many of them at a time."""
ADVERTISED: Final[Mapping[ApiKey, tuple[int, int]]] = {
    api: versions for api, versions in API_VERSIONS.items() if api in FAMILY_OF or api in NATIVE
}


class _Quick(NamedTuple):
    """One version of an API whose handler is a plain function."""

    api: ApiKey
    decode: Callable[[bytes], Any]
    handler: Handler


class Dispatcher:
    """Answers the requests that sessions hand to Python."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._routes: dict[int, tuple[ApiKey, int, int]] = {int(api): (api, *ADVERTISED[api]) for api in FAMILY_OF}
        self._quick: dict[tuple[int, int], _Quick] = {}
        """By key and version, those that were asked before."""
        self._threads = trio.CapacityLimiter(LARGE_REQUESTS_MAX)

    def begin(self, connection: Connection, request: Request) -> Answer | PendingReply | NeedsTask:
        """Answer a request if its handler need not wait, or can be called back.

        A task costs more than all of a heartbeat, so what can do without has none.
        """
        _, key, version, correlation_id, client_id, body = request
        quick = self._quick.get((key, version))
        if quick is None or len(body) >= LARGE_BYTES_MIN or connection.gate is not None:
            return NEEDS_TASK
        api, decode, handler = quick
        try:
            message = decode(body)
        except MalformedMessage as error:
            return self._malformed(error)
        context = RequestContext(self._broker, connection, api, version, client_id, instant())
        started_ns = monotonic_ns()
        try:
            response = self._handle(handler, context, message)
            self._throttle(context, monotonic_ns() - started_ns)
        except Exception as error:
            return self._encode(context, correlation_id, self._failed(context, error, started_ns))
        if isinstance(response, PendingReply):
            return response.then(partial(self._finish, context, request, started_ns))
        self._count(context, started_ns)
        return self._answer(context, request, response)

    async def __call__(self, connection: Connection, request: Request) -> Answer:
        """Answer a request, whatever it takes."""
        if request[1] == ApiKey.SASL_HANDSHAKE:
            connection.authenticate_again()
        if connection.gate is not None:
            return await connection.gate.answer(connection, request, partial(self._serve, connection, request))
        return await self._serve(connection, request)

    async def _serve(self, connection: Connection, request: Request) -> Answer:
        """Answer a request of a client that is let in, or that anybody may ask."""
        _, key, version, correlation_id, client_id, body = request
        route = self._routes.get(key)
        if route is None:
            return Refuse(f"API key {key} is unknown")
        api, low, high = route
        if not low <= version <= high:
            return unsupported(api, version, correlation_id)
        try:
            message = await self._aside(body, partial(decode_request, api, version, body))
        except MalformedMessage as error:
            return self._malformed(error)
        handler = handler_of(api)
        if not iscoroutinefunction(handler) and api is not ApiKey.SASL_HANDSHAKE:  # `__call__` must see each
            self._quick[key, version] = _Quick(api, request_decoder(api, version), handler)
        context = RequestContext(self._broker, connection, api, version, client_id, instant())
        started_ns = monotonic_ns()
        try:
            work = Timed(self._respond(handler, context, message))
            response = await work
            self._throttle(context, work.worked_ns)
            self._count(context, started_ns)
        except Exception as error:
            response = self._failed(context, error, started_ns)
        answer: Answer = await self._aside(body, partial(self._encode, context, correlation_id, response))
        return answer

    def _handle(self, handler: Handler, context: RequestContext, message: Any) -> Any:
        """The response of a handler that is a plain function, or PendingReply, to as much as the client may ask for."""
        verdict = self._broker.access.check(context, message)
        if verdict is None:
            return handler(context, message)
        if verdict.request is None:
            return verdict.finish(None)
        response = handler(context, verdict.request)
        if isinstance(response, PendingReply):
            return response.then(lambda get: _finished(verdict, get()))
        return _finished(verdict, response)

    async def _respond(self, handler: Handler, context: RequestContext, message: Any) -> Any:
        """The same of any handler, once it is there."""
        if self._broker.access.authorizer is not None:
            SERVED.set(Served(context.requester(), type(message)))  # each request has a task of its own
        verdict = self._broker.access.check(context, message)
        if verdict is None:
            return await respond(handler, context, message)
        if verdict.request is None:
            return verdict.finish(None)
        return _finished(verdict, await respond(handler, context, verdict.request))

    def _answer(self, context: RequestContext, request: Request, response: Any) -> Answer:
        """The answer; it may be the last of its kind that is made here."""
        answer = self._encode(context, request[3], response)
        if context.stands is not None and isinstance(answer, bytes):
            self._broker.coordinator.standing.let_stand(context.stands, context.connection, request, answer)
        return answer

    def _finish(self, context: RequestContext, request: Request, started_ns: int, get: Get) -> Answer:
        """The answer out of what a handler could not have at once."""
        try:
            response = get()
            self._count(context, started_ns)
        except Exception as error:
            response = self._failed(context, error, started_ns)
        return self._answer(context, request, response)

    def _throttle(self, context: RequestContext, worked_ns: int) -> None:
        """Count the time that a request took for its client's quota."""
        wait_ms = self._broker.quotas.on_request(
            context.connection.principal, context.client_id, duration_us=worked_ns // 1000, now_ms=context.now.now_ms
        )
        context.throttle_ms = max(context.throttle_ms, wait_ms)

    def _malformed(self, error: MalformedMessage) -> Refuse:
        self._broker.metrics.malformed_requests += 1
        return Refuse(str(error))

    def _failed(self, context: RequestContext, error: Exception, started_ns: int) -> Any:
        """The response that tells of an error, which is counted."""
        self._count(context, started_ns, failed=True)
        api, version = context.api, context.version
        if isinstance(error, KafkaError):
            return failure(api, version, error.code, error.message)
        log.error("handler_failed", api=api.name, version=version, client_id=context.client_id, error=error)
        return failure(api, version, ErrorCode.UNKNOWN_SERVER_ERROR, None)

    def _count(self, context: RequestContext, started_ns: int, *, failed: bool = False) -> None:
        duration_us = (monotonic_ns() - started_ns) // 1000
        self._broker.metrics.on_request(context.api, duration_us=duration_us, failed=failed)

    @staticmethod
    def _encode(context: RequestContext, correlation_id: int, response: Any) -> Answer:
        if isinstance(response, Refuse):
            return response
        if context.throttle_ms:
            # The client is told, and kept waiting if it does not listen (KIP-219).
            context.connection.mute(context.throttle_ms)
            if hasattr(response, "throttle_time_ms"):
                response = replace(response, throttle_time_ms=context.throttle_ms)
        api, version = context.api, context.version
        try:
            return response_frame_encoder(api, version)(correlation_id, response)
        except Exception as error:
            log.error("response_not_encoded", api=api.name, version=version, client_id=context.client_id, error=error)
            return Refuse(f"the response to {api.name} cannot be encoded")

    async def _aside(self, body: bytes, work: Callable[[], Any]) -> Any:
        """Do work whose length follows from a request's size where it holds nobody else up."""
        if len(body) < LARGE_BYTES_MIN:
            return work()
        return await trio.to_thread.run_sync(work, limiter=self._threads)


def _finished(verdict: Verdict, response: Any) -> Any:
    return response if isinstance(response, Refuse) else verdict.finish(response)


def unsupported(api: ApiKey, version: int, correlation_id: int) -> Answer:
    """ApiVersions is answered in version 0, with the range of itself: all that any client can read (KIP-511)."""
    if api is not ApiKey.API_VERSIONS:
        return Refuse(f"{api.name} version {version} is not supported")
    low, high = API_VERSIONS[ApiKey.API_VERSIONS]
    response = ApiVersionsResponse(
        error_code=ErrorCode.UNSUPPORTED_VERSION,
        api_keys=(ApiVersion(api_key=ApiKey.API_VERSIONS, min_version=low, max_version=high),),
    )
    return encode_response_frame(ApiKey.API_VERSIONS, 0, response, correlation_id=correlation_id)


def failure(api: ApiKey, version: int, code: ErrorCode, message: str | None) -> Any:
    """A response that says only that the whole request failed; Refuse where this version has no place for that."""
    fields = {shape.name for shape in message_shape(api, version, "response").fields}
    if "error_code" not in fields:
        return Refuse(f"{api.name} failed with {code.name}")
    return response_class(api)(
        error_code=code, **({"error_message": message} if message and "error_message" in fields else {})
    )
