"""What can go wrong in a Streams application. Each error names the node, topic or store that it is about."""

from __future__ import annotations


class StreamsError(Exception):
    """A record, a punctuation or a store failed; `__cause__` is the reason. Kafka's StreamsException."""

    def __init__(self, message: str, *, node: str | None = None) -> None:
        super().__init__(message)
        self.node = node
        """The node of the topology in which it happened, if it happened in one."""


class TopologyError(StreamsError):
    """The topology cannot be built or run as described. Kafka's TopologyException."""


class ProcessorStateError(StreamsError):
    """A state store failed, or what follows one when its cache is flushed. Kafka's ProcessorStateException."""


class StorageError(ProcessorStateError):
    """The disk below a store failed, or is full. No error handler may skip it: the store has lost writes."""


class TaskCorruptedError(StorageError):
    """A task's file is damaged. The thread deletes it and restores the stores. Kafka's TaskCorruptedException."""


class SerializationError(ValueError):
    """Bytes are not what a serde expects."""


class UnknownTopicError(KeyError):
    """A topic is no input of the topology, or nothing was ever written to it."""

    def __str__(self) -> str:
        return str(self.args[0])
