"""What Streams needs from serdes that use a schema registry: subjects, and keys whose bytes survive a new version."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from datetime import date, time, timedelta
from decimal import Decimal
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any, Protocol

from msgspec import UNSET

from ottla._schemas.keys import fields_of, identity, key_change, shape_of
from ottla._schemas.logical import DIGITS, logical_type, parse_moment
from ottla._schemas.registry.framing import split_id, with_id
from ottla._schemas.registry.subjects import subject_for
from ottla._schemas.types import TIMES, US
from ottla.client.lowlevel import CapturedKeys
from ottla.streams import serdes
from ottla.streams.errors import KeyIdentityError
from ottla.streams.serdes import Serde, WindowedSerde

if TYPE_CHECKING:
    from ottla._schemas.formats.codec import Codec
    from ottla._schemas.registry.lookup import Schemas
    from ottla._schemas.types import Type


class Serializer(Protocol):
    """The `serialize` of a serde with a schema registry."""

    schemas: Schemas
    subject: str | None
    """The subject that the user has given."""

    def schema_id(self, subject: str) -> int: ...


def registry_of(serde: Serde[Any]) -> Serializer | None:
    """Return the serializer with a schema registry that a serde is or wraps, if any."""
    if isinstance(serde, WindowedSerde | serdes.ChangedSerde):
        return registry_of(serde.inner)
    serialize: Any = serde.serialize
    return serialize if hasattr(serialize, "for_topic") else None


def has_writers_keys(serde: Serde[Any]) -> bool:
    """Return whether the bytes of a key, and so its partition, depend on who has written it."""
    return isinstance(serde, CapturedKeys) or registry_of(serde) is not None


def for_topic(serde: Serde[Any], topic: str, *, is_key: bool = False, is_stored: bool = False) -> Serde[Any]:
    """Return a serde that registers its schema in the subject of a topic. Without a registry, return `serde` itself.

    With `is_stored`, a key keeps its bytes when its schema gets a new version.
    """
    if (serializer := registry_of(serde)) is None:
        return serde
    if isinstance(serde, serdes.ChangedSerde):
        return serdes.changed(for_topic(serde.inner, topic))
    if isinstance(serde, WindowedSerde):
        if serde.has_end is None:
            return serde
        inner = for_topic(serde.inner, topic, is_key=is_key, is_stored=is_stored)
        outer = serdes.session_windowed(inner) if serde.has_end else serdes.time_windowed(inner, 0)
        return replace(serde, serialize=outer.serialize, inner=inner)
    if is_key:
        keys = _StoredKeys(serde, serializer, topic)
        write = keys.serialize if is_stored else serde.serializer_for(topic, is_key=True)
        return SchemaKeySerde(write, serde.deserialize, keys.from_text)
    return Serde(serde.serializer_for(topic, is_key=is_key), serde.deserialize)


@dataclass(frozen=True)
class SchemaKeySerde(Serde[Any]):
    """A serde for the keys of one topic or store, which have a schema id."""

    from_text: Callable[[bytes], Any]
    """Reads a key from JSON, or from plain text if its schema is a string."""


class _StoredKeys:
    """Writes each key with the oldest version of its subject that can hold it."""

    def __init__(self, serde: Serde[Any], serializer: Serializer, topic: str) -> None:
        self._write, self._read = serde.serializer_for(topic, is_key=True), serde.deserialize
        self._serializer, self._schemas = serializer, serializer.schemas
        self._subject = serializer.subject or subject_for(topic, is_key=True)

    @cached_property
    def _earlier(self) -> list[tuple[int, Codec]]:
        return self._schemas.cached((self._subject, "earlier keys"), self._find_earlier)

    def _find_earlier(self) -> list[tuple[int, Codec]]:
        """Return the versions that may have written stored keys. Each has the identities of its predecessor."""
        schemas, usable = self._schemas, list[tuple[int, "Codec"]]()
        try:
            own_id = self._serializer.schema_id(self._subject)
        except ValueError as error:
            raise KeyIdentityError(f"the schema of the keys cannot be used in {self._subject}: {error}") from None
        for schema_id in schemas.version_ids(self._subject):
            codec = schemas.codec(schema_id)
            change = key_change(shape_of(usable[-1][1].type), shape_of(codec.type)) if usable else None
            if schema_id == own_id:
                if change is not None:
                    raise self._changed(change)
                break
            if change is None:
                usable.append((schema_id, codec))
        return usable

    def from_text(self, text: bytes) -> Any:
        schema_id = self._schemas.cached((self._subject, "id"), partial(self._serializer.schema_id, self._subject))
        return self._read(self._schemas.write_text(schema_id, text))

    def _changed(self, change: str) -> KeyIdentityError:
        return KeyIdentityError(
            f"the stored keys of subject {self._subject} would no longer be found: {change}. Undo the change, or run "
            "`ottla streams reset` and delete the subject permanently"
        )

    def serialize(self, key: Any) -> bytes:
        earlier, data = self._earlier, self._write(key)
        for schema_id, codec in earlier:
            try:
                older = with_id(schema_id, as_written_by(codec, key, data))
                read = self._read(older)
            except ValueError:
                continue  # for example, the key needs a number that is wider than this version's
            known = {field.name for field in codec.type_of(older[5:]).fields}
            # Protobuf has no defaults in its schemas, so only reading shows what the class fills in.
            fields = fields_of(read) if known else {}
            for name, value in fields.items():
                if value is not None and name not in known:
                    raise self._changed(f"the key's field {name!r} was added, and its default is not null")
            if identity(read) == identity(key):
                return older
        return data


def as_written_by(codec: Codec, key: Any, own: bytes) -> bytes:
    """Encode a key with another schema, without the fields that it lacks. `own` is the key as its serde writes it.

    Raises:
        ValueError: The key does not fit the schema.
    """
    if codec.format == "PROTOBUF" and hasattr(key, "ListFields"):
        payload = split_id(own)[1]
        if {field.name for field in codec.type_of(payload).fields} >= fields_of(key).keys():
            return payload
    return codec.write(codec.convert(codec.as_stored(_projected(key, codec.type))))


def _projected(value: Any, type_: Type) -> Any:
    if type_.kind == "array" and isinstance(value, list | tuple):
        return [_projected(part, type_.parts[0]) for part in value]
    if type_.kind != "record" or not isinstance(fields := fields_of(value), Mapping):
        return _as_captured(getattr(value, "value", value), type_)  # of an enum
    return {field.name: _projected(fields[field.name], field.type) for field in type_.fields if field.name in fields}


def _as_captured(value: Any, type_: Type) -> Any:
    """Return the form that the CDC sources choose for a value, where its type allows several or lacks its class."""
    meant = logical_type(type_)
    if isinstance(value, timedelta) and type_.kind in ("int", "long"):
        return value // timedelta(microseconds=1) * US // (meant.unit_ns if meant.kind == "time" else US)
    if isinstance(value, Decimal) and type_.kind in ("string", "double", "record"):
        text = f"{value:f}"
        shortest = Decimal(text.rstrip("0") if "." in text else text)
        return {"string": text, "double": float(value)}.get(type_.kind, shortest)
    if type_.kind != "string" or value is None or isinstance(value, str | bytes | int | float):
        return value
    if meant.kind not in TIMES or not isinstance(value, date | time):
        return str(value)  # a UUID, an IP address
    whole, _, fraction = parse_moment(meant.kind, value.isoformat()).isoformat().removesuffix("+00:00").partition(".")
    digits = dict(type_.connect_parameters).get(DIGITS, "6" if meant.kind == "timestamp" else "")
    fraction = fraction.rstrip("0").ljust(int(digits) if digits.isdecimal() and len(digits) == 1 else 0, "0")
    return f"{whole}.{fraction}Z" if fraction else f"{whole}Z"


def whole_keys(serde: Serde[Any], topic: str) -> Callable[[bytes], Any]:
    """Return a deserializer that fails if it drops a part of the writer's key, which would merge different rows."""
    serializer, deserialize = registry_of(serde), serde.deserialize
    if serializer is None or isinstance(serde, WindowedSerde):
        return deserialize
    schemas, complete = serializer.schemas, set[bytes]()

    def read(data: bytes) -> Any:
        key = deserialize(data)
        if data[:5] not in complete:
            schema_id, payload = split_id(data)
            codec, kept = schemas.codec(schema_id), dict(_leaves(key))
            if data[0] == 0 and kept.keys() >= shape_of(type_ := codec.type_of(payload)).keys() and codec.type == type_:
                complete.add(data[:5])
            elif (lost := _lost_field(codec, payload, kept)) is not None:
                raise KeyIdentityError(
                    f"the keys of {topic} have the field {lost!r} (schema id {schema_id}), which their serde drops, so "
                    "different rows would become one. Add the field to the class or the schema of `key_serde`"
                )
        return key

    return read


def _lost_field(codec: Codec, payload: bytes, kept: Mapping[str, Any]) -> str | None:
    """Return the path of a value that is neither its field's default, nor kept under any name."""
    defaults = {field.name: field.default for field in codec.type_of(payload).fields}
    for path, value in _leaves(codec.read(payload)):
        is_default = value in (None, defaults.get(path, UNSET)) or (codec.format == "PROTOBUF" and not value)
        if path and path not in kept and not is_default and identity(value) not in map(identity, kept.values()):
            return path
    return None


def _leaves(value: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    if isinstance(fields := fields_of(value), Mapping):
        for name, part in fields.items():
            yield from _leaves(part, f"{path}.{name}" if path else name)
    else:
        yield path, value
