"""How a broker detects a dead leader or its own isolation. Runs in virtual time."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from ottla._protocol.messages.describe_cluster import DescribeClusterBroker, DescribeClusterResponse
from ottla.broker.metadata import isolation
from ottla.broker.metadata.liveness import HOLD_S, LISTED_S, Liveness, needs_fenced_brokers
from ottla.broker.rpc.connection import ConnectionLost

TRIP_S = 0.001


class Peers:
    """Fake brokers, each in one state: `up`, `dead`, `silent`, or `without 1` (it has seen broker 1 fenced)."""

    listener_name = "PLAINTEXT"

    def __init__(self, **states: str) -> None:
        self.states = {int(name[1:]): state for name, state in states.items()}
        self.requests = 0

    async def request(self, broker_id: int, _api: object, _message: object) -> DescribeClusterResponse:
        state = self.states[broker_id]
        self.requests += 1
        await trio.sleep(float("inf") if state == "silent" else TRIP_S)
        if state == "dead":
            raise ConnectionLost("refused")
        return DescribeClusterResponse(brokers=(DescribeClusterBroker(broker_id=1),) * (state == "up"))


def image(*, fenced: bool = False) -> Any:
    return SimpleNamespace(brokers={2: SimpleNamespace(fenced=fenced)})


def run(peers: Any, scenario: Callable[[Liveness, trio.Nursery], Awaitable[None]]) -> None:
    async def main() -> None:
        liveness = Liveness(peers)
        liveness.on_image(image())
        async with trio.open_nursery() as nursery:
            await nursery.start(liveness.run)
            await scenario(liveness, nursery)
            nursery.cancel_scope.cancel()

    trio.run(main, clock=MockClock(autojump_threshold=0))


async def held_s(liveness: Liveness) -> float:
    began_s = trio.current_time()
    await liveness.confirm([2, -1])
    return round(trio.current_time() - began_s, 4)


def test_responses_share_one_round_trip_to_a_live_leader() -> None:
    peers = Peers(b2="up")

    async def scenario(liveness: Liveness, _: trio.Nursery) -> None:
        async with trio.open_nursery() as clients:
            for _client in range(100):
                clients.start_soon(liveness.confirm, [2])
        assert trio.current_time() <= 2 * TRIP_S
        assert peers.requests <= 2

    run(peers, scenario)


def test_a_reply_from_before_the_crash_releases_no_later_response() -> None:
    peers = Peers(b2="up")

    async def scenario(liveness: Liveness, nursery: trio.Nursery) -> None:
        async def fence() -> None:
            await trio.sleep(0.2)
            liveness.on_image(image(fenced=True))

        nursery.start_soon(liveness.confirm, [2])
        await trio.sleep(TRIP_S / 2)
        peers.states[2] = "dead"
        nursery.start_soon(fence)
        assert 0.2 <= await held_s(liveness) < 0.22
        assert liveness.just_fenced() == [2]
        await trio.sleep(LISTED_S)
        assert not liveness.just_fenced()

    run(peers, scenario)


@pytest.mark.parametrize("state", ["dead", "silent"])
def test_a_leader_that_stays_unfenced_delays_responses_once(state: str) -> None:
    peers = Peers(b2=state)

    async def scenario(liveness: Liveness, _: trio.Nursery) -> None:
        assert await held_s(liveness) == HOLD_S
        await trio.sleep(TRIP_S)
        assert await held_s(liveness) == 0
        await trio.sleep(2 * HOLD_S)
        peers.states[2] = "up"
        assert await held_s(liveness) == 0
        await trio.sleep(2 * TRIP_S)
        assert await held_s(liveness) == TRIP_S

    run(peers, scenario)


@pytest.mark.parametrize(
    ("two", "three", "disconnected_s"),
    [
        ("silent", "silent", [3.0, 3.88, 4.86, 5.97]),
        ("silent", "dead", [3.0, 3.88, 4.86, 5.97]),
        ("up", "without 1", [2.5, 2.81, 3.17, 3.56, 4.01, 4.51, 5.08, 5.72]),
        ("silent", "without 1", [2.5, 2.81, 3.17, 3.56, 4.01, 4.51, 5.08, 5.72]),
        ("up", "silent", []),
        ("dead", "dead", []),
    ],
)
def test_a_broker_without_a_controller_disconnects_clients_only_if_others_may_lead(
    two: str, three: str, disconnected_s: list[float], monkeypatch: pytest.MonkeyPatch
) -> None:
    peers: Any = Peers(b2=two, b3=three)
    found: list[float] = []

    async def rejects(broker: Any, _listener_name: str) -> bool:
        return bool(peers.states[broker.broker_id] == "dead")

    monkeypatch.setattr(isolation, "refuses_connections", rejects)
    lifecycle: Any = SimpleNamespace(node_id=1, last_response_s=0.0, wait_response=trio.sleep_forever)
    metadata: Any = SimpleNamespace(
        config=SimpleNamespace(integer=lambda _key: 2_500),
        image=SimpleNamespace(brokers={i: SimpleNamespace(broker_id=i) for i in (1, 2, 3)}),
    )

    async def main() -> None:
        with trio.move_on_after(6.2):
            await isolation.watch_isolation(lifecycle, metadata, peers, lambda: found.append(trio.current_time()))

    trio.run(main, clock=MockClock(autojump_threshold=0))
    assert found == pytest.approx(disconnected_s, abs=0.01)


@pytest.mark.parametrize(
    ("name", "version", "is_affected"),
    [
        ("librdkafka", "1.9.2", False),
        ("librdkafka", "2.8.0", False),
        ("librdkafka", "2.10.0-RC1", True),
        ("librdkafka", "3.0.0", True),
        ("librdkafka", "3.1.0-librdkafka-2.3.0", False),
        ("librdkafka", "v0.1.0", True),
        ("confluent-kafka-python", "2.16.1-rdkafka-2.16.0", True),
        ("confluent-kafka-python", "2.10.0-rdkafka-2.8.0", False),
        ("confluent-kafka-go", "2.6.1", False),
        ("confluent-kafka-javascript", "1.3.0-librdkafka-2.10.0", True),
        ("rust-rdkafka", "0.36.2", True),
        ("librdkafka", "9" * 5000 + ".1.0", True),
        ("apache-kafka-java", "4.3.1", False),
        ("unknown", "unknown", False),
    ],
    ids=lambda value: str(value)[:30],
)
def test_fenced_brokers_are_listed_only_for_librdkafka_that_removes_brokers(
    name: str, version: str, is_affected: bool
) -> None:
    assert needs_fenced_brokers(name, version) is is_affected
