"""Ottla allows and denies what Apache Kafka does, with the same errors, for each API and kind of principal."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import pytest

from ottla.testing.broker import EmbeddedBroker
from tests.golden.authorization.scenario import KINDS, RECORDING, REJECTIONS, SETTINGS, World
from tests.golden.lab import differences

DEVIATIONS: Final = {
    "users": "Kafka fails over its own rejection, and gives no response",
}
"""Intentional differences by request, with the reason."""

CHANGING: Final = ("token_id", "expiry_timestamp_ms", "issue_timestamp_ms", "max_timestamp_ms")
"""Fields whose values differ in each run."""


def comparable(response: Any) -> Any:
    """Drop what does not depend on the principal. Topic defaults have separate tests."""
    if isinstance(response, list):
        return [comparable(item) for item in response]
    if not isinstance(response, dict):
        return response
    hidden = {key: "<some>" for key in (*CHANGING, "configs") if response.get(key)}
    return {key: comparable(value) for key, value in response.items()} | hidden


def _world(tmp_path_factory: pytest.TempPathFactory) -> Iterator[World]:
    settings = SETTINGS | {
        "listeners": "PLAINTEXT://127.0.0.1:0,LOGIN://127.0.0.1:0",
        "node.id": "1",
        "share.coordinator.state.topic.num.partitions": "1",
        "offsets.topic.num.partitions": "4",
        "transaction.state.log.num.partitions": "4",
    }
    data_dir: Path = tmp_path_factory.mktemp("authorization") / "data"
    with EmbeddedBroker(data_dir, settings=settings) as broker:
        world = World(("127.0.0.1", broker.ready.listeners["LOGIN"].port))
        yield world
        world.close()


world = pytest.fixture(_world, scope="module", name="world")
other_world = pytest.fixture(_world, scope="module", name="other_world")


def test_the_remaining_apis_reject_as_kafka_does(other_world: World) -> None:
    found = {kind: other_world.rejections(kind) for kind in KINDS}
    expected = json.loads(REJECTIONS.read_text())
    # These groups do not exist, and Kafka then reports no topics. Ottla checks the topics first.
    for kind, whose in (("banned", "own"), ("banned", "other"), ("owner", "other")):
        expected[kind][f"DELETE_SHARE_GROUP_OFFSETS {whose}"] = ["TOPIC_AUTHORIZATION_FAILED"]
    different = list(differences(expected, found, ""))
    assert not different, "\n".join(different)


@pytest.mark.parametrize("kind", KINDS)
def test_responses_to_a_principal_match_kafka(world: World, kind: str) -> None:
    expected = json.loads(RECORDING.read_text())[kind]
    found = json.loads(json.dumps(world.responses(kind)))
    different = [
        line
        for title in expected
        if title not in DEVIATIONS
        for line in differences(comparable(expected[title]), comparable(found[title]), f"/{title}")
    ]
    assert not different, "\n".join(different)
