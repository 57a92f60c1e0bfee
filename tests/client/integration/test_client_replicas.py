"""Leader elections and reassignments through the admin client. Also runs on OTTLA_TEST_SERVERS=host:port."""

from __future__ import annotations

import os
import uuid

import ottla
from ottla.client import NewTopic, TopicPartition
from ottla.client.sync import Admin
from ottla.errors import ErrorCode


def test_each_partition_has_its_own_error() -> None:
    given = os.environ.get("OTTLA_TEST_SERVERS")
    with ottla.embedded() as broker, Admin(given or broker.bootstrap_servers) as admin:
        name = f"t-{uuid.uuid4()}"
        admin.topics.create([NewTopic(name=name, partitions=2)])
        node_id = next(iter(admin.describe_cluster().brokers)).node_id
        there, missing = TopicPartition(name, 0), TopicPartition(name, 7)
        rejected = admin.replicas.elect_leaders([there, missing])
        assert {at: error.code for at, error in rejected.items()} == {missing: ErrorCode.UNKNOWN_TOPIC_OR_PARTITION}
        rejected = admin.replicas.reassign({there: [node_id], TopicPartition(name, 1): [4711]})
        codes = {at: error.code for at, error in rejected.items()}
        assert codes == {TopicPartition(name, 1): ErrorCode.INVALID_REPLICA_ASSIGNMENT}
        assert admin.replicas.reassignments() == {}
