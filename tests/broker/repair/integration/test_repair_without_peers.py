"""A single broker: who may read its replicas, and what it does about corrupt records that no peer can supply."""

from __future__ import annotations

from pathlib import Path

import pytest

from ottla import embedded
from ottla._common.storage_conditions import ConditionKind
from ottla._protocol.messages.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from ottla._protocol.messages.read_replica import ReadReplicaRequest
from ottla._protocol.versions import ApiKey
from ottla.broker.replication.api import LATEST_TIERED
from ottla.client import ResourceType
from ottla.errors import ErrorCode
from ottla.testing.embedded_broker import EmbeddedBroker
from tests.kit.replicas import SEGMENTED, VALUES, conditions, flip_bit, segments, served_values, wait_served
from tests.kit.secure_cluster import ACLS
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire


def with_bucket(directory: Path) -> dict[str, str]:
    return {
        "remote.log.storage.system.enable": "true",
        "ottla.remote.storage.url": directory.as_uri(),
        "remote.log.manager.task.interval.ms": "50",
    }


def test_reading_a_replica_needs_cluster_action() -> None:
    with embedded(settings=ACLS) as broker, Wire(broker.port) as wire:
        response = wire.request(ApiKey.READ_REPLICA, 0, ReadReplicaRequest(end_offset=1))
    assert response.error_code is ErrorCode.CLUSTER_AUTHORIZATION_FAILED


@pytest.mark.slow
def test_corrupt_records_that_the_bucket_has_are_read_from_there(tmp_path: Path) -> None:
    with embedded(settings=with_bucket(tmp_path)) as broker:
        with Wire(broker.port) as wire:
            wire.create_with("tiered", **SEGMENTED, remote_storage_enable="true")
            for start in range(0, len(VALUES), 50):
                assert wire.produce("tiered", *VALUES[start : start + 50]).error_code is ErrorCode.NONE
        wait_until(lambda: uploaded_offset(broker) >= 799)
        broker.stop()
        flip_bit(segments(broker, "tiered")[1], batch=1)
        broker.start()
        wait_served(broker, "tiered", VALUES)
        wait_until(lambda: {each.kind for each in conditions(broker, "tiered")} <= {ConditionKind.REPAIRED})


@pytest.mark.slow
def test_a_hole_is_not_uploaded(tmp_path: Path) -> None:
    with embedded(settings=with_bucket(tmp_path)) as broker:
        with Wire(broker.port) as wire:
            wire.create_with("tiered", **SEGMENTED)
            for start in range(0, len(VALUES), 50):
                assert wire.produce("tiered", *VALUES[start : start + 50]).error_code is ErrorCode.NONE
        broker.stop()
        segments(broker, "tiered")[1].unlink()
        broker.start()
        broker.admin.configs.alter(ResourceType.TOPIC, "tiered", {"remote.storage.enable": "true"})
        wait_until(lambda: uploaded_offset(broker) >= 199)
        broker.clock.advance(minutes=10)
        assert uploaded_offset(broker) == 199
        assert served_values(broker, "tiered") == VALUES[:200]
        assert served_values(broker, "tiered", 400) == VALUES[400:]
        assert [each.kind for each in conditions(broker, "tiered")] == [ConditionKind.CORRUPT]


def uploaded_offset(broker: EmbeddedBroker) -> int:
    """Return the last offset in the bucket."""
    wanted = ListOffsetsTopic(name="tiered", partitions=(ListOffsetsPartition(timestamp=LATEST_TIERED),))
    with Wire(broker.port) as wire:
        response = wire.request(ApiKey.LIST_OFFSETS, 9, ListOffsetsRequest(replica_id=-1, topics=(wanted,)))
    return int(response.topics[0].partitions[0].offset)
