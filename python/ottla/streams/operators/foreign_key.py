"""Foreign-key joins of two tables (KIP-213).

A left row subscribes to its foreign key through a topic that is partitioned like the right table. The right value
returns through a second topic, with a digest of the left value that subscribed. A response whose digest no longer
matches is stale, and is dropped.

Source: Kafka's SubscriptionSendProcessorSupplier, SubscriptionReceiveProcessorSupplier,
SubscriptionJoinProcessorSupplier, ForeignTableJoinProcessorSupplier and ResponseJoinProcessorSupplier.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import IntEnum
from struct import Struct
from typing import Any, Final, NamedTuple

from ottla._native import murmur3_128
from ottla.streams.core.context import TaskContext
from ottla.streams.errors import SerializationError
from ottla.streams.operators.node import Node, View
from ottla.streams.records import Change, Headers
from ottla.streams.schema_keys import for_topic
from ottla.streams.serdes import LOSSLESS, Serde

_SIZE: Final = Struct(">i")
_WITHOUT_DIGEST: Final = 0x80
_EMPTY_VALUE: Final = 0x40
"""Flags in the version byte. The second is Ottla's: Kafka's format cannot distinguish an empty value from null."""
_NO_DIGEST: Final = bytes(16)


class Instruction(IntEnum):
    """What the right side does with a subscription."""

    DELETE = 0
    DELETE_AND_PROPAGATE = 1
    PROPAGATE = 2
    PROPAGATE_IF_FOUND = 3


class Subscription(NamedTuple):
    instruction: Instruction
    partition: int
    """The partition of the left table, to which the response is sent."""
    digest: bytes
    """The hash of the left value, or all zeros for null."""
    primary_key: bytes


class Response(NamedTuple):
    partition: int
    digest: bytes
    foreign_value: bytes | None


def _join_head(version: int, between: bytes, digest: bytes) -> bytes:
    return bytes([version | _WITHOUT_DIGEST]) + between if digest == _NO_DIGEST else bytes([version]) + between + digest


def _split_digest(data: bytes, start: int) -> tuple[bytes, bytes]:
    """Returns the digest and the remaining bytes."""
    return (_NO_DIGEST, data[start:]) if data[0] & _WITHOUT_DIGEST else (data[start : start + 16], data[start + 16 :])


def _read_subscription(data: bytes) -> Subscription:
    if data[0] & ~_WITHOUT_DIGEST != 1:
        raise SerializationError(f"a subscription of version 1 expected, got {data[0] & ~_WITHOUT_DIGEST}")
    digest, rest = _split_digest(data, 2)
    return Subscription(Instruction(data[1]), _SIZE.unpack(rest[-4:])[0], digest, rest[:-4])


def _read_response(data: bytes) -> Response:
    digest, value = _split_digest(data, 1)
    return Response(-1, digest, value if value or data[0] & _EMPTY_VALUE else None)


SUBSCRIPTION: Final[Serde[Subscription]] = Serde(
    lambda it: _join_head(1, bytes([it.instruction]), it.digest) + it.primary_key + _SIZE.pack(it.partition),
    _read_subscription,
)
"""Kafka's SubscriptionWrapper."""
RESPONSE: Final[Serde[Response]] = Serde(
    lambda it: _join_head(_EMPTY_VALUE if it.foreign_value == b"" else 0, b"", it.digest) + (it.foreign_value or b""),
    _read_response,
)
"""Kafka's SubscriptionResponseWrapper. The partition is only used for routing, and is not serialized."""


def to_subscriber(topic: str, key: Any, value: Response, partitions: int) -> list[int]:
    """The partitioner of responses."""
    return [value.partition]


class SerdeChoice(NamedTuple):
    """The serdes of both tables. None stands for the application's default."""

    primary_key: Serde[Any] | None
    value: Serde[Any] | None
    foreign_key: Serde[Any] | None
    foreign_value: Serde[Any] | None
    topic: str
    """The subscription topic. As in Kafka, subjects are those of its name with a suffix."""


class _ForeignKeyNode(Node):
    __slots__ = ("_foreign_key", "_foreign_value", "_primary_key", "_serdes", "_value")

    def __init__(self, serdes: SerdeChoice) -> None:
        self._serdes = serdes

    def open(self, context: TaskContext) -> None:
        super().open(context)
        config, serdes = context.config, self._serdes
        keys, values = config.default_key_serde, config.default_value_serde
        topic = f"{config.application_id}-{serdes.topic}"
        self._primary_key = for_topic(serdes.primary_key or keys, f"{topic}-pk", is_key=True, is_stored=True)
        self._value = serdes.value or values
        self._foreign_key = for_topic(serdes.foreign_key or keys, f"{topic}-fk", is_key=True, is_stored=True)
        self._foreign_value = for_topic(serdes.foreign_value or values, f"{topic}-response")

    def _digest(self, key: Any, value: Any, extractor: Callable[[Any, Any], Any]) -> bytes:
        """Hash a left value, or only its foreign key if the value's bytes change when its class gets a new field.

        Subscriptions are stored, so the hash of such bytes would make every later response look stale.
        """
        if value is None:
            return _NO_DIGEST
        if self._value in LOSSLESS or "subscription-hash" in self.context.config._kafka_exact:
            return murmur3_128(self._value.serialize(value))
        foreign_key = extractor(key, value)
        return murmur3_128(b"\0" if foreign_key is None else b"\1" + self._foreign_key.serialize(foreign_key))


class SubscriptionSend(_ForeignKeyNode):
    """Turns changes of the left table into subscriptions, keyed by the foreign key."""

    __slots__ = ("_extractor", "_left", "versioned")

    def __init__(self, serdes: SerdeChoice, extractor: Callable[[Any, Any], Any], *, left: bool) -> None:
        super().__init__(serdes)
        self._extractor = extractor
        self._left = left
        self.versioned = False
        """Whether the left table is versioned."""

    def process(self, key: Any, value: Change, timestamp: int, headers: Headers) -> None:
        if self.versioned and not value.is_latest:
            self.context.drop(self.name, "not the latest version")
            return
        old = None if value.old is None else self._extractor(key, value.old)
        new = None if value.new is None else self._extractor(key, value.new)
        digest: bytes | None = None

        def send(foreign_key: Any, instruction: Instruction) -> None:
            nonlocal digest
            if digest is None:
                digest = self._digest(key, value.new, self._extractor)
            subscription = Subscription(instruction, self.context.partition, digest, self._primary_key.serialize(key))
            self.forward(foreign_key, subscription, timestamp, headers)

        if self._left:
            if value.old is None and value.new is None:
                return
            if old is not None and self._differ(new, old):
                send(old, Instruction.DELETE)
            send(new, Instruction.PROPAGATE)
        elif new is None:
            if value.new is not None:
                self.context.drop(self.name, "null foreign key")
            if old is not None:
                send(old, Instruction.DELETE_AND_PROPAGATE)
        elif old is not None and self._differ(new, old):
            send(old, Instruction.DELETE)
            send(new, Instruction.PROPAGATE)
        else:
            send(new, Instruction.PROPAGATE_IF_FOUND)

    def _differ(self, new: Any, old: Any) -> bool:
        return new is None or self._foreign_key.serialize(new) != self._foreign_key.serialize(old)


class SubscriptionReceive(_ForeignKeyNode):
    """Stores each subscription under (foreign key, primary key), and forwards it."""

    __slots__ = ("_store", "store_name")

    def __init__(self, serdes: SerdeChoice, store_name: str) -> None:
        super().__init__(serdes)
        self.store_name = store_name

    def open(self, context: TaskContext) -> None:
        super().open(context)
        self._store = context.store(self.store_name, self.name)

    def process(self, key: Any, value: Subscription, timestamp: int, headers: Headers) -> None:
        if key is None:
            if value.instruction is not Instruction.PROPAGATE:
                self.context.drop(self.name, "null foreign key")
                return
        else:
            combined = _prefix(self._foreign_key, key) + value.primary_key
            deletes = value.instruction in (Instruction.DELETE, Instruction.DELETE_AND_PROPAGATE)
            self._store.update(combined, None if deletes else value, timestamp, headers, timestamp, headers)
        self.forward(key, value, timestamp, headers)


def _prefix(serde: Serde[Any], foreign_key: Any) -> bytes:
    data = serde.serialize(foreign_key)
    return _SIZE.pack(len(data)) + data


class SubscriptionJoin(_ForeignKeyNode):
    """Responds to a subscription with the right table's current value."""

    __slots__ = ("_getter", "_view")

    def __init__(self, serdes: SerdeChoice, view: View) -> None:
        super().__init__(serdes)
        self._view = view

    def open(self, context: TaskContext) -> None:
        super().open(context)
        self._getter = self._view.open(context, self.name)

    def process(self, key: Any, value: Subscription, timestamp: int, headers: Headers) -> None:
        found = None if key is None else self._getter.get(key)
        instruction = value.instruction
        if instruction is Instruction.DELETE or (instruction is Instruction.PROPAGATE_IF_FOUND and found is None):
            return
        foreign_value = None
        if found is not None:
            timestamp = max(timestamp, found.timestamp)
            if instruction is not Instruction.DELETE_AND_PROPAGATE:
                foreign_value = self._foreign_value.serialize(found.value)
        primary_key = self._primary_key.deserialize(value.primary_key)
        self.forward(primary_key, Response(value.partition, value.digest, foreign_value), timestamp, headers)


class ForeignTableJoin(_ForeignKeyNode):
    """Sends each change of the right table to all subscribers of its key."""

    __slots__ = ("_store", "store_name", "versioned")

    def __init__(self, serdes: SerdeChoice, store_name: str) -> None:
        super().__init__(serdes)
        self.store_name = store_name
        self.versioned = False
        """Whether the right table is versioned."""

    def open(self, context: TaskContext) -> None:
        super().open(context)
        self._store = context.store(self.store_name, self.name)

    def process(self, key: Any, value: Change, timestamp: int, headers: Headers) -> None:
        if key is None or (self.versioned and not value.is_latest):
            self.context.drop(self.name, "null key" if key is None else "not the latest version")
            return
        prefix = _prefix(self._foreign_key, key)
        foreign_value = None if value.new is None else self._foreign_value.serialize(value.new)
        after = (int.from_bytes(prefix) + 1).to_bytes(len(prefix))
        for combined, found in self._store.range(prefix, after):
            if combined.startswith(prefix):
                subscription = found.value
                primary_key = self._primary_key.deserialize(subscription.primary_key)
                self.forward(
                    primary_key,
                    Response(subscription.partition, subscription.digest, foreign_value),
                    timestamp,
                    headers,
                )


class ResponseJoin(_ForeignKeyNode):
    """Joins a response with the left value, unless that value has changed since it subscribed."""

    __slots__ = ("_extractor", "_getter", "_joiner", "_left", "_view")

    def __init__(
        self,
        serdes: SerdeChoice,
        extractor: Callable[[Any, Any], Any],
        view: View,
        joiner: Callable[[Any, Any], Any],
        *,
        left: bool,
    ) -> None:
        super().__init__(serdes)
        self._extractor = extractor
        self._view = view
        self._joiner = joiner
        self._left = left

    def open(self, context: TaskContext) -> None:
        super().open(context)
        self._getter = self._view.open(context, self.name)

    def process(self, key: Any, value: Response, timestamp: int, headers: Headers) -> None:
        found = self._getter.get(key)
        current = None if found is None else found.value
        if self._digest(key, current, self._extractor) != value.digest:
            self.context.drop(self.name, "stale subscription response")
            return
        result = None
        if value.foreign_value is not None or (self._left and found is not None):
            foreign = None if value.foreign_value is None else self._foreign_value.deserialize(value.foreign_value)
            result = self._joiner(current, foreign)
        self.forward(key, result, timestamp, headers)
