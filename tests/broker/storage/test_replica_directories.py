"""Reporting the log directories of replicas, and the effect of an offline directory."""

from __future__ import annotations

import uuid
from collections.abc import Mapping
from types import SimpleNamespace
from typing import Any

import pytest
import trio
import trio.testing
from msgspec.structs import replace

from ottla.broker.config import BrokerConfig
from ottla.broker.metadata.core.delta import MetadataDelta
from ottla.broker.metadata.core.image import EMPTY_IMAGE, MetadataImage, Replica, TopicImage
from ottla.broker.metadata.core.records import (
    DIRECTORY_FAILED,
    DIRECTORY_FULL,
    DIRECTORY_LOST,
    DIRECTORY_UNASSIGNED,
    MetadataRecord,
    PartitionChangeRecord,
    PartitionRecord,
    RegisterBrokerRecord,
    RemoveTopicRecord,
    TopicRecord,
)
from ottla.broker.metadata.runtime import Published
from ottla.broker.storage.data_dirs import DataDirs
from ottla.broker.storage.directories import ASSIGNMENTS_MAX, RETRY_S, DirectoryAssignments, OfflineReplicas
from ottla.broker.storage.partition_inventory import PartitionInventory
from ottla.errors import ErrorCode, KafkaError
from tests.kit.partition_records import NODE, TOPIC, partition_record

A, B, GONE = (uuid.UUID(int=100 + number) for number in range(3))
Report = Mapping[Replica, uuid.UUID]


def placed(index: int, directory: uuid.UUID = DIRECTORY_UNASSIGNED) -> PartitionRecord:
    return replace(partition_record(index), directories=(directory,))


def image_of(*records: MetadataRecord, before: MetadataImage = EMPTY_IMAGE) -> MetadataImage:
    return MetadataDelta(before).replay_all(records).image(offset=before.offset + len(records), epoch=1)


def topic_in(*directories: uuid.UUID) -> tuple[MetadataImage, TopicImage]:
    partitions = [placed(index, directory) for index, directory in enumerate(directories)]
    image = image_of(TopicRecord(name="t", topic_id=TOPIC), *partitions)
    topic = image.topic("t")
    assert topic is not None
    return image, topic


def dirs(*, offline: bool) -> DataDirs:
    return DataDirs(
        cluster_id="c",
        node_id=NODE,
        directory_ids={"a": A, "b": B},
        offline={"c": "its disk is dead"} if offline else {},
    )


def test_a_replica_assigned_to_another_directory_is_offline_unless_found_here() -> None:
    image, topic = topic_in(GONE, GONE, B)
    for offline in (True, False):
        replicas = OfflineReplicas(
            NODE, dirs(offline=offline), inventory=PartitionInventory({("t", 1): {"a": TOPIC.bytes}})
        )
        for _ in range(2):
            assert [replicas.is_offline(topic, index) for index in range(3)] == [True, False, False]
            replicas.on_start(image)
        assert replicas.left(image) == {("t", 0): TOPIC.bytes}
        assert replicas.left(image_of(RemoveTopicRecord(topic_id=TOPIC), before=image)) == {}


@pytest.mark.parametrize("is_any_offline", [True, False])
def test_an_unassigned_replica_from_before_startup_may_be_in_an_offline_directory(
    is_any_offline: bool,
) -> None:
    image, _ = topic_in(DIRECTORY_UNASSIGNED)
    replicas = OfflineReplicas(NODE, dirs(offline=is_any_offline), inventory=PartitionInventory({}))
    replicas.on_start(image)
    new = TopicRecord(name="new", topic_id=GONE)
    later = image_of(new, replace(placed(0), topic_id=GONE), before=image)
    for leader in (-1, NODE, -1, NODE):
        later = image_of(PartitionChangeRecord(partition_id=0, topic_id=TOPIC, leader=leader), before=later)
        found = [replicas.is_offline(topic, 0) for name in ("t", "new") if (topic := later.topic(name))]
        assert found == [is_any_offline, False]


def test_a_registered_directory_that_is_missing_is_offline() -> None:
    """An unmounted or no longer configured directory cannot be detected otherwise."""
    image, topic = topic_in(DIRECTORY_UNASSIGNED)
    for had, is_dir_offline in (((A,), False), ((A, B), False), ((B, GONE), True)):
        registered = image_of(
            RegisterBrokerRecord(
                broker_id=NODE, incarnation_id=GONE, broker_epoch=1, end_points=(), features=(), rack=None, log_dirs=had
            ),
            before=image,
        )
        replicas = OfflineReplicas(NODE, dirs(offline=False), inventory=PartitionInventory({}))
        replicas.on_start(registered)
        assert replicas.is_offline(topic, 0) is is_dir_offline, had


def test_a_lost_replica_is_offline_until_it_is_found() -> None:
    _, topic = topic_in(DIRECTORY_LOST, DIRECTORY_LOST)
    replicas = OfflineReplicas(NODE, dirs(offline=False), inventory=PartitionInventory({("t", 1): {"a": TOPIC.bytes}}))
    assert [replicas.is_offline(topic, index) for index in range(2)] == [True, False]


def test_a_directory_of_an_earlier_topic_is_not_the_partition() -> None:
    image, topic = topic_in(GONE)
    for held, is_offline in ((GONE.bytes, True), (TOPIC.bytes, False), (None, False)):
        replicas = OfflineReplicas(NODE, dirs(offline=False), inventory=PartitionInventory({("t", 0): {"a": held}}))
        replicas.on_start(image)
        assert replicas.is_offline(topic, 0) is is_offline, held


def test_the_name_of_a_possibly_offline_topic_can_be_reused() -> None:
    image, _ = topic_in(DIRECTORY_UNASSIGNED)
    replicas = OfflineReplicas(NODE, dirs(offline=True), inventory=PartitionInventory({}))
    replicas.on_start(image)
    again = image_of(TopicRecord(name="t", topic_id=GONE), replace(placed(0), topic_id=GONE))
    topic = again.topic("t")
    assert topic is not None
    assert not replicas.is_offline(topic, 0)
    assert not replicas.left(again)


class Assigning:
    """Partitions in directories, and a controller that may be unavailable."""

    def __init__(self) -> None:
        self.log_dirs: dict[tuple[str, int], int] = {}
        self.reported: list[Report] = []
        self.rejections = 0
        self.image = EMPTY_IMAGE
        plane: Any = self
        self.assignments = DirectoryAssignments(plane, self._assign, node_id=NODE, directory_ids={"a": A, "b": B})

    def partition(self, topic: str, index: int) -> Any:
        log_dir = self.log_dirs.get((topic, index))
        if log_dir is None:
            return None
        return SimpleNamespace(topic=topic, partition=index, log_dir=log_dir, topic_id=TOPIC.bytes, corrupt_ranges=list)

    async def _assign(self, assignments: Report) -> None:
        await trio.lowlevel.checkpoint()
        if self.rejections:
            self.rejections -= 1
            raise KafkaError(ErrorCode.NOT_CONTROLLER)
        self.reported.append(assignments)

    def publish(self, *records: MetadataRecord, is_retry: bool = False) -> None:
        delta = MetadataDelta(self.image).replay_all(records)
        self.image = delta.image(offset=self.image.offset + len(records), epoch=1)
        self.assignments.on_published(
            Published(image=self.image, delta=delta, config=BrokerConfig.load({}), is_retry=is_retry)
        )

    def run(self) -> None:
        """Run for longer than the controller is unavailable."""

        async def main() -> None:
            with trio.move_on_after(2 * (self.rejections + 1) * RETRY_S):
                await self.assignments.run()

        trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


def test_assignments_missing_from_the_metadata_are_reported() -> None:
    found = Assigning()
    found.log_dirs = {("t", 0): 0, ("t", 1): 1, ("t", 2): 1}
    found.publish(TopicRecord(name="t", topic_id=TOPIC), placed(0), placed(1, GONE), placed(2, B))
    found.run()
    assert found.reported == [{(TOPIC, 0): A, (TOPIC, 1): B}]
    found.reported.clear()
    for index, directory in ((0, A), (1, B)):
        found.publish(PartitionChangeRecord(partition_id=index, topic_id=TOPIC, directories=(directory,)))
    found.run()
    assert found.reported == []


def test_a_replica_that_opens_late_is_reported_then() -> None:
    found = Assigning()
    found.publish(TopicRecord(name="t", topic_id=TOPIC), placed(0))
    found.log_dirs = {("t", 0): 1}
    found.publish(is_retry=True)
    found.run()
    assert found.reported == [{(TOPIC, 0): B}]


def test_replicated_partitions_are_reported_while_their_directory_is_full() -> None:
    found = Assigning()
    found.log_dirs = {("t", 0): 0, ("t", 1): 0, ("t", 2): 1}
    shared = [replace(placed(index), replicas=(NODE, 2), directories=(at, GONE)) for index, at in ((1, A), (2, B))]
    found.publish(TopicRecord(name="t", topic_id=TOPIC), placed(0, A), *shared)
    found.assignments.set_full({0})
    found.run()
    found.publish(PartitionChangeRecord(partition_id=1, topic_id=TOPIC, directories=(DIRECTORY_FULL, GONE)))
    found.assignments.set_full(set())
    found.run()
    assert found.reported == [{(TOPIC, 1): DIRECTORY_FULL}, {(TOPIC, 1): A}]


def test_reporting_to_an_unavailable_controller_is_retried() -> None:
    found = Assigning()
    found.rejections = 3
    found.log_dirs = {("t", 0): 0}
    found.publish(TopicRecord(name="t", topic_id=TOPIC), placed(0))
    found.run()
    assert found.reported == [{(TOPIC, 0): A}]


def test_many_assignments_are_reported_in_batches() -> None:
    found = Assigning()
    count = 2 * ASSIGNMENTS_MAX + 1
    found.log_dirs = {("t", index): 0 for index in range(count)}
    found.publish(TopicRecord(name="t", topic_id=TOPIC), *(placed(index) for index in range(count)))
    found.run()
    assert [len(reported) for reported in found.reported] == [ASSIGNMENTS_MAX, ASSIGNMENTS_MAX, 1]
    assert {index for reported in found.reported for _, index in reported} == set(range(count))


def test_a_failed_log_may_return_shorter_once_the_controller_knows_of_the_loss() -> None:
    def must_recover_fully(**change: Any) -> bool:
        broker.publish(PartitionChangeRecord(partition_id=0, topic_id=TOPIC, **change))
        return broker.assignments.must_recover_fully("t", 0, TOPIC.bytes)

    def report(how: uuid.UUID | None) -> None:
        broker.assignments.set_failed("t", 0, TOPIC.bytes, how)

    broker = Assigning()
    broker.log_dirs["t", 0] = 0
    broker.publish(TopicRecord(name="t", topic_id=TOPIC), placed(0, A))
    assert not must_recover_fully(), "a lone replica has the most that is left"
    assert must_recover_fully(replicas=(NODE, 2), directories=(A, B))
    report(DIRECTORY_FAILED)
    broker.run()
    assert must_recover_fully(leader=2, isr=(2,), directories=(DIRECTORY_FAILED, B)), "it may be eligible"
    report(DIRECTORY_LOST)
    report(DIRECTORY_FAILED)
    broker.run()
    assert must_recover_fully(), "the metadata here does not have the loss yet"
    assert not must_recover_fully(directories=(DIRECTORY_LOST, B))
    assert [reported[TOPIC, 0] for reported in broker.reported] == [DIRECTORY_FAILED, DIRECTORY_LOST]
    report(None)
    report(DIRECTORY_LOST)
    assert must_recover_fully(), "the metadata shows an earlier loss"


def test_a_failed_log_is_reported_again_if_the_controller_overwrites_its_directory() -> None:
    broker = Assigning()
    broker.log_dirs["t", 0] = 0
    broker.publish(TopicRecord(name="t", topic_id=TOPIC), placed(0, A))
    broker.assignments.set_failed("t", 0, TOPIC.bytes, DIRECTORY_LOST)
    broker.run()
    for directory, reports in ((DIRECTORY_LOST, 1), (A, 2)):
        broker.publish(PartitionChangeRecord(partition_id=0, topic_id=TOPIC, directories=(directory,)))
        broker.run()
        assert broker.reported == [{(TOPIC, 0): DIRECTORY_LOST}] * reports
