"""The serdes of a `Topic`'s types. They are declared without a registry, and each client binds them to its own."""

from __future__ import annotations

import functools
import os
import struct
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, Literal, NoReturn, TypeVar, get_args, get_origin
from uuid import UUID

from ottla._common.extras import needs_extra
from ottla._config.client_file import CLIENT_VARIABLES
from ottla._schemas.registry.pending import DEFERS, RegistryUnavailable
from ottla.client._change import Change, change_functions, key_functions
from ottla.client._serde import Serde
from ottla.errors import InvalidClientConfig

if TYPE_CHECKING:
    from ottla._schemas.classes.models import Model
    from ottla._schemas.registry.lookup import Schemas
    from ottla.client._environment import Service

T = TypeVar("T")
Format = Literal["avro", "protobuf", "json_schema", "json"]
Connect = Callable[[], "Schemas"]
"""Returns a new cache of the schemas in a client's registry, or raises `InvalidClientConfig`. It sends no request."""

CACHED_MAX: Final = 1000
SCHEMA_TYPES: Final = {"avro": "AVRO", "protobuf": "PROTOBUF", "json_schema": "JSON"}


@dataclass(frozen=True, eq=False)
class TopicSerde(Serde[T]):
    """The serde of a `Topic`'s keys or values. If it has `bind`, its functions work only after that call."""

    bind: Callable[[Connect], Serde[T]] | None = None
    """Returns the serde for one registry."""
    schema: tuple[str, str] | None = None
    """The type and the text of the schema that it registers."""
    scalar: type | None = None
    """The type, if it is written by one of Kafka's standard serializers."""

    def __eq__(self, other: object) -> bool:
        return self is other  # unbound serdes of all types have the same functions

    def __hash__(self) -> int:
        return id(self)


@dataclass(frozen=True)
class CapturedKeys(Serde[Any]):
    """A bound serde for a captured table's keys. Its bytes differ from those that chose the partition."""

    schemas: Connect


class Binder:
    """Binds serdes to the registry of one client or application, so that no schema id is used with another one."""

    def __init__(self, connect: Connect) -> None:
        self._connect = connect
        self.registry: Connect = _required(connect)
        """Returns one cache of the registry, for values that have a schema id and no serde."""
        self._bound: dict[TopicSerde[Any], Serde[Any]] = {}

    @classmethod
    def of(cls, find: Callable[[], Service]) -> Binder:
        """Create a binder for the registry that `find` returns, once a serde needs it."""

        def connect() -> Schemas:
            from ottla._schemas.registry.lookup import Schemas

            registry = find()
            return Schemas(registry.url, registry.settings, note=registry.note)

        return cls(connect)

    def __call__(self, serde: Serde[T], owner: str = "a Topic") -> Serde[T]:
        """Return a usable serde. Raises `InvalidClientConfig` if it needs a registry, and there is none."""
        if not isinstance(serde, TopicSerde) or serde.bind is None:
            return serde
        if (found := self._bound.get(serde)) is None:
            try:
                found = serde.bind(self._connect)
            except InvalidClientConfig as error:
                if isinstance(serde, ConnectionSerde):
                    raise
                text = f'{owner} needs a schema registry, unless it is declared with format="json", but {error}'
                raise InvalidClientConfig(text) from None
            if len(self._bound) >= CACHED_MAX:
                self._bound.clear()
            self._bound[serde] = found
        return found

    def function(self, given: Callable[[Any], Any] | None) -> Any:
        """Return a client's serializer or deserializer: bound, if it is that of a `ConnectionSerde`."""
        serde = getattr(given, "__self__", None)
        if not isinstance(serde, ConnectionSerde):
            return given
        return self(serde).serialize if given == serde.serialize else self(serde).deserialize


class ConnectionSerde(TopicSerde[Any]):
    """A serde of `serializers` without a URL. Called directly, it uses the registry of the default connection."""

    def __init__(self, bind: Callable[[Connect], Serde[Any]]) -> None:
        super().__init__(self._serialize, self._deserialize, bind)

    __eq__, __hash__, __repr__ = object.__eq__, object.__hash__, object.__repr__  # its fields refer to itself

    def _default(self) -> Serde[Any]:
        if DEFERS.get():  # a client has called it through another function, and may be of another cluster
            raise TypeError("a serde without a URL cannot be wrapped in a function: pass its own, or give it a URL")
        return _default_binder(*map(os.environ.get, CLIENT_VARIABLES))(self)

    def _serialize(self, value: Any) -> bytes:
        return self._default().serialize(value)

    def _deserialize(self, data: bytes) -> Any:
        return self._default().deserialize(data)

    def serializer_for(self, topic: str | None, *, is_key: bool = False) -> Callable[[Any], bytes]:
        return self._default().serializer_for(topic, is_key=is_key)

    async def serialize_async(self, value: Any) -> bytes:
        return await self._default().serialize_async(value)

    async def deserialize_async(self, data: bytes) -> Any:
        return await self._default().deserialize_async(data)


@functools.lru_cache(1)
def _default_binder(*_variables: str | None) -> Binder:
    from ottla.client._environment import load_client_config

    return Binder.of(lambda: load_client_config().require_registry())


def _unbound(_: Any) -> NoReturn:
    raise TypeError("this serde gets its registry from a client or a Streams application: pass it or its Topic to one")


def _no_registry() -> NoReturn:
    raise InvalidClientConfig("the serde belongs to no client")


def _scalar(kind: type, accepted: Any, write: Callable[[Any], bytes], read: Callable[[bytes], Any]) -> TopicSerde[Any]:
    def serialize(value: Any) -> bytes:
        if type(value) is not kind and (not isinstance(value, accepted) or isinstance(value, bool)):
            raise TypeError(f"{kind.__name__} expected, got {type(value).__name__}")
        return write(value)

    return TopicSerde(serialize, read, scalar=kind)


def _number(kind: type, accepted: Any, form: str) -> TopicSerde[Any]:
    packing = struct.Struct(form)

    def write(value: Any) -> bytes:
        with suppress(struct.error, OverflowError):
            if kind is int or type(value) is not int or float(value) == value:
                return packing.pack(value)
        raise ValueError(f"{value} does not fit a 64-bit {kind.__name__}")

    def read(data: bytes) -> Any:
        if len(data) != packing.size:
            raise ValueError(f"a 64-bit {kind.__name__} has 8 bytes, not {len(data)}")
        return packing.unpack(data)[0]

    return _scalar(kind, accepted, write, read)


_SCALARS: Final[Mapping[Any, TopicSerde[Any]]] = {
    bytes: _scalar(bytes, bytes | bytearray | memoryview, bytes, bytes),
    str: _scalar(str, str, str.encode, bytes.decode),
    int: _number(int, int, ">q"),
    float: _number(float, float | int, ">d"),
    UUID: _scalar(UUID, UUID, lambda value: str(value).encode(), lambda data: UUID(data.decode())),
}


def _cached(build: Callable[..., Serde[Any]]) -> Callable[..., Serde[Any]]:
    """Give equal declarations one serde, so that a `Topic` that is created for each call costs no registry request."""
    kept = functools.lru_cache(CACHED_MAX)(build)

    def find(kind: Any, *options: Any) -> Serde[Any]:
        if isinstance(kind, Serde):
            return kind
        if isinstance(kind, str) or not (callable(kind) or get_origin(kind)):
            raise TypeError(f"a Topic takes a type, such as a dataclass or str, and got {kind!r:.100}")
        try:
            hash(kind)
        except TypeError:
            return build(kind, *options)
        return kept(kind, *options)

    return find


def row_type(kind: Any) -> Any:
    """Return the `Row` of `Change[Row]`, or `None` for any other type."""
    return dict if kind is Change else get_args(kind)[0] if get_origin(kind) is Change else None


def model_of(kind: Any) -> Model:
    """Return the model of a declared type. Every `dict` is untyped."""
    from ottla._schemas.classes.models import Model

    return Model(dict if get_origin(kind) is dict else kind)


@_cached
def serde_of(kind: Any, format: Format | None, auto_register: bool) -> Serde[Any]:
    """Return the serde for a type. Raises `TypeError` if the format cannot express it."""
    if format is None and isinstance(kind, type) and kind in _SCALARS:
        return _SCALARS[kind]
    if format == "json" or (format is None and (get_origin(kind) or kind) in (dict, Any)):
        return _json(kind)
    from ottla.client._registry_serdes import class_functions, text_for

    schema_type = SCHEMA_TYPES[format or ("protobuf" if hasattr(kind, "DESCRIPTOR") else "avro")]
    extra, *libraries = {
        "AVRO": ("avro", "fastavro"),
        "PROTOBUF": ("schemas", "google.protobuf"),
        "JSON": ("schemas", "jsonschema_rs", "referencing"),
    }[schema_type]
    with needs_extra(extra, f"a Topic in the format {format or 'avro'}", *libraries):
        model, text = text_for(kind, schema_type)

    def bind(connect: Connect) -> Serde[Any]:
        return Serde(*class_functions(connect(), schema_type, model, text, None, auto_register))

    return TopicSerde(_unbound, _unbound, bind, (schema_type, text))


def key_serde_of(kind: Any, format: Format | None, auto_register: bool) -> Serde[Any]:
    """Like `serde_of`. A scalar key has Kafka's standard form in all formats."""
    return serde_of(kind, None if isinstance(kind, type) and kind in _SCALARS else format, auto_register)


def _json(kind: Any) -> Serde[Any]:
    from ottla._common import fast_json
    from ottla._schemas.classes.models import Model
    from ottla._schemas.values import is_finite

    if kind in (dict, Any, dict[str, Any]):
        encode = fast_json.encoder(allow_nan=False, remedy=". Declare the Topic with a class that has this field")
        return TopicSerde(encode if kind is Any else _scalar(dict, dict, encode, bytes).serialize, fast_json.loads)
    model = Model(kind)
    model.check_unions(names_branches=False)

    def write(value: Any) -> bytes:
        model.check(value)
        try:
            model.check_fields(value)
            data = model.to_json(value)
            if b"null" in data and not is_finite(model.dumped(value)):
                raise ValueError("JSON has no NaN or infinity. Write None, or use Avro or Protobuf")
        except ValueError as error:
            raise ValueError(f"the value does not match {model.name}: {str(error)[:500]}") from None
        return data

    return TopicSerde(write, model.from_json)


def _required(connect: Connect) -> Connect:
    """Return the registry for data that turns out to have a schema id. Without one, no record may be skipped."""

    @functools.cache
    def schemas() -> Schemas:
        try:
            return connect()
        except (InvalidClientConfig, OSError) as error:
            raise RegistryUnavailable(f"the record has a schema id, but {error}") from None

    return schemas


@_cached
def change_serde(row: Any, only_rows: bool) -> Serde[Any]:
    """Return the serde for `Change[row]`, or for the rows in it."""
    if (model := model_of(row)).kind is not dict and model.type.kind != "record":
        raise TypeError(f"Change takes a class whose fields are columns, or dict, and got {model.name}")

    def bind(connect: Connect) -> Serde[Any]:
        return Serde(*change_functions(model, _required(connect), only_rows=only_rows))

    return TopicSerde(bind(_no_registry).serialize, _unbound, bind)


@_cached
def captured_key_serde(kind: Any) -> Serde[Any]:
    """Return the serde for the keys of a captured table."""
    if kind is bytes:
        return _SCALARS[bytes]
    model = model_of(kind)

    def bind(connect: Connect) -> Serde[Any]:
        connect = functools.cache(connect)
        return CapturedKeys(*key_functions(model, _required(connect)), connect)

    return TopicSerde(bind(_no_registry).serialize, _unbound, bind)
