"""Ottla's Kafka client, for asyncio and trio alike (anyio): producer, consumer, administration.

What is here is imported when it is used: a command needs a part of it, and importing all takes longer than it does.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from ottla._native import ConsumerRecord, Delivery, RecordSlice
    from ottla.client.admin import Admin
    from ottla.client.configs import AlterOperation, ConfigEntry, ResourceType
    from ottla.client.consumer import Consumer
    from ottla.client.core.records import OffsetAndMetadata, ProducerRecord, RecordMetadata
    from ottla.client.decoding import DecodeError
    from ottla.client.deliveries import Deliveries
    from ottla.client.forks import ForkedClient
    from ottla.client.network import ClosedClient
    from ottla.client.producer import Producer
    from ottla.client.running import Retry
    from ottla.client.share_consumer import ShareConsumer
    from ottla.client.topics import NewTopic
    from ottla.common.topic_partition import TopicPartition

_MODULES = {
    "Admin": "ottla.client.admin",
    "AlterOperation": "ottla.client.configs",
    "ConfigEntry": "ottla.client.configs",
    "Consumer": "ottla.client.consumer",
    "ConsumerRecord": "ottla._native",
    "Deliveries": "ottla.client.deliveries",
    "Delivery": "ottla._native",
    "NewTopic": "ottla.client.topics",
    "OffsetAndMetadata": "ottla.client.core.records",
    "Producer": "ottla.client.producer",
    "ProducerRecord": "ottla.client.core.records",
    "RecordMetadata": "ottla.client.core.records",
    "ResourceType": "ottla.client.configs",
    "Retry": "ottla.client.running",
    "ShareConsumer": "ottla.client.share_consumer",
    "DecodeError": "ottla.client.decoding",
    "ClosedClient": "ottla.client.network",
    "ForkedClient": "ottla.client.forks",
    "RecordSlice": "ottla._native",
    "TopicPartition": "ottla.common.topic_partition",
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
