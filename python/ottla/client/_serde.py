"""`Serde`, which `ottla.client.serializers` exports."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Generic, TypeVar

from ottla._schemas.registry.subjects import subject_for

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

    def serializer_for(self, topic: str | None, *, is_key: bool = False) -> Callable[[T], bytes]:
        """Return `serialize` for a topic's values or keys. A registry serde derives its default subject from that."""
        bound_to = getattr(self.serialize, "bound_to", None)
        return bound_to(subject_for(topic, is_key=is_key)) if bound_to and topic else self.serialize

    async def serialize_async(self, value: T) -> bytes:
        """Like `serialize`, but wait for a schema registry without blocking the event loop, as the producer does."""
        from ottla.client._deferred import call_with_schemas

        return await call_with_schemas(self.serialize, value)

    async def deserialize_async(self, data: bytes) -> T:
        """Like `deserialize`, but wait for a schema registry without blocking the event loop, as the consumer does."""
        from ottla.client._deferred import call_with_schemas

        return await call_with_schemas(self.deserialize, data)
