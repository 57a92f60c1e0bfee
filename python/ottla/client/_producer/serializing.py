"""Applies a producer's key and value serializers."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterator
from typing import Any

from ottla._common.callbacks import check_plain
from ottla._schemas.registry.framing import without_ids
from ottla._schemas.registry.pending import DEFERS, SchemaPending
from ottla._schemas.registry.subjects import subject_for
from ottla.client._records import Headers, ProducerRecord
from ottla.client._serde import Serde
from ottla.client._topic import Topic
from ottla.client._topic_serdes import CACHED_MAX, Binder, TopicSerde

Serializer = Callable[[Any], bytes | None]


class Serializers:
    """The two serializers, each of which may be absent."""

    serdes: tuple[Serde[Any], Serde[Any]] | None = None
    """Those of a `Topic`'s keys and values."""

    def __init__(self, key: Serializer | None, value: Serializer | None) -> None:
        for function in key, value:
            check_plain(function, "a serializer must be a plain function")
        self._given = key, value
        self._key, self._value = key, value
        self._key_for_topic, self._value_for_topic = getattr(key, "for_topic", None), getattr(value, "for_topic", None)
        self.is_needed: bool = key is not None or value is not None

    def bound(self, bind: Binder) -> Serializers:
        """Return the serializers with a producer's registry, for those that have no URL of their own."""
        made = Serializers(*map(bind.function, self._given))
        made._given = self._given
        return made

    def pair(self, topic: str | None, key: Any, value: Any) -> tuple[Any, Any]:
        """Serialize a key and a value. Raises `SchemaPending` if a serializer must query a schema registry first."""
        token = DEFERS.set(True)
        try:
            if key is not None and self._key is not None:
                for_topic = self._key_for_topic
                key = for_topic(subject_for(topic, is_key=True), key) if topic and for_topic else self._key(key)
            if value is not None and self._value is not None:
                for_topic = self._value_for_topic
                value = for_topic(subject_for(topic), value) if topic and for_topic else self._value(value)
        finally:
            DEFERS.reset(token)
        return key, value

    def headers(self, headers: Headers) -> Headers:
        """Remove the schema ids that would contradict those that the serializers write."""
        kept: Headers = without_ids(headers, self._key_for_topic, self._value_for_topic)
        return kept


class TopicSerializers(Serializers):
    """The serializers of a `Topic`, with one producer's registry."""

    def __init__(self, topic: Topic[Any, Any], bind: Binder) -> None:
        keys, values = bind(topic.key_serde, repr(topic)), bind(topic.value_serde, repr(topic))
        super().__init__(keys.serialize, values.serialize)
        self.topic, self.serdes = topic, (keys, values)
        self._write_key, self._write_value = keys.serializer_for(topic, is_key=True), values.serializer_for(topic)
        self._has_text_keys = isinstance(keys, TopicSerde) and keys.scalar is str

    def pair(self, topic: str | None, key: Any, value: Any) -> tuple[Any, Any]:
        token, part = DEFERS.set(True), "key"
        try:
            if key is not None:
                key = key.encode() if type(key) is str and self._has_text_keys else self._write_key(key)
            part = "value"
            return key, None if value is None else self._write_value(value)
        except TypeError as error:
            raise TypeError(f"{self.topic!r} cannot take this {part}: {error}") from None
        finally:
            DEFERS.reset(token)


class SerializersByTopic:
    """Chooses between a producer's own serializers and those of a `Topic`, while the producer is open."""

    def __init__(self, own: Serializers, bind: Binder) -> None:
        self._own, self._bind = own, bind
        self._typed: dict[int, TopicSerializers] = {}
        """By the `id` of the `Topic`, which each entry keeps alive: equal names may have other types."""

    def of(self, topic: str | None) -> Serializers:
        """Return the serializers for a topic. Raises `InvalidClientConfig` if they need a registry and have none."""
        if type(topic) is not Topic:
            return self._own
        if (found := self._typed.get(id(topic))) is None:
            if len(self._typed) >= CACHED_MAX:
                self._typed.clear()
            found = self._typed[id(topic)] = TopicSerializers(topic, self._bind)
        return found

    def records(
        self, records: Iterator[Any], topic: str | None, held: list[tuple[Any, SchemaPending]]
    ) -> Iterator[object]:
        """Serialize records up to the first that waits for a schema, which is put in `held`."""
        common = self.of(topic)
        for record in records:
            try:
                if isinstance(record, ProducerRecord):
                    if not (own := self.of(name := record.topic or topic)).is_needed:
                        yield record
                        continue
                    key, value = own.pair(name, record.key, record.value)
                    headers = record.headers and own.headers(record.headers)
                    yield dataclasses.replace(record, topic=name and str(name), key=key, value=value, headers=headers)
                elif topic is None:
                    yield record  # a `Row` holds bytes
                elif type(record) is tuple and len(record) == 2:
                    yield common.pair(topic, *record)
                else:
                    yield common.pair(topic, None, record)
            except SchemaPending as pending:
                held.append((record, pending))
                return
