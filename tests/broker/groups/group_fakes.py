"""A group coordinator runtime without a data plane: in-memory logs, Trio's mock clock, direct handler calls."""

from __future__ import annotations

import uuid
from collections.abc import Callable, Mapping
from types import SimpleNamespace
from typing import Any

from ottla._common.topics import CONSUMER_OFFSETS
from ottla._protocol.codec import decode_request, decode_response, encode_request, encode_response
from ottla._protocol.versions import ApiKey
from ottla.broker.batching import RequestBatch
from ottla.broker.config.endpoints import Endpoint
from ottla.broker.coordinator.core.partitioning import partition_of
from ottla.broker.coordinator.runtime import CoordinatorRuntime
from ottla.broker.coordinator.wiring import register_find_coordinator
from ottla.broker.groups.core.config import GroupConfig
from ottla.broker.groups.core.machine import GroupMachine
from ottla.broker.groups.wiring import register_group_apis
from ottla.broker.metadata.core.image import MetadataImage, PartitionRegistration, TopicImage, read_only
from ottla.broker.metadata.endpoints import BrokerEndpoints
from ottla.broker.network.dispatch import failure
from ottla.broker.network.handlers import Handlers, respond
from ottla.broker.share.core.coordinator.state import is_share_partition_key
from ottla.errors import KafkaError
from tests.kit.fakes import FakeLog, instant

NODE_ID = 1
PARTITIONS = 5


class FakeCoordinator:
    """Like `GroupCoordinator`, on in-memory logs."""

    def __init__(
        self,
        config: GroupConfig | None = None,
        on_decided: Callable[[int, GroupMachine], None] | None = None,
        request_batch: RequestBatch | None = None,
    ) -> None:
        self.topic = SimpleNamespace(
            name=CONSUMER_OFFSETS, partition_for=self.partition_for, leader_of=lambda _: NODE_ID
        )
        self.heartbeat_cache = SimpleNamespace(add=lambda *_: None)
        self.logs = [FakeLog() for _ in range(PARTITIONS)]
        self.runtime: CoordinatorRuntime[GroupMachine] = CoordinatorRuntime(
            CONSUMER_OFFSETS,
            lambda: GroupMachine(config or GroupConfig()),
            write_timeout_ms=5_000,
            on_decided=on_decided,
            request_batch=request_batch,
            clock=instant,
            to_trio_time=lambda deadline_ms: deadline_ms / 1000,
        )
        for i, each in enumerate(self.logs):
            each.on_moved = lambda i=i, log=each: self.runtime.on_partition_moved(i, log.high_watermark)

    def start_all(self) -> None:
        for i, each in enumerate(self.logs):
            self.runtime.start(i, each)

    def check_leadership(self, partition: int) -> None:
        """These logs have no followers."""

    async def ensure_topic(self) -> None:
        return

    def partition_for(self, group_id: str) -> int:
        return partition_of(group_id, PARTITIONS)


def image_of(topics: Mapping[str, tuple[uuid.UUID, int]]) -> MetadataImage:
    """An image with these topics: name to id and number of partitions, all led by this broker."""
    images = {
        topic_id: TopicImage(
            name=name,
            topic_id=topic_id,
            partitions={
                i: PartitionRegistration(
                    replicas=(NODE_ID,), isr=(NODE_ID,), leader=NODE_ID, leader_epoch=0, partition_epoch=0
                )
                for i in range(count)
            },
        )
        for name, (topic_id, count) in topics.items()
    }
    return MetadataImage(topics=read_only(images), topic_ids=read_only({t.name: i for i, t in images.items()}))


async def call_handler(
    coordinator: Any, image: MetadataImage, api: ApiKey, version: int, request: Any, client_id: str | None
) -> Any:
    """Serve a request of the group APIs or FindCoordinator as the dispatcher does."""
    metadata: Any = SimpleNamespace(image=image, in_offline_dirs={}, node_id=NODE_ID)
    unused: Any = None
    handlers = Handlers()
    register_group_apis(handlers, unused, metadata, coordinator, unused)
    advertised = {"PLAINTEXT": Endpoint(name="PLAINTEXT", host="127.0.0.1", port=9092)}
    endpoints = BrokerEndpoints(metadata, advertised, default_host="localhost", is_alone=lambda: True)
    register_find_coordinator(handlers, endpoints, [coordinator], is_share_partition_key)
    context = SimpleNamespace(
        version=version,
        client_id=client_id,
        now=instant(),
        is_immediate=False,
        may_describe=lambda _topic: True,
        may_create=lambda _topic: True,
        connection=SimpleNamespace(peer=("127.0.0.1", 4242), local=("127.0.0.1", 9092), listener_name="PLAINTEXT"),
    )
    try:
        return await respond(handlers[api], context, request)
    except KafkaError as error:
        return failure(api, version, error.code, None)


class FakeBroker:
    """Calls the handlers, encoding and decoding each message in the requested version."""

    def __init__(self, image: MetadataImage, config: GroupConfig | None = None) -> None:
        self.coordinator = FakeCoordinator(config)
        self.image = image

    async def call(self, api: ApiKey, version: int, message: Any, *, client_id: str | None = "client") -> Any:
        request = decode_request(api, version, encode_request(api, version, message))
        response = await call_handler(self.coordinator, self.image, api, version, request, client_id)
        return decode_response(api, version, encode_response(api, version, response))
