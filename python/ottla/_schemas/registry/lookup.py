"""The schemas of one registry as cached codecs, for the serializers, the command line, the console and tables.

A lookup runs in a thread, which all callers that need it share. A caller that misses the cache blocks, unless it has
set `DEFERS`. It then gets `SchemaPending`, waits without blocking its event loop, and repeats its call.
"""

from __future__ import annotations

import logging
import os
import re
import sys
import threading
from collections.abc import Callable, Hashable, Mapping
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, TypeVar

from ottla._common.extras import MissingExtra, needs_extra
from ottla._schemas.registry.client import run
from ottla._schemas.registry.core import Operation, Registry, RequestRejected
from ottla._schemas.registry.framing import SchemaId, is_framed, split_id, with_id
from ottla._schemas.registry.history import Histories, Numbers
from ottla._schemas.registry.pending import (
    DEFERS,
    LOOKUP_TIMEOUT_S,
    RegistryDown,
    RegistryUnavailable,
    SchemaPending,
    retry_in_outage,
)
from ottla._schemas.values import to_text

if TYPE_CHECKING:
    import ssl

    from ottla._schemas.formats.codec import Codec

log = logging.getLogger("ottla.client")

CACHED_MAX: Final = 1000
UNKNOWN_FOR_S: Final = 5.0
"""The time for which an unknown or unusable schema is not requested again."""
UNKNOWN_KEYS_MAX: Final = 10
"""While this many ids count as unknown, no further id of a key is requested."""
SCHEMA_BYTES_MAX: Final = 4 << 20

T = TypeVar("T")


class Schemas:
    """The schemas of a registry. Any thread may use it.

    Methods raise `ValueError` for what is wrong with a record or a schema, and `RegistryUnavailable` otherwise.

    Args:
        url: The registry's URL, or several with commas between them.
        config: The login and the key stores, by Confluent's names, with or without `schema.registry.`.
        ssl_context: Replaces the TLS settings in `config`.
        subject: If it names a context, such as `:.eu:orders-value`, ids are looked up there.
        only: The only format to accept.
        avro_reader: The text of a schema to which Avro values are resolved.
        note: See `Credentials`.

    Raises:
        ValueError: The URL or a setting is invalid.
    """

    def __init__(
        self,
        url: str,
        config: Mapping[str, object] | None = None,
        ssl_context: ssl.SSLContext | None = None,
        *,
        subject: str | None = None,
        only: str | None = None,
        avro_reader: str | None = None,
        note: str = "",
    ) -> None:
        from ottla._config.reader import did_you_mean
        from ottla._http.credentials import NAMES, Credentials

        if not url.lower().startswith(("http://", "https://")):
            raise ValueError("the schema registry's URL must begin with http:// or https://")
        config = {name.removeprefix("schema.registry."): value for name, value in (config or {}).items()}
        if unknown := sorted(config.keys() - NAMES - {"ssl.keystore.type", "ssl.truststore.type"}):
            raise ValueError(f"registry_config has no setting {unknown[0]!r}{did_you_mean(unknown[0], NAMES)}")
        self._urls = re.split(r",\s*(?=https?://)", url)
        self.narrow(subject, only, avro_reader)
        self.registry()
        self._credentials = Credentials(config, ssl_context, note=note)
        self._results: dict[Hashable, Any] = {}
        self._unknown: dict[Hashable, tuple[float, str]] = {}
        self._in_flight: dict[Hashable, tuple[Future[Any], int, float]] = {}
        self._has_warned = False

    def narrow(self, subject: str | None, only: str | None, avro_reader: str | None) -> None:
        """Set the constructor's arguments of these names, before the first lookup."""
        context = re.match(r":\.[^:]*:", subject or "")
        # Each lookup gets a new client, so that only the bounded cache keeps schemas.
        self.registry = partial(Registry, self._urls, context[0] if context else "")
        self._subject, self._only, self._avro_reader = subject, only, avro_reader
        self._histories = Histories(self.run, self.registry, self._usable)

    def run(self, operation: Operation[T]) -> T:
        """Run an operation of `registry()`. Blocking."""
        try:
            return run(operation, self._credentials)
        except RequestRejected as error:
            raise RegistryUnavailable(str(error)) from error
        except ConnectionError as error:
            raise RegistryDown(str(error)) from None
        except (KeyError, TypeError) as error:
            raise RegistryUnavailable(f"the schema registry's response is malformed: {error!r}") from None

    def codec(self, schema_id: SchemaId) -> Codec:
        """Return the schema with this id."""
        found: Codec | None = self._results.get(schema_id)
        return found or self.cached(schema_id, partial(self._load, schema_id))

    def _usable(self, schema_id: SchemaId) -> Codec | None:
        with suppress(ValueError):
            return self.codec(schema_id)
        return None

    def revised(self, schema_id: SchemaId, subject: str) -> Codec:
        """Like `codec`, for a reader that resolves the versions of a topic's subject. See `Histories.revised`."""
        load = partial(self._histories.revised, self.codec(schema_id), schema_id, subject)
        return self.cached((schema_id, "revised", subject), load)

    def numbers(self, schema_id: SchemaId) -> list[Numbers]:
        """Return the field numbers in each subject of a Protobuf schema."""
        subjects, versions = self._histories.subjects(schema_id, self._subject), self._histories.versions
        return self.cached((schema_id, None), lambda: [Numbers(versions(one, schema_id)) for one in subjects])

    def with_text(self, schema_id: SchemaId, text: str) -> Codec | None:
        """Return the Protobuf schema with this text in the subjects of another one. Only a registry can parse it."""

        def find(subject: str) -> Operation[int | None]:
            with suppress(ValueError, RequestRejected):
                return (yield from self.registry().schema_id(subject, text, "PROTOBUF", register=False))
            return None

        def load() -> list[Codec | None]:
            ids = filter(None, map(self.run, map(find, self._histories.subjects(schema_id, self._subject))))
            return [next(map(self._usable, ids), None)]

        return self.cached((schema_id, text), load)[0]

    def read(self, data: bytes) -> Any:
        """Decode a key or a value in Confluent's wire format."""
        schema_id, payload = split_id(data)
        return self.codec(schema_id).read(payload)

    def shown(self, data: bytes) -> Any:
        """Like `read`, for people: a captured date is a `date`, and not the number of its day."""
        schema_id, payload = split_id(data)
        return self.codec(schema_id).read_shown(payload)

    def key_text(self, key: bytes) -> bytes:
        """Return a key as JSON or text, or unchanged if it cannot be decoded: binary numbers also begin with zeros."""
        if is_framed(key) and self._may_be_key_id(split_id(key)[0]):
            try:
                return to_text(self.shown(key))
            except ValueError:
                return key
        return key

    def _may_be_key_id(self, schema_id: SchemaId) -> bool:
        """Return whether to look up a key's id. Binary keys can hold any number of unknown ones."""
        if schema_id in self._results:
            return True
        recent = list(self._unknown.values())[-UNKNOWN_KEYS_MAX:]
        return schema_id != 0 and (len(recent) < UNKNOWN_KEYS_MAX or recent[0][0] < monotonic())

    def latest_id(self, subject: str) -> int | None:
        """Return the id of a subject's latest schema, or None if there is no such subject. Blocking and uncached."""
        try:
            return retry_in_outage(lambda: self.run(self.registry().latest_id(subject)))
        except ValueError:
            return None

    def version_ids(self, subject: str) -> list[int]:
        """Return the ids of a subject's versions, oldest first. Blocking and uncached."""
        return retry_in_outage(lambda: self.run(self.registry().version_ids(subject)))

    def write_text(self, schema_id: int, text: bytes) -> bytes:
        """Encode JSON with a schema, in Confluent's wire format."""
        return with_id(schema_id, self.codec(schema_id).write_text(text))

    def cached(self, key: Hashable, load: Callable[[], T]) -> T:
        """Return the result of `load`, which blocks and is called once for each key. May raise `SchemaPending`.

        Numbers and strings are the keys of schema ids.
        """
        result: T | None = self._results.get(key)
        if result is not None:
            return result
        until_s, problem = self._unknown.get(key, (0.0, ""))
        if monotonic() < until_s:
            raise ValueError(problem)
        pending = SchemaPending(partial(self._start, key, load))
        if DEFERS.get():
            raise pending
        if not self._has_warned and _is_on_event_loop():
            self._has_warned = True
            log.warning("A serde blocks the event loop to query the registry: use serialize_async or deserialize_async")
        loaded: T = retry_in_outage(pending.wait)
        return loaded

    def _start(self, key: Hashable, load: Callable[[], Any]) -> Future[Any]:
        """Return the lookup in flight, or start one. A race can start two, which is harmless and needs no lock."""
        future, process, began_s = self._in_flight.get(key) or (Future[Any](), 0, 0.0)
        if process != os.getpid() or monotonic() - began_s > LOOKUP_TIMEOUT_S:
            future = Future()
            self._in_flight[key] = future, os.getpid(), monotonic()
            threading.Thread(target=self._finish, args=(key, load, future), name="ottla-schemas", daemon=True).start()
        return future

    def _finish(self, key: Hashable, load: Callable[[], Any], future: Future[Any]) -> None:
        try:
            _put(self._results, key, result := load())
        except Exception as error:
            if isinstance(key, int | str) and isinstance(error, ValueError):
                _put(self._unknown, key, (monotonic() + UNKNOWN_FOR_S, str(error)))
            self._in_flight.pop(key, None)
            future.set_exception(error)
        else:
            self._in_flight.pop(key, None)
            future.set_result(result)

    def _load(self, schema_id: SchemaId) -> Codec:
        registry = self.registry()
        try:
            kind = self.run(registry.schema_type(schema_id))
        except ValueError as error:
            raise ValueError(f"the schema id {schema_id} is unknown: {error}") from None
        if self._only not in (None, kind):
            raise ValueError(f"the schema with id {schema_id} is of type {kind}, and this serde is for {self._only}")
        texts = self.run(registry.with_references(schema_id, serialized=kind == "PROTOBUF"))
        return codec_of(schema_id, kind, texts, self._avro_reader)


def codec_of(schema_id: SchemaId, kind: str, texts: Mapping[str, str], avro_reader: str | None = None) -> Codec:
    """Parse the result of `Registry.with_references`, or raise `ValueError` or `MissingExtra`."""
    try:
        if sum(map(len, texts.values())) > SCHEMA_BYTES_MAX:
            raise ValueError(f"it has more than {SCHEMA_BYTES_MAX} bytes")
        return _parse(kind, texts, avro_reader)
    except MissingExtra:
        raise
    except Exception as error:  # the libraries raise many kinds of errors for a malformed schema
        reason = str(error)[:500] if type(error) is ValueError else f"{type(error).__name__}: {str(error)[:500]}"
        raise ValueError(f"the schema with id {schema_id} cannot be used: {reason}") from None


def _parse(kind: str, texts: Mapping[str, str], avro_reader: str | None) -> Codec:
    with needs_extra("schemas", f"a schema of type {kind}"):
        if kind == "AVRO":
            from ottla._schemas.formats.avro_codec import AvroCodec

            return AvroCodec(texts, avro_reader)
        if kind == "PROTOBUF":
            from ottla._schemas.formats.protobuf_codec import ProtobufCodec

            return ProtobufCodec(texts)
        if kind == "JSON":
            from ottla._schemas.formats.json_codec import JsonCodec

            return JsonCodec(texts)
    raise ValueError(f"its type is {kind}")


def _put(cache: dict[Hashable, T], key: Hashable, value: T) -> None:
    cache.pop(key, None)
    cache[key] = value
    for oldest in list(cache)[:-CACHED_MAX]:
        cache.pop(oldest, None)


def _is_on_event_loop() -> bool:
    asyncio, trio = sys.modules.get("asyncio"), getattr(sys.modules.get("trio"), "lowlevel", None)
    return bool((asyncio and asyncio._get_running_loop()) or (trio and trio.in_trio_task()))
