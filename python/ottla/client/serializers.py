"""Serializers and deserializers. Any other callable from an object to bytes, or back, works too.

```
orders = serializers.pydantic(Order)
Producer(servers, value_serializer=orders.serialize)
Consumer(servers, value_deserializer=orders.deserialize)
```

`avro`, `protobuf`, `json_schema` and `registered` keep their schemas in a registry; see docs/schemas.md.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from importlib import import_module
from typing import TYPE_CHECKING, Any, Literal, TypeVar, overload

from ottla._common.extras import needs_extra
from ottla.client._serde import Serde

if TYPE_CHECKING:
    import ssl

__all__ = ["Serde", "avro", "json", "json_schema", "msgspec", "protobuf", "pydantic", "registered", "string"]

T = TypeVar("T")


def _library(name: str) -> Any:
    try:
        return import_module(name)
    except ModuleNotFoundError as error:
        raise ModuleNotFoundError(f"this serializer needs {name}: pip install {name}", name=name) from error


def string() -> Serde[str]:
    """Return a serde for UTF-8 text."""
    return Serde(str.encode, bytes.decode)


def json() -> Serde[Any]:
    """Return a serde for compact UTF-8 JSON. Serializing NaN or infinity raises `ValueError`."""
    from ottla._common import fast_json

    return Serde(fast_json.encoder(allow_nan=False), fast_json.loads)


def msgspec(kind: type[T], *, format: Literal["json", "msgpack"] = "json") -> Serde[T]:
    """Return a serde that validates with msgspec.

    Args:
        kind: A `msgspec.Struct`, a dataclass, or any other type that msgspec supports.
        format: The encoding.

    Raises:
        ModuleNotFoundError: msgspec is not installed.
    """
    codec = getattr(_library("msgspec"), format)
    return Serde(codec.Encoder().encode, codec.Decoder(kind).decode)


def pydantic(kind: type[T]) -> Serde[T]:
    """Return a JSON serde for a model or any other type that pydantic validates.

    A field is written under its `serialization_alias` or `alias`, and is read under that name or its other aliases.
    It writes plain JSON. `json_schema`, `avro` and `protobuf` also register the model's schema.

    Raises:
        ModuleNotFoundError: pydantic is not installed.
    """
    from ottla._schemas.classes.pydantic_models import PydanticType

    _library("pydantic")
    own = PydanticType(kind)
    to_json = own.serializer.to_json
    return Serde(
        lambda value: to_json(value, by_alias=True, warnings="error", round_trip=own.parses_json),
        own.validator.validate_json,
    )


@overload
def avro(schema: type[T], /, *, subject: str | None = None, auto_register: bool = True) -> Serde[T]: ...
@overload
def avro(
    registry_url: str | None,
    schema: type[T],
    *,
    subject: str | None = None,
    auto_register: bool = True,
    ssl_context: ssl.SSLContext | None = None,
    registry_config: Mapping[str, object] | None = None,
) -> Serde[T]: ...
@overload
def avro(
    registry_url: str | None = None,
    schema: str | Mapping[str, Any] | None = None,
    *,
    subject: str | None = None,
    auto_register: bool = True,
    ssl_context: ssl.SSLContext | None = None,
    registry_config: Mapping[str, object] | None = None,
) -> Serde[Any]: ...
def avro(
    registry_url: str | type[Any] | None = None,
    schema: type[Any] | str | Mapping[str, Any] | None = None,
    *,
    subject: str | None = None,
    auto_register: bool = True,
    ssl_context: ssl.SSLContext | None = None,
    registry_config: Mapping[str, object] | None = None,
) -> Serde[Any]:
    """Return a serde for Avro in Confluent's wire format. Extra `avro`.

    The first use of each schema queries the registry (`ottla registry`, or Confluent's). Producers and consumers wait
    for that without blocking their event loop. The serde's functions raise `ConnectionError` if the registry is
    unavailable, and `ValueError` for a rejected schema, an unknown id, or a value that does not fit.

    Args:
        registry_url: `http://host:8081`, or several URLs with commas between them. `user:password@` in a URL is sent
            as basic authentication. Leave it out, as in `avro(Order)`, for the registry in the connection file of
            the client that uses the serde.
        schema: A pydantic model, a dataclass or a `msgspec.Struct`: its schema is derived, and values are instances.
            Or an Avro schema: values are dicts, and are resolved to it when read. None: write with the subject's
            latest schema, and read each value as it was written.
        subject: By default `TOPIC-value` or `TOPIC-key`. A state store's topic is its changelog. In a direct call,
            the name of the class.
        auto_register: False: the schema must be in the subject already.
        ssl_context: Custom TLS settings for an `https` registry.
        registry_config: The login and the key stores for the registry, by Confluent's names: `basic.auth.user.info`,
            `bearer.auth.*`, `ssl.ca.location` and so on. The default is the connection file's, if it has this URL.

    Raises:
        TypeError: The format cannot express a field of the class.
        ValueError: The URL, the schema or a setting is invalid.
    """
    with needs_extra("avro", "this serializer"):
        from ottla._schemas.formats.avro_codec import check_avro
    from ottla.client._registry_serdes import text_of

    if (text := text_of(schema)) is not None:
        check_avro(text)
    return _with_registry("AVRO", registry_url, schema, subject, auto_register, registry_config, ssl_context)


@overload
def protobuf(schema: type[T], /, *, subject: str | None = None, auto_register: bool = True) -> Serde[T]: ...
@overload
def protobuf(
    registry_url: str | None,
    schema: type[T],
    *,
    subject: str | None = None,
    auto_register: bool = True,
    ssl_context: ssl.SSLContext | None = None,
    registry_config: Mapping[str, object] | None = None,
) -> Serde[T]: ...
@overload
def protobuf(
    registry_url: str | None = None,
    schema: str | None = None,
    *,
    subject: str | None = None,
    auto_register: bool = True,
    ssl_context: ssl.SSLContext | None = None,
    registry_config: Mapping[str, object] | None = None,
) -> Serde[Any]: ...
def protobuf(
    registry_url: str | type[Any] | None = None,
    schema: type[Any] | str | None = None,
    *,
    subject: str | None = None,
    auto_register: bool = True,
    ssl_context: ssl.SSLContext | None = None,
    registry_config: Mapping[str, object] | None = None,
) -> Serde[Any]:
    """Like `avro`, for Protobuf. Extra `schemas`.

    `schema` may also be a message class that `protoc` has generated, or the text of a `.proto` file, whose first
    message is written from dicts. The fields of other classes are numbered in order, so add new fields at the end.
    """
    with needs_extra("schemas", "this serializer", "google.protobuf"):
        return _with_registry("PROTOBUF", registry_url, schema, subject, auto_register, registry_config, ssl_context)


@overload
def json_schema(schema: type[T], /, *, subject: str | None = None, auto_register: bool = True) -> Serde[T]: ...
@overload
def json_schema(
    registry_url: str | None,
    schema: type[T],
    *,
    subject: str | None = None,
    auto_register: bool = True,
    ssl_context: ssl.SSLContext | None = None,
    registry_config: Mapping[str, object] | None = None,
) -> Serde[T]: ...
@overload
def json_schema(
    registry_url: str | None = None,
    schema: str | Mapping[str, Any] | None = None,
    *,
    subject: str | None = None,
    auto_register: bool = True,
    ssl_context: ssl.SSLContext | None = None,
    registry_config: Mapping[str, object] | None = None,
) -> Serde[Any]: ...
def json_schema(
    registry_url: str | type[Any] | None = None,
    schema: type[Any] | str | Mapping[str, Any] | None = None,
    *,
    subject: str | None = None,
    auto_register: bool = True,
    ssl_context: ssl.SSLContext | None = None,
    registry_config: Mapping[str, object] | None = None,
) -> Serde[Any]:
    """Like `avro`, for JSON with a JSON Schema. Extra `schemas`.

    Values are validated against the writer's schema when they are written and when they are read.
    """
    with needs_extra("schemas", "this serializer", "jsonschema_rs", "referencing"):
        return _with_registry("JSON", registry_url, schema, subject, auto_register, registry_config, ssl_context)


def registered(
    registry_url: str | None = None,
    *,
    subject: str | None = None,
    ssl_context: ssl.SSLContext | None = None,
    registry_config: Mapping[str, object] | None = None,
) -> Serde[Any]:
    """Return a serde that reads all three formats as dicts, and writes with the subject's latest schema.

    It needs the extra `schemas`. The arguments and the errors are those of `avro`.
    """
    with needs_extra("schemas", "this serializer", "fastavro", "google.protobuf", "jsonschema_rs", "referencing"):
        return _with_registry("", registry_url, None, subject, False, registry_config, ssl_context)


def _with_registry(
    kind: str,
    url: Any,
    schema: Any,
    subject: str | None,
    auto_register: bool,
    settings: Mapping[str, object] | None,
    ssl_context: ssl.SSLContext | None,
) -> Serde[Any]:
    from ottla._schemas.registry.lookup import Schemas
    from ottla.client._environment import load_client_config
    from ottla.client._registry_serdes import functions, is_class, text_for, text_of
    from ottla.client._topic_serdes import ConnectionSerde

    if is_class(url) and schema is None and kind:
        url, schema = None, url

    def bind(connect: Callable[[], Schemas]) -> Serde[Any]:
        schemas = connect()
        schemas.narrow(subject, kind or None, text_of(schema) if kind == "AVRO" else None)
        return Serde(*functions(schemas, kind, schema, subject, auto_register))

    if url is None:
        if settings or ssl_context:
            raise ValueError("registry_config and ssl_context need the registry's URL, to which they are sent")
        if is_class(schema):
            text_for(schema, kind)  # reports an unsupported class now
        return ConnectionSerde(bind)
    if not isinstance(url, str):
        raise TypeError("the first argument is a registry's URL or a class: pass any other schema as schema=")
    if settings or ssl_context or not url:
        return bind(lambda: Schemas(url, settings, ssl_context))
    service = load_client_config().require_registry(url)
    return bind(lambda: Schemas(service.url, service.settings, note=service.note))
