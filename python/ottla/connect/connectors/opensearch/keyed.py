"""What the search sink remembers about documents whose id is their record's key."""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

from ottla.connect.api import ConnectError, DataError, SinkRecord
from ottla.connect.connectors.opensearch.bulk import document_id
from ottla.connect.connectors.opensearch.cluster import Cluster
from ottla.connect.connectors.upserts import KeyFields, new_keys, old_keys

MOVED_MAX: Final = 100
Place = tuple[str, str]
"""An index and a document id."""


class Ids:
    """The ids of a topic's documents. The fields of its first key decide them, and are noted in the index's mapping."""

    def __init__(self, cluster: Cluster, index: str, topic: str, *, is_checked: bool) -> None:
        self._cluster, self._index, self._name = cluster, index, f"ottla_key_fields:{topic}"
        self._fields = KeyFields({}, is_fixed=True) if is_checked else None
        self._is_noted = not is_checked

    async def exchange(self) -> None:
        """Adopt the fields that the index has noted, or else note those seen so far. Failures leave it for later."""
        if self._is_noted or self._fields is None:
            return
        with suppress(ConnectError, ValueError, AttributeError):
            own = json.dumps(self._fields.shape) if self._fields.shape else None
            if noted := await self._cluster.note(self._index, self._name, own):
                self._fields.shape = dict(json.loads(noted))
            self._is_noted = bool(noted or own)

    def of(self, key: Any, record: SinkRecord) -> str:
        """Return the id for the record's key or its previous key, or raise `DataError`."""
        if self._fields is not None:
            if key is record.key:
                self._fields.check(key, record.key_schema)
            if isinstance(key, dict) and self._fields.shape:
                key = {name: key.get(name) for name in self._fields.shape}
        return document_id(key)

    def candidates(self, record: SinkRecord) -> list[Place]:
        """Return where the record's row may have been before it, with the record's own place last."""
        return self._places((*old_keys(record), record.key), record)

    def destinations(self, record: SinkRecord) -> list[Place]:
        """Return where the row may be next, if the record moves it away."""
        return self._places(new_keys(record), record) if record.headers else []

    def _places(self, keys: Sequence[Any], record: SinkRecord) -> list[Place]:
        places = []
        for key in keys:
            with suppress(DataError):
                places.append((self._index, self.of(key, record)))
        return places


class Earlier:
    """The documents from which change events take the values that they omit."""

    def __init__(self) -> None:
        self.documents: dict[Place, Any] = {}
        """Those that the current batch needs or has written."""
        self._moved: dict[Place, dict[Place, Any]] = {}
        """By old and new place, because a later row may have the old one."""

    def values(self, names: Sequence[str], places: Sequence[Place]) -> dict[str, Any] | None:
        """Return fields of the document at the first of the `Ids.candidates` that has one."""
        found = [self._moved.get(place, {}).get(places[-1]) or self.documents.get(place) for place in places[:-1]]
        if (document := next(filter(None, found), self.documents.get(places[-1]))) is not None:
            return {name: document.get(name) for name in names}
        if found:
            raise DataError(
                f"The row has changed its key, and its unchanged {names[0]!r} is neither in the record nor in the "
                "index. Set REPLICA IDENTITY FULL on the source table, and update the row there"
            )
        return None

    def on_written(self, place: Place, document: Any, destinations: Sequence[Place]) -> None:
        before, self.documents[place] = self.documents.get(place), document
        if before is not None and document is None and destinations:
            self._moved.pop(place, None)
            self._moved[place] = dict.fromkeys(destinations, before)
            if len(self._moved) > MOVED_MAX:
                del self._moved[next(iter(self._moved))]
