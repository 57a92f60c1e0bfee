"""Outcomes of ISR change proposals, with a scripted controller."""

from __future__ import annotations

import os
import uuid
from collections.abc import Sequence
from typing import Any

import pytest
import trio

from ottla._common.topics import CONSUMER_OFFSETS
from ottla._protocol.messages.alter_partition import (
    AlterPartitionRequest,
    AlterPartitionResponse,
    AlterPartitionResponsePartitionData,
    AlterPartitionResponseTopicData,
)
from ottla.broker.config import BrokerConfig
from ottla.broker.metadata.core.delta import MetadataDelta
from ottla.broker.metadata.core.records import (
    DIRECTORY_FAILED,
    DIRECTORY_FULL,
    PartitionRecord,
    RemoveTopicRecord,
    TopicRecord,
)
from ottla.broker.replication.runtime import IsrChanges
from ottla.errors import ErrorCode, KafkaError

TOPIC, DISK = uuid.UUID(int=5), uuid.UUID(int=100)


class Plane:
    """Has one proposal, and records its outcome."""

    def __init__(self) -> None:
        self.readable, self.writable = os.pipe()
        self.proposals: list[Any] = []
        self.reported: list[Any] = []
        self.settled = trio.Event()

    def propose(self, topic: str = "t") -> None:
        self.proposals.append((topic, 0, 3, 7, [(1, 10), (2, 20)]))
        os.write(self.writable, b".")

    def replication_fileno(self) -> int:
        return self.readable

    def take_isr_changes(self) -> list[Any]:
        if self.proposals:
            os.read(self.readable, 10)
        taken, self.proposals = self.proposals, []
        return taken

    def reject_isr_change(self, *rejected: Any) -> None:
        self.reported.append(("rejected", *rejected))
        self.settled.set()

    def lead(
        self, topic: str, partitions: Sequence[int], *, isr: Sequence[int], partition_epoch: int, **_: Any
    ) -> None:
        self.reported += [("lead", topic, partition, tuple(isr), partition_epoch) for partition in partitions]
        self.settled.set()


def outcome(
    *responses: ErrorCode, topic: str = "t", is_made_again: bool = False, directory: uuid.UUID = DISK, min_isr: int = 1
) -> tuple[list[Any], int]:
    """Return the outcome reported to the data plane and the number of requests, given these responses."""
    image = MetadataDelta().replay_all(
        [
            TopicRecord(name="t" if topic == "deleted" else topic, topic_id=TOPIC),
            PartitionRecord(
                partition_id=0,
                topic_id=TOPIC,
                replicas=(1, 2),
                isr=(1,),
                leader=1,
                leader_epoch=3,
                partition_epoch=7,
                directories=(DISK, directory),
            ),
        ]
    )
    found = later = image.image(offset=1, epoch=1)
    if is_made_again:
        other = uuid.UUID(int=6)
        partition = PartitionRecord(
            partition_id=0, topic_id=other, replicas=(2, 1), isr=(2, 1), leader=2, leader_epoch=0, partition_epoch=0
        )
        records = (RemoveTopicRecord(topic_id=TOPIC), TopicRecord(name="t", topic_id=other), partition)
        later = MetadataDelta(found).replay_all(records).image(offset=4, epoch=1)
    requested: list[AlterPartitionRequest] = []
    last = trio.Event()

    class Controller:
        async def handle(self, request: AlterPartitionRequest) -> AlterPartitionResponse:
            requested.append(request)
            code = responses[len(requested) - 1]
            if len(requested) == len(responses):
                last.set()
            if code is ErrorCode.NETWORK_EXCEPTION:
                raise KafkaError(code)
            wanted = request.topics[0].partitions[0]
            assert [(each.broker_id, each.broker_epoch) for each in wanted.new_isr_with_epochs] == [(1, 10), (2, 20)]
            response = AlterPartitionResponsePartitionData(
                error_code=code, leader_id=1, leader_epoch=3, isr=(1, 2), partition_epoch=8
            )
            return AlterPartitionResponse(
                topics=(AlterPartitionResponseTopicData(topic_id=TOPIC, partitions=(response,)),)
            )

    async def main() -> list[Any]:
        plane: Any = Plane()
        config = BrokerConfig.load({"min.insync.replicas": str(min_isr)})
        changes = IsrChanges(
            plane,
            Controller(),
            node_id=1,
            broker_epoch=lambda: 10,
            image=lambda: later if requested else found,
            config=lambda: config,
        )
        with trio.fail_after(20):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(changes.run)
                plane.propose(topic)
                if responses:
                    await last.wait()
                    await trio.sleep(0.01)
                else:
                    await plane.settled.wait()
                nursery.cancel_scope.cancel()
        os.close(plane.readable)
        os.close(plane.writable)
        reported: list[Any] = plane.reported
        return reported

    return trio.run(main), len(requested)


def test_an_approved_isr_change_applies_immediately() -> None:
    assert outcome(ErrorCode.NONE) == ([("lead", "t", 0, (1, 2), 8)], 1)


def test_a_request_to_a_lost_or_stale_controller_is_retried() -> None:
    responses = (ErrorCode.NETWORK_EXCEPTION, ErrorCode.NOT_CONTROLLER, ErrorCode.NONE)
    assert outcome(*responses) == ([("lead", "t", 0, (1, 2), 8)], 3)


def test_the_old_isr_applies_only_if_the_change_definitely_failed() -> None:
    assert outcome(ErrorCode.INELIGIBLE_REPLICA) == ([("rejected", "t", 0, 7)], 1)
    assert outcome(ErrorCode.INVALID_UPDATE_VERSION) == ([], 1)


def test_a_response_for_a_deleted_topic_does_not_affect_its_recreated_successor() -> None:
    assert outcome(ErrorCode.NONE, is_made_again=True) == ([], 1)


def test_a_deleted_topic_needs_no_controller() -> None:
    assert outcome(topic="deleted") == ([("rejected", "deleted", 0, 7)], 0)


def test_a_full_replica_that_an_internal_topic_needs_is_proposed() -> None:
    found = outcome(ErrorCode.NONE, topic=CONSUMER_OFFSETS, directory=DIRECTORY_FULL, min_isr=2)
    assert found == ([("lead", CONSUMER_OFFSETS, 0, (1, 2), 8)], 1)


@pytest.mark.parametrize(
    ("topic", "directory", "min_isr"),
    [(CONSUMER_OFFSETS, DIRECTORY_FULL, 1), (CONSUMER_OFFSETS, DIRECTORY_FAILED, 2), ("t", DIRECTORY_FULL, 2)],
)
def test_no_other_unwritable_replica_is_proposed(topic: str, directory: uuid.UUID, min_isr: int) -> None:
    assert outcome(topic=topic, directory=directory, min_isr=min_isr) == ([("rejected", topic, 0, 7)], 0)
