"""A broker deletes at startup the replicas that were moved away while it was down, and no others."""

from __future__ import annotations

import ottla
from ottla.client import NewTopic, TopicPartition
from ottla.errors import ErrorCode
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire


def test_only_the_replica_that_was_moved_is_deleted() -> None:
    with ottla.embedded(brokers=2) as cluster:
        first, second = cluster.brokers.values()
        cluster.admin.topics.create([NewTopic(name="t", assignments=[(1, 2), (2, 1)])])
        for index, leader in enumerate((first, second)):
            with Wire(leader.port) as wire:
                wait_until(
                    lambda at=index, wire=wire: wire.produce("t", b"kept", partition=at).error_code is ErrorCode.NONE
                )
        second.stop()
        cluster.admin.replicas.reassign({TopicPartition("t", 0): (1,)})
        wait_until(lambda: tuple(cluster.admin.topics.describe("t")[0].partitions[0].replicas) == (1,))
        assert (second.data_dir / "t-0").exists()
        second.start()
        wait_until(lambda: [path.name for path in second.data_dir.glob("t-*")] == ["t-1"])
        assert [record.value for record in cluster.records("t")] == [b"kept", b"kept"]
