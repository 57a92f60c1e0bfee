"""Partition records for tests of the replicas on one node."""

from __future__ import annotations

import uuid

from ottla.broker.metadata.core.records import PartitionRecord

NODE = 1
TOPIC, NAMESAKE = uuid.UUID(int=7), uuid.UUID(int=8)


def partition_record(index: int, topic_id: uuid.UUID = TOPIC, *, leader: int = NODE) -> PartitionRecord:
    return PartitionRecord(
        partition_id=index,
        topic_id=topic_id,
        replicas=(leader,),
        isr=(leader,),
        leader=leader,
        leader_epoch=0,
        partition_epoch=0,
    )
