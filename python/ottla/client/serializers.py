"""Serializers and deserializers. Any other callable from an object to bytes, or back, works too.

```
orders = serializers.pydantic(Order)
Producer(servers, value_serializer=orders.serialize)
Consumer(servers, value_deserializer=orders.deserialize)
```
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from importlib import import_module
from typing import TYPE_CHECKING, Any, Generic, Literal, TypeVar

from ottla._common import fast_json
from ottla._common.extras import needs_extra

if TYPE_CHECKING:
    import ssl

__all__ = ["Serde", "avro", "json", "msgspec", "pydantic", "string"]

T = TypeVar("T")


@dataclass(frozen=True)  # with slots, `Serde[Order](...)` raises TypeError
class Serde(Generic[T]):
    """A serializer and its matching deserializer, for the clients and for Streams. Kafka's `Serde`.

    ```
    ORDER = Serde[Order](to_bytes, from_bytes)
    ```

    Neither function is called with `None`. Both may raise any exception for invalid input. In Streams, a `TypeError`
    from `serialize` means that the topology has the wrong serde, so it bypasses `production.exception.handler`.
    """

    serialize: Callable[[T], bytes]
    deserialize: Callable[[bytes], T]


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
    """Return a JSON serde for a model or any other type that pydantic validates. Fields use their aliases.

    Raises:
        ModuleNotFoundError: pydantic is not installed.
    """
    adapter = _library("pydantic").TypeAdapter(kind)
    return Serde(lambda value: adapter.dump_json(value, by_alias=True, warnings="error"), adapter.validate_json)


def avro(
    registry_url: str,
    schema: str | Mapping[str, Any] | None = None,
    *,
    subject: str | None = None,
    auto_register: bool = True,
    ssl_context: ssl.SSLContext | None = None,
    registry_config: Mapping[str, object] | None = None,
) -> Serde[Any]:
    """Avro in Confluent's wire format, with a schema registry (`ottla registry`, or Confluent's). Extra `avro`.

    The first use of each schema blocks while it queries the registry. An unreachable registry raises
    `ConnectionError`, and a rejected schema raises `ValueError`.

    Args:
        registry_url: `http://host:8081`; `user:password@` in it is sent as basic authentication.
        schema: Values are written with it, and resolved to it when read. None: write with the subject's latest
            schema, and read each value as it was written.
        subject: Needed for writing; by convention "TOPIC-value" or "TOPIC-key".
        auto_register: False: the schema must be in the subject already.
        ssl_context: Custom TLS settings for an `https` registry.
        registry_config: The login and the key stores for the registry, by Confluent's names: `basic.auth.user.info`,
            `bearer.auth.*`, `ssl.ca.location` and so on. See docs/security.md.
    """
    with needs_extra("avro", "this serializer"):
        from ottla.client._avro import AvroCodec

    codec = AvroCodec(registry_url, schema, subject, auto_register, ssl_context, registry_config or {})
    return Serde(codec.serialize, codec.deserialize)
