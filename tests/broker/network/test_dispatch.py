"""When a handler fails, its client gets a response or a closed connection, and other clients are unaffected."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
import trio

from ottla._protocol.codec import encode_request
from ottla._protocol.header import decode_response_frame
from ottla._protocol.messages.heartbeat import HeartbeatRequest, HeartbeatResponse
from ottla._protocol.messages.metadata import MetadataRequest
from ottla._protocol.versions import ApiKey
from ottla.broker.network.connection import NEEDS_TASK, CloseConnection, NeedsTask, Response
from ottla.broker.network.decoding import LARGE_BYTES_MIN
from ottla.broker.network.dispatch import Dispatcher, failure
from ottla.broker.network.handlers import Handler, Handlers
from ottla.broker.network.pending_reply import PendingReply
from ottla.broker.observability.metrics import Metrics
from ottla.errors import ErrorCode, KafkaError

OPEN: Any = SimpleNamespace(authorizer=None, check=lambda *_: None, is_enabled=False, on_request=lambda *_, **__: 0)
"""No authorization and no quotas."""
CLIENT: Any = SimpleNamespace(authenticator=None, principal="User:ANONYMOUS", is_node=lambda _: False)


def dispatcher_of(api: ApiKey, handler: Handler, metrics: Metrics) -> Dispatcher:
    handlers = Handlers()
    handlers.register(api)(lambda: SimpleNamespace(**{f"handle_{api.name.lower()}": handler}))
    return Dispatcher(handlers, OPEN, OPEN, metrics)


def response_to(outcome: Any, *, api: ApiKey = ApiKey.HEARTBEAT, version: int = 4) -> Response:
    """Call a handler of `api` that returns `outcome`, or raises it if it is an exception."""

    async def handler(_context: Any, _request: Any) -> Any:
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    message = HeartbeatRequest() if api is ApiKey.HEARTBEAT else MetadataRequest()
    request = (1, int(api), version, 7, "client", encode_request(api, version, message))
    return trio.run(dispatcher_of(api, handler, Metrics()), CLIENT, request)


def heartbeat_code(found: Response | PendingReply | NeedsTask) -> ErrorCode:
    assert isinstance(found, bytes)
    response: HeartbeatResponse = decode_response_frame(ApiKey.HEARTBEAT, 4, found).message
    return response.error_code


def test_a_kafka_error_becomes_the_response_error_code() -> None:
    found = response_to(KafkaError(ErrorCode.NOT_COORDINATOR))
    assert heartbeat_code(found) is ErrorCode.NOT_COORDINATOR


def test_a_bug_becomes_an_unknown_server_error() -> None:
    assert heartbeat_code(response_to(RuntimeError("a bug"))) is ErrorCode.UNKNOWN_SERVER_ERROR


def test_a_bug_closes_the_connection_if_the_response_has_no_error_field() -> None:
    found = response_to(RuntimeError("a bug"), api=ApiKey.DESCRIBE_LOG_DIRS, version=1)
    assert isinstance(found, CloseConnection)


def test_an_unencodable_response_closes_the_connection() -> None:
    assert isinstance(response_to(HeartbeatResponse(throttle_time_ms=2**40)), CloseConnection)


def test_a_failure_includes_its_message_if_the_response_has_a_field_for_it() -> None:
    assert failure(ApiKey.DESCRIBE_CLUSTER, 0, ErrorCode.INVALID_REQUEST, "why").error_message == "why"
    assert isinstance(failure(ApiKey.CREATE_TOPICS, 7, ErrorCode.INVALID_REQUEST, "why"), CloseConnection)


class Quick:
    """A dispatcher with one synchronous handler that is already loaded."""

    def __init__(self, outcome: Any) -> None:
        self.outcome: Any = HeartbeatResponse()
        self.metrics = Metrics()
        self.dispatcher = dispatcher_of(ApiKey.HEARTBEAT, self._handle, self.metrics)
        assert self.begin() is NEEDS_TASK  # the first request imports the handler module in the background
        assert heartbeat_code(trio.run(self.dispatcher, CLIENT, self.request())) is ErrorCode.NONE
        self.outcome = outcome

    def _handle(self, _context: Any, _request: Any) -> Any:
        if isinstance(self.outcome, Exception):
            raise self.outcome
        return self.outcome

    @staticmethod
    def request(body: bytes | None = None, version: int = 4) -> Any:
        if body is None:
            body = encode_request(ApiKey.HEARTBEAT, 4, HeartbeatRequest())
        return (1, int(ApiKey.HEARTBEAT), version, 7, "client", body)

    def begin(self, body: bytes | None = None, version: int = 4) -> Response | PendingReply | NeedsTask:
        return self.dispatcher.begin(CLIENT, self.request(body, version))


def test_a_synchronous_handler_that_returns_a_coroutine_runs_again_in_a_task() -> None:
    ran = []

    async def wait() -> HeartbeatResponse:
        ran.append(True)
        await trio.lowlevel.checkpoint()
        return HeartbeatResponse(error_code=ErrorCode.REBALANCE_IN_PROGRESS)

    quick = Quick(wait())
    assert quick.begin() is NEEDS_TASK
    assert not ran
    quick.outcome = wait()
    assert heartbeat_code(trio.run(quick.dispatcher, CLIENT, quick.request())) is ErrorCode.REBALANCE_IN_PROGRESS
    assert quick.metrics.apis[ApiKey.HEARTBEAT].requests == 2


def test_a_synchronous_handler_responds_immediately() -> None:
    quick = Quick(HeartbeatResponse(error_code=ErrorCode.REBALANCE_IN_PROGRESS))
    found = quick.begin()
    assert not isinstance(found, PendingReply)
    assert heartbeat_code(found) is ErrorCode.REBALANCE_IN_PROGRESS
    assert quick.metrics.apis[ApiKey.HEARTBEAT].requests == 2


def test_a_synchronous_handler_may_defer_its_response() -> None:
    def fail() -> HeartbeatResponse:
        raise KafkaError(ErrorCode.NOT_COORDINATOR)

    later = PendingReply(lambda: None)
    quick = Quick(later)
    assert quick.begin() is later
    assert quick.metrics.apis[ApiKey.HEARTBEAT].requests == 1
    responses: list[Response] = []
    later.then(lambda get: responses.append(get()))
    later.complete(fail)
    assert heartbeat_code(responses[0]) is ErrorCode.NOT_COORDINATOR
    assert quick.metrics.apis[ApiKey.HEARTBEAT].errors == 1


@pytest.mark.parametrize(
    ("outcome", "code"),
    [
        (KafkaError(ErrorCode.NOT_COORDINATOR), ErrorCode.NOT_COORDINATOR),
        (RuntimeError("a bug"), ErrorCode.UNKNOWN_SERVER_ERROR),
    ],
)
def test_a_failing_synchronous_handler_responds_immediately(outcome: Exception, code: ErrorCode) -> None:
    found = Quick(outcome).begin()
    assert not isinstance(found, PendingReply)
    assert heartbeat_code(found) is code


def test_an_undecodable_request_is_rejected_immediately() -> None:
    quick = Quick(HeartbeatResponse())
    assert isinstance(quick.begin(b"\xff"), CloseConnection)
    assert quick.metrics.malformed_requests == 1


def test_an_unsupported_version_is_rejected() -> None:
    quick = Quick(HeartbeatResponse())
    assert quick.begin(version=99) is NEEDS_TASK
    assert isinstance(trio.run(quick.dispatcher, CLIENT, quick.request(version=99)), CloseConnection)


def test_large_requests_are_offloaded_to_a_thread() -> None:
    quick = Quick(HeartbeatResponse())
    large = encode_request(ApiKey.HEARTBEAT, 4, HeartbeatRequest(group_id="g" * LARGE_BYTES_MIN))
    assert quick.begin(large) is NEEDS_TASK
