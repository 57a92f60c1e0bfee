"""Conversion of MongoDB change events to Debezium records, with documents as strings in MongoDB's strict JSON."""

from __future__ import annotations

from functools import lru_cache
from typing import Any, Final

from ottla.connect.api import INT32, INT64, STRING, Json, Schema, SourceRecord, array, optional, struct
from ottla.connect.connectors.changes.envelope import TRANSACTION, named, source_of, source_schema
from ottla.connect.connectors.changes.types import JSON
from ottla.connect.connectors.mongodb.config import MongoDbConfig
from ottla.connect.connectors.mongodb.texts import document_text, key_text, update_text
from ottla.connect.convert.logical import ms_of

OPERATIONS: Final = {"read": "r", "insert": "c", "update": "u", "replace": "u", "delete": "d"}
_SOURCE: Final = source_schema(
    "mongo", collection=STRING, ord=INT32, lsid=optional(STRING), txnNumber=optional(INT64), wallTime=optional(INT64)
)
_NAME: Final = "connector.mongodb.changestream."
_TRUNCATED: Final = named(struct({"field": STRING, "size": INT32}), _NAME + "truncatedarray")
_UPDATE: Final = {
    "removedFields": optional(array(STRING)),
    "updatedFields": optional(JSON),
    "truncatedArrays": optional(array(_TRUNCATED)),
}
_ENVELOPE: Final = {
    "before": optional(JSON),
    "after": optional(JSON),
    "updateDescription": optional(named(struct(_UPDATE), _NAME + "updatedescription")),
    "source": _SOURCE,
    "op": optional(STRING),
    "ts_ms": optional(INT64),
    "transaction": TRANSACTION,
}


@lru_cache(maxsize=1_000)
def _topic(config: MongoDbConfig, database: str, collection: str) -> tuple[str, Schema, Schema]:
    topic = config.topic(database, collection)
    return topic, struct({"id": STRING}, name=topic + ".Key"), struct(_ENVELOPE, name=topic + ".Envelope")


def _text(document: Any) -> str | None:
    return None if document is None else document_text(document)


def transaction_of(event: Json) -> str | None:
    """Return Debezium's id of an event's multi-document transaction, if it is part of one."""
    return f"{_text(event['lsid'])}:{int(event['txnNumber'])}" if "lsid" in event and "txnNumber" in event else None


def records_of(config: MongoDbConfig, event: Json, offset: Json, *, now_ms: int) -> list[SourceRecord]:
    """Return the record for an event whose type is in `OPERATIONS`, followed by a tombstone for a deletion.

    An event of the type `read` has `snapshot`, the value of `source.snapshot`, in place of `clusterTime`.
    """
    database, collection, operation = event["ns"]["db"], event["ns"]["coll"], OPERATIONS[event["operationType"]]
    topic, key_schema, value_schema = _topic(config, database, collection)
    if update := event.get("updateDescription"):
        cut = [{"field": found["field"], "size": found["newSize"]} for found in update.get("truncatedArrays", ())]
        update = {
            "removedFields": update["removedFields"] or None,
            "updatedFields": update_text(update["updatedFields"]),
            "truncatedArrays": cut or None,
        }
    at = event.get("clusterTime")
    ts_ms, order = (at.time * 1000, at.inc) if at else (now_ms, -1)
    own: dict[str, Any] = {"collection": collection, "ord": order, "lsid": _text(event.get("lsid"))}
    own["txnNumber"] = int(event["txnNumber"]) if "txnNumber" in event else None
    own["wallTime"] = ms_of(event["wallTime"]) if "wallTime" in event else None
    source = source_of("mongodb", config.topic_prefix, database, ts_ms, **own)
    value = {
        "before": _text(event.get("fullDocumentBeforeChange")),
        "after": _text(event.get("fullDocument")),
        "updateDescription": update,
        "source": source if at else {**source, "snapshot": event["snapshot"]},
        "op": operation,
        "ts_ms": now_ms,
        "transaction": None,
    }
    record = SourceRecord(
        topic=topic,
        key={"id": key_text(event["documentKey"]["_id"])},
        key_schema=key_schema,
        value=value,
        value_schema=value_schema,
        source_partition=config.partition,
        source_offset=offset,
    )
    if operation == "d" and config.tombstones_on_delete:
        return [record, record.derive(value=None, value_schema=None)]
    return [record]
