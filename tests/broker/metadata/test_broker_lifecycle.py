"""Which controller errors a broker retries, and which are fatal."""

from __future__ import annotations

import uuid
from types import SimpleNamespace
from typing import Any

import pytest
import trio
import trio.testing

from ottla._protocol.messages.broker_heartbeat import BrokerHeartbeatResponse
from ottla._protocol.messages.broker_registration import BrokerRegistrationRequest, BrokerRegistrationResponse
from ottla.broker.metadata.lifecycle import BrokerLifecycle
from ottla.errors import ErrorCode, KafkaError


class Controller:
    """Returns scripted responses in order, and raises those that are errors."""

    def __init__(self, *responses: object) -> None:
        self.responses = list(responses)
        self.requested: list[str] = []

    async def handle(self, request: Any) -> Any:
        await trio.lowlevel.checkpoint()
        self.requested.append("register" if isinstance(request, BrokerRegistrationRequest) else "heartbeat")
        response = self.responses.pop(0)
        if isinstance(response, Exception):
            raise response
        return response


def start(controller: Controller) -> BrokerLifecycle:
    lifecycle = BrokerLifecycle(
        controller,
        SimpleNamespace(image=SimpleNamespace(offset=9), wait_published=trio.sleep),  # type: ignore[arg-type]
        node_id=1,
        incarnation_id=uuid.UUID(int=1),
        cluster_id="c",
        directory_ids=(),
        endpoints=(),
        rack=None,
        heartbeat_interval_ms=2000,
    )

    async def main() -> None:
        await lifecycle.register()
        await lifecycle.unfence()

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    return lifecycle


def rejected(code: ErrorCode) -> BrokerRegistrationResponse:
    return BrokerRegistrationResponse(error_code=code)


REGISTERED = BrokerRegistrationResponse(broker_epoch=5)
SERVING = BrokerHeartbeatResponse(is_caught_up=True, is_fenced=False)


def test_transient_errors_are_retried() -> None:
    duplicate = rejected(ErrorCode.DUPLICATE_BROKER_REGISTRATION)
    controller = Controller(duplicate, KafkaError(ErrorCode.NOT_CONTROLLER), duplicate, REGISTERED, SERVING)
    assert start(controller).broker_epoch == 5


@pytest.mark.parametrize(
    ("code", "text"),
    [
        (ErrorCode.UNSUPPORTED_VERSION, "feature levels"),
        (ErrorCode.INCONSISTENT_CLUSTER_ID, "belong to another cluster"),
    ],
)
def test_a_permanent_error_fails_startup(code: ErrorCode, text: str) -> None:
    """A remote controller returns only an error code; one in this process adds a message."""
    with pytest.raises(KafkaError, match=text):
        start(Controller(rejected(code)))
    with pytest.raises(KafkaError, match="said here"):
        start(Controller(KafkaError(code, "said here")))


def test_records_too_large_for_a_batch_fail_startup() -> None:
    with pytest.raises(KafkaError, match="too many"):
        start(Controller(REGISTERED, KafkaError(ErrorCode.MESSAGE_TOO_LARGE, "too many")))


def test_a_broker_that_is_unregistered_during_startup_registers_again() -> None:
    forgotten = BrokerHeartbeatResponse(error_code=ErrorCode.BROKER_ID_NOT_REGISTERED)
    controller = Controller(REGISTERED, forgotten, REGISTERED, SERVING)
    start(controller)
    assert controller.requested == ["register", "heartbeat", "register", "heartbeat"]
