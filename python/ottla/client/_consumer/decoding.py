"""Deserialization of consumed records, and the handling of records that fail it."""

from __future__ import annotations

import traceback
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Literal, Self

from ottla._common.callbacks import check_plain
from ottla._common.extras import MissingExtra
from ottla._native import ConsumerRecord
from ottla._schemas.registry.framing import framed, takes_ids
from ottla._schemas.registry.pending import DEFERS, RegistryUnavailable, SchemaPending
from ottla.client._base import Client
from ottla.client._deferred import wait_for_schema
from ottla.client._network.thread import log
from ottla.client._producer.dead_letters import DEAD_LETTER_PRODUCER, error_headers, write_dead_letter
from ottla.client._topic import Topic
from ottla.client._topic_serdes import Binder
from ottla.errors import ErrorCode, InvalidRecordError

if TYPE_CHECKING:
    from ottla._schemas.registry.lookup import Schemas
    from ottla.client._producer.producer import Producer

OnDecodeError = Literal["raise", "skip", "dead_letter"]
Deserializers = tuple[Callable[[bytes], object] | None, Callable[[bytes], object] | None, bool, bool]
"""Those for keys and for values, and whether each takes a schema id from a header."""


class DecodeError(InvalidRecordError):
    """A deserializer failed on `record`, whose key and value are bytes. `__cause__` is its error."""

    __module__ = "ottla.client"

    def __init__(self, record: ConsumerRecord, message: str) -> None:
        super().__init__(ErrorCode.INVALID_RECORD, message)
        self.record: ConsumerRecord = record


@dataclass(frozen=True)
class ValueSource:
    """What a consumer knows about the values of a topic, without reading one.

    Attributes:
        schemas: Returns the registry for values with a schema id. It is None if the topic is declared without ids.
        format: The format in which the topic is declared, if it has a registry.
    """

    schemas: Callable[[], Schemas] | None
    format: str | None = None


class Decoder:
    """Applies deserializers, in the application's thread."""

    def __init__(
        self,
        key: Callable[[bytes], object] | None,
        value: Callable[[bytes], object] | None,
        on_error: OnDecodeError,
        dead_letter_topic: str | None,
        client: Client,
    ) -> None:
        if (on_error == "dead_letter") != (dead_letter_topic is not None):
            raise ValueError('on_decode_error="dead_letter" and dead_letter_topic must be set together')
        for function in key, value:
            check_plain(function, "a deserializer must be a plain function")
        self._given = key, value
        self._own: Deserializers = key, value, takes_ids(key), takes_ids(value)
        self._typed: dict[str, Deserializers] = {}
        self._declared: dict[str, Topic[Any, Any]] = {}
        self._bind = Binder.of(client._registry)
        self._on_error, self._dead_letter_topic, self._client = on_error, dead_letter_topic, client
        self._producer: Producer | None = None
        self.is_needed: bool = key is not None or value is not None

    def reset(self) -> None:
        """Discard the types of the topics, and the schemas of the registry."""
        self._typed, self._bind, self.is_needed = {}, Binder.of(self._client._registry), any(self._own)
        key, value = map(self._bind.function, self._given)
        self._own = key, value, takes_ids(key), takes_ids(value)

    def declare(self, topics: Iterable[str], *, keeps_types: bool = False) -> None:
        """Use the types of the `Topic`s among these. A mere name loses its earlier types, unless `keeps_types`.

        Raises:
            ValueError: A topic has two declarations, or needs a schema registry that the connection lacks.
        """
        typed, seen = dict(self._typed), dict[str, Topic[Any, Any]]()
        for topic in topics:
            if type(topic) is Topic:
                other = seen.setdefault(topic.name, topic)
                if (other.key_serde, other.value_serde) != (topic.key_serde, topic.value_serde):
                    raise ValueError(f"a consumer reads a topic with one declaration, and got {other!r} and {topic!r}")
                key, value = (self._bind(one, repr(topic)).deserialize for one in (topic.key_serde, topic.value_serde))
                typed[topic.name] = key, value, takes_ids(key), takes_ids(value)
            elif not keeps_types and topic not in seen:
                typed.pop(topic, None)
        self._typed, self.is_needed = typed, bool(typed) or any(self._own)
        self._declared = {name: topic for name, topic in (self._declared | seen).items() if name in typed}

    def source_of(self, topic: str) -> ValueSource:
        """Return where the schemas of a topic's values are: with its serde, or else in the connection's registry."""
        declared = self._declared.get(topic) if topic in self._typed else None
        if declared is None:
            own = getattr(self._own[1], "schemas", None)
            return ValueSource(self._bind.registry if own is None else lambda: own)
        serializer: Any = self._bind(declared.value_serde).serialize
        if hasattr(serializer, "for_topic"):
            return ValueSource(lambda: serializer.schemas, serializer.format)
        return ValueSource(None if declared._declared[2] == "json" else self._bind.registry)

    def decode(
        self, records: list[ConsumerRecord]
    ) -> tuple[list[ConsumerRecord[Any, Any]], Exception | SchemaPending | None]:
        """Decode up to the first record that fails; returns those before it, and its error. Null stays None."""
        decoded, typed, topic = [], self._typed, None
        of_key, of_value, frames_key, frames_value = self._own
        token = DEFERS.set(True)
        try:
            for record in records:
                if typed and record.topic != topic:
                    of_key, of_value, frames_key, frames_value = typed.get(topic := record.topic, self._own)
                key, value = record.raw_key, record.raw_value
                if (frames_key or frames_value) and (headers := record.headers):
                    key = framed(key, headers, is_key=True) if frames_key and key is not None else key
                    value = framed(value, headers) if frames_value and value is not None else value
                decoded.append(
                    record.decoded(
                        key if key is None or of_key is None else of_key(key),
                        value if value is None or of_value is None else of_value(value),
                    )
                )
        except (Exception, SchemaPending) as error:
            return decoded, error
        finally:
            DEFERS.reset(token)
        return decoded, None

    async def dispose(self, record: ConsumerRecord, error: Exception | SchemaPending) -> bool:
        """Wait for a schema and return False, or apply `on_decode_error` and return True: the record may be skipped.

        Raises:
            DecodeError: The policy is `"raise"`.
            KafkaError: The dead letter was not written.
            ConnectionError: The schema registry is unreachable.
        """
        if isinstance(error, SchemaPending):
            try:
                await wait_for_schema(error)
                return False
            except Exception as failure:
                error = failure
        place = f"{record.topic}-{record.partition} at offset {record.offset}"
        if isinstance(error, RegistryUnavailable):
            raise RegistryUnavailable(f"{place} cannot be decoded now: {error}") from None
        if isinstance(error, ConnectionError | MissingExtra):
            raise error  # the record may be valid
        text = f"{place} cannot be decoded: {type(error).__name__}: {error}"
        if self._on_error == "raise":
            raise DecodeError(record, f'{text}. on_decode_error="skip" or "dead_letter" skips it.') from error
        if self._dead_letter_topic is not None:
            if self._producer is None:
                self._producer = await dead_letter_producer(self._client).__aenter__()
            await send_dead_letter(self._producer, self._dead_letter_topic, record, error)
        log.warning("%s (%s)", text, self._on_error)
        return True

    async def aclose(self) -> None:
        producer, self._producer = self._producer, None
        if producer is not None:
            await producer._close(has_failed=True)


class DecodingClient(Client):
    """The base class of the consumers. It subscribes to the constructor's `topic` each time it opens."""

    _decoder: Decoder
    _topic: Any = None
    subscribe: Any

    async def __aenter__(self) -> Self:
        await super().__aenter__()
        try:
            self._decoder.reset()
            if self._topic is not None:
                await self.subscribe(self._topic)
        except BaseException as error:
            await self.__aexit__(type(error), error, None)
            raise
        return self


def dead_letter_producer(client: Client, settings: Mapping[str, str] | None = None) -> Producer:
    """Create a producer with the brokers and credentials of `client`."""
    from ottla.client._producer.producer import Producer

    servers = ",".join(f"[{host}]:{port}" for host, port in client._servers)
    settings = {"bootstrap.servers": servers, **DEAD_LETTER_PRODUCER, **(settings or {})}
    producer = Producer(settings, client_id=client._client_id, security_protocol="PLAINTEXT")
    producer._security = client._security  # the keyword above keeps the connection file from replacing it
    return producer


async def send_dead_letter(producer: Producer, topic: str, record: ConsumerRecord[Any, Any], error: Exception) -> None:
    """Write the original record with headers that describe the error. Raise `error` if that would be a loop."""
    producer.network.sync_required_by = "a consumer whose offsets pass its dead letters"
    if record.topic == topic:
        error.add_note(f"the record at offset {record.offset} is already in the dead-letter topic {topic}")
        raise error
    await write_dead_letter(producer, topic, record.raw_key, record.raw_value, dead_letter_headers(record, error))


def dead_letter_headers(record: ConsumerRecord[Any, Any], error: Exception) -> list[tuple[str, bytes | None]]:
    """Return the record's headers, and those that describe the error, named as in Kafka Connect."""
    about = {
        "topic": record.topic,
        "partition": str(record.partition),
        "offset": str(record.offset),
        "exception.class.name": type(error).__qualname__,
        "exception.message": str(error),
        "exception.stacktrace": "".join(traceback.format_exception(error)),
    }
    return [*record.headers, *error_headers("__connect.errors.", about)]
