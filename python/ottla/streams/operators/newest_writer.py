"""Orders the records of a table's key that were written with different schemas, and so to different partitions."""

from __future__ import annotations

from contextlib import suppress
from functools import cached_property
from struct import Struct
from typing import Any, Final

from ottla._schemas.keys import identity
from ottla._schemas.registry.framing import is_framed, split_id
from ottla._schemas.registry.subjects import subject_for
from ottla.streams.core.context import TaskContext
from ottla.streams.operators.node import Node
from ottla.streams.records import Headers
from ottla.streams.schema_keys import registry_of
from ottla.streams.serdes import Serde

_TIME: Final = Struct(">Q")


class NewestWriter(Node):
    """Drops a record if its key has a later one with another schema. Within one schema, the offsets decide.

    It keeps the record timestamp and the schema id of each key's last record, but nothing while the topic's subject has
    a single version: any other version is then the later one. Without `store_name`, it keeps them in memory.
    """

    def __init__(self, key_serde: Serde[Any], topic: str, store_name: str | None) -> None:
        self._serde, self._topic, self._store_name = key_serde, topic, store_name

    def open(self, context: TaskContext) -> None:
        super().open(context)
        if self._store_name is None:
            last: dict[bytes, bytes] = {}
            self._get, self._put = last.get, last.__setitem__
        else:
            store = context.store(self._store_name, self.name)
            self._get, self._put = store.get, store.put

    @cached_property
    def _only_id(self) -> int | None:
        serde: Any = self._serde
        schemas = serializer.schemas if (serializer := registry_of(serde)) else serde.schemas()  # `CapturedKeys`
        with suppress(ValueError):  # several versions, or too many
            (only,) = schemas.version_ids(subject_for(self._topic, is_key=True))
            return int(only)
        return None

    def process(self, key: Any, value: Any, timestamp: int, headers: Headers) -> None:
        source = self.context.source
        if source.key is not None and is_framed(source.key) and self.context.collector.partition_count(self._topic) > 1:
            schema_id, payload = split_id(source.key)
            if schema_id != self._only_id:
                self._only_id = None
                new = _TIME.pack(max(source.timestamp, 0)) + source.key[: len(source.key) - len(payload)]
                if (old := self._get(name := identity(key))) is not None and old[8:] != new[8:] and new < old:
                    self.context.drop(self.name, "replaced by a later record with another key schema")
                    return
                self._put(name, new)
        self.forward(key, value, timestamp, headers)
