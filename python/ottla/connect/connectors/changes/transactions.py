"""Debezium's transaction metadata: BEGIN and END records, and the place of each change in its transaction."""

from __future__ import annotations

import json
from collections import Counter
from typing import Any, Final

from ottla.connect.api import INT64, STRING, Json, SourceRecord, array, optional, struct
from ottla.connect.connectors.changes.config import SignalsConfig
from ottla.connect.connectors.changes.envelope import TableId, named

_KEY: Final = named(struct({"id": STRING}), "connector.common.TransactionMetadataKey")
_COLLECTION: Final = struct({"data_collection": STRING, "event_count": INT64}, name="event.collection", version=1)
_VALUE: Final = named(
    struct(
        {
            "status": STRING,
            "id": STRING,
            "event_count": optional(INT64),
            "data_collections": optional(array(optional(_COLLECTION))),
            "ts_ms": INT64,
        }
    ),
    "connector.common.TransactionMetadataValue",
)


class Transactions:
    """The counts of the current transaction. One without a captured change gets no records."""

    def __init__(self, config: SignalsConfig, offset: Json | None = None) -> None:
        """`offset` restores the counts, for a source that does not read a transaction from its beginning again."""
        self._topic, self._partition = config.topic(config.topic_transaction), config.partition
        self._id, counts = json.loads((offset or {}).get("transaction_counts", '["", []]'))
        self._counts = Counter({TableId(*table): count for table, count in counts})

    @property
    def current(self) -> str | None:
        """The id of the transaction that has a BEGIN record, but no END record yet."""
        return self._id if self._counts else None

    @property
    def offset(self) -> Json:
        return {"transaction_counts": json.dumps([self._id, [*self._counts.items()]])} if self._counts else {}

    def numbered(self, records: list[SourceRecord], table: TableId, transaction: str) -> list[SourceRecord]:
        """Fill in `transaction` of a change's records. Return them, after a BEGIN record if they are the first."""
        begin = []
        for value in (record.value for record in records if record.value is not None):
            if not self._counts:
                self._id = transaction
                begin.append(self._record(value["source"]["ts_ms"], status="BEGIN"))
            self._counts[table] += 1
            orders = {"total_order": self._counts.total(), "data_collection_order": self._counts[table]}
            value["transaction"] = {"id": self._id, **orders}
        return begin + records

    def end(self, ts_ms: int) -> list[SourceRecord]:
        """Return the END record of the current transaction, if it has a BEGIN record."""
        counts, self._counts = self._counts, Counter()
        if not counts:
            return []
        tables = [{"data_collection": str(table), "event_count": count} for table, count in counts.items()]
        return [self._record(ts_ms, status="END", event_count=counts.total(), data_collections=tables)]

    def _record(self, ts_ms: int, **fields: Any) -> SourceRecord:
        blank = {"status": None, "id": self._id, "event_count": None, "data_collections": None, "ts_ms": ts_ms}
        return SourceRecord(
            topic=self._topic,
            key={"id": self._id},
            key_schema=_KEY,
            value=blank | fields,
            value_schema=_VALUE,
            source_partition=self._partition,
        )
