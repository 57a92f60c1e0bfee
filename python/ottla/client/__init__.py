"""Ottla's Kafka client, for asyncio and trio alike (anyio): producer, consumer, administration.

What is here is imported when it is used: a command needs a part of it, and importing all takes longer than it does.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from ottla._common.topic_partition import TopicPartition
    from ottla._native import ConsumerRecord, Delivery, RecordSlice
    from ottla.client._admin.admin import Admin
    from ottla.client._admin.configs import AlterOperation, ConfigEntry, ResourceType
    from ottla.client._admin.topics import NewTopic
    from ottla.client._consumer.consumer import Consumer
    from ottla.client._consumer.decoding import DecodeError
    from ottla.client._consumer.running import Retry
    from ottla.client._consumer.share_consumer import ShareConsumer
    from ottla.client._network.forks import ForkedClient
    from ottla.client._network.network import ClosedClient
    from ottla.client._producer.deliveries import Deliveries
    from ottla.client._producer.producer import Producer
    from ottla.client._records import OffsetAndMetadata, ProducerRecord, RecordMetadata

_MODULES = {
    "Admin": "ottla.client._admin.admin",
    "AlterOperation": "ottla.client._admin.configs",
    "ConfigEntry": "ottla.client._admin.configs",
    "Consumer": "ottla.client._consumer.consumer",
    "ConsumerRecord": "ottla._native",
    "Deliveries": "ottla.client._producer.deliveries",
    "Delivery": "ottla._native",
    "NewTopic": "ottla.client._admin.topics",
    "OffsetAndMetadata": "ottla.client._records",
    "Producer": "ottla.client._producer.producer",
    "ProducerRecord": "ottla.client._records",
    "RecordMetadata": "ottla.client._records",
    "ResourceType": "ottla.client._admin.configs",
    "Retry": "ottla.client._consumer.running",
    "ShareConsumer": "ottla.client._consumer.share_consumer",
    "DecodeError": "ottla.client._consumer.decoding",
    "ClosedClient": "ottla.client._network.network",
    "ForkedClient": "ottla.client._network.forks",
    "RecordSlice": "ottla._native",
    "TopicPartition": "ottla._common.topic_partition",
}

__all__ = [
    "Admin",
    "AlterOperation",
    "ConfigEntry",
    "Consumer",
    "ConsumerRecord",
    "Deliveries",
    "Delivery",
    "NewTopic",
    "OffsetAndMetadata",
    "Producer",
    "ProducerRecord",
    "RecordMetadata",
    "ResourceType",
    "Retry",
    "ShareConsumer",
    "DecodeError",
    "ClosedClient",
    "ForkedClient",
    "RecordSlice",
    "TopicPartition",
]


def __getattr__(name: str) -> Any:
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    value = globals()[name] = getattr(import_module(_MODULES[name]), name)
    return value
