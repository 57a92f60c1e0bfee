"""The controller's decisions on copies of another cluster's topics."""

from __future__ import annotations

import uuid

from ottla._protocol.messages.create_mirror_topics import CreatableMirrorTopic, CreateMirrorTopicsRequest
from ottla._protocol.messages.unregister_broker import UnregisterBrokerRequest
from ottla.broker.metadata.core.features import MIRROR_FEATURE
from ottla.errors import ErrorCode
from tests.kit.controller import FEATURES, Cluster


def test_no_copy_is_created_while_a_broker_would_take_it_for_writable() -> None:
    cluster = Cluster().start(1)
    cluster.register(2, features=tuple(feature for feature in FEATURES if feature.name != MIRROR_FEATURE))
    topic = CreatableMirrorTopic(name="t", source_topic_id=uuid.uuid4(), num_partitions=1, replication_factor=1)
    request = CreateMirrorTopicsRequest(source_cluster_id="source", topics=(topic,))
    (result,) = cluster.call(request).topics
    assert (result.error_code, result.error_message[:8]) == (ErrorCode.UNSUPPORTED_VERSION, "Broker 2")
    assert cluster.image().topic("t") is None
    cluster.call(UnregisterBrokerRequest(broker_id=2))
    assert cluster.call(request).topics[0].error_code is ErrorCode.NONE
