"""The handlers and the state machine reproduce every exchange recorded from Apache Kafka 4.4.0."""

from __future__ import annotations

import uuid
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing

from ottla.broker.groups.core.topic_metadata import Topics
from tests.broker.groups.group_fakes import FakeBroker, image_of
from tests.golden.group.play import TOPIC, plain, settle_order, substitute
from tests.golden.group.scenarios import SCENARIOS
from tests.golden.group.steps import Receive, Send, Wait
from tests.golden.recorded import load

GOLDEN = load(Path(__file__).parents[2] / "golden/group/kafka-4.3.1.json")
TOPIC_ID = uuid.UUID(int=0xABC)


async def replay(name: str) -> list[Any]:
    broker = FakeBroker(image_of({TOPIC: (TOPIC_ID, 2), "__consumer_offsets": (uuid.UUID(int=2), 5)}))
    names: dict[str, Any] = {"g": "golden-group", "topic": TOPIC, "topic-id": TOPIC_ID}
    responses: list[Any] = []
    sent: dict[str, tuple[Send, trio.MemoryReceiveChannel[Any]]] = {}
    async with trio.open_nursery() as nursery:
        await nursery.start(broker.coordinator.runtime.run)
        broker.coordinator.start_all()
        broker.coordinator.runtime.for_each_machine(lambda machine: machine.follow(Topics(broker.image)))
        await trio.testing.wait_all_tasks_blocked()
        for step in SCENARIOS[name]:
            match step:
                case Wait(ms):
                    await trio.sleep(ms / 1000)
                case Send():
                    sender, receiver = trio.open_memory_channel[Any](1)
                    sent[step.connection] = (step, receiver)

                    async def call(step: Send = step, sender: trio.MemorySendChannel[Any] = sender) -> None:
                        message = substitute(step.message, names)
                        response = await broker.call(step.api, step.version, message, client_id=step.client_id)
                        await sender.send(response)

                    nursery.start_soon(call)
                    await trio.testing.wait_all_tasks_blocked()
                case Receive(connection, keep):
                    requested, receiver = sent[connection]
                    with trio.fail_after(60):
                        response = await receiver.receive()
                    for kept, field in keep.items():
                        names[kept] = getattr(response, field)
                    responses.append(settle_order(requested.api, plain(response, names), names))
        nursery.cancel_scope.cancel()
    return responses


@pytest.mark.parametrize("name", SCENARIOS)
def test_responses_match_kafka(name: str) -> None:
    async def main() -> list[Any]:
        return await replay(name)

    responses = trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0.001))
    receives = [s for s in SCENARIOS[name] if isinstance(s, Receive)]
    assert len(responses) == len(receives)
    for number, (ours, kafkas) in enumerate(zip(responses, GOLDEN[name], strict=True)):
        assert ours == kafkas, f"response {number} of {name!r}"
