"""The exceptions of Streams. Each message names the node, topic or store at fault."""

from __future__ import annotations


class StreamsError(Exception):
    """Processing failed, or a request could not be served. Kafka's `StreamsException`.

    `__cause__` holds the original error, if there is one.

    Args:
        message: What failed.
        node: The name of the topology node that failed.
    """

    def __init__(self, message: str, *, node: str | None = None) -> None:
        super().__init__(message)
        self.node = node
        """The name of the topology node that failed, or `None` if the error belongs to no node."""


class TopologyError(StreamsError):
    """The topology is invalid, or does not fit its topics. Kafka's `TopologyException`."""


class ProcessorStateError(StreamsError):
    """A store failed, or a downstream node failed during a cache flush. Kafka's `ProcessorStateException`."""


class StorageError(ProcessorStateError):
    """A store's disk failed or is full. Exception handlers cannot skip this error, because writes were lost."""


class TaskCorruptedError(StorageError):
    """A task's state file is corrupt, and will be restored from changelogs. Kafka's `TaskCorruptedException`."""


class KeyIdentityError(StreamsError):
    """Equal keys would not meet, or different ones would, because of their schemas. No handler can skip this error."""


class SerializationError(ValueError):
    """A value cannot be serialized, or bytes do not have the expected format. Kafka's `SerializationException`."""


class UnknownTopicError(KeyError):
    """In a test, a topic is not an input of the topology, or an output topic has no more records."""

    def __str__(self) -> str:
        return str(self.args[0])
