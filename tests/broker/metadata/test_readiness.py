"""A broker waits for the replicas that will catch up by themselves, and for no others."""

from __future__ import annotations

import uuid
from typing import Any

import pytest

from ottla.broker.metadata.core.image import BrokerRegistration, MetadataImage, PartitionRegistration, TopicImage
from ottla.broker.metadata.core.readiness import lagging_replicas
from ottla.broker.metadata.core.records import DIRECTORY_FAILED, DIRECTORY_FULL, DIRECTORY_UNASSIGNED


@pytest.mark.parametrize(
    ("changes", "lagging"),
    [
        ({}, 1),
        ({"isr": (2, 1)}, 0),
        ({"replicas": (2, 3)}, 0),
        ({"leader": -1, "isr": ()}, 0),
        ({"leader": 3, "isr": (3,)}, 0),
        ({"adding_replicas": (1,)}, 0),
        ({"directories": (DIRECTORY_FAILED, DIRECTORY_UNASSIGNED, DIRECTORY_UNASSIGNED)}, 0),
        ({"directories": (DIRECTORY_FULL, DIRECTORY_UNASSIGNED, DIRECTORY_UNASSIGNED)}, 0),
    ],
)
def test_which_replicas_delay_readiness(changes: dict[str, Any], lagging: int) -> None:
    fields = {"replicas": (1, 2, 3), "isr": (2,), "leader": 2, "leader_epoch": 0, "partition_epoch": 0} | changes
    topic = TopicImage(name="t", topic_id=uuid.uuid4(), partitions={0: PartitionRegistration(**fields)})
    brokers = {
        n: BrokerRegistration(broker_id=n, broker_epoch=n, incarnation_id=uuid.uuid4(), fenced=n == 3)
        for n in (1, 2, 3)
    }
    assert lagging_replicas(MetadataImage(topics={topic.topic_id: topic}, brokers=brokers), 1) == lagging
