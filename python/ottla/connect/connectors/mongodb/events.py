"""Conversion of MongoDB change events to Debezium records, with documents as strings in MongoDB's strict JSON."""

from __future__ import annotations

from functools import lru_cache
from typing import Any, Final

from bson import json_util

from ottla.connect.api import INT32, STRING, Json, Schema, SourceRecord, array, optional, struct
from ottla.connect.connectors.changes.envelope import envelope_schema, source_of, source_schema, times, topic_name
from ottla.connect.connectors.changes.types import JSON
from ottla.connect.connectors.mongodb.config import MongoDbConfig

OPERATIONS: Final = {"read": "r", "insert": "c", "update": "u", "replace": "u", "delete": "d"}
_STRICT: Final = json_util.JSONOptions(json_mode=json_util.JSONMode.LEGACY, strict_number_long=True)
_SOURCE: Final = source_schema("mongo", collection=STRING, ord=INT32)
_NAME: Final = "io.debezium.connector.mongodb.changestream."
_UPDATE: Final = struct(
    {
        "removedFields": optional(array(STRING)),
        "updatedFields": optional(JSON),
        "truncatedArrays": optional(array(struct({"field": STRING, "size": INT32}, name=_NAME + "truncatedarray"))),
    },
    name=_NAME + "updatedescription",
)


@lru_cache(maxsize=1_000)
def _topic(name: str) -> tuple[str, Schema, Schema]:
    topic = topic_name(name)
    value = envelope_schema(topic, optional(JSON), _SOURCE, updateDescription=optional(_UPDATE))
    return topic, struct({"id": STRING}, name=topic + ".Key"), value


def _text(document: Any) -> str | None:
    return None if document is None else json_util.dumps(document, json_options=_STRICT, ensure_ascii=False)


def records_of(config: MongoDbConfig, event: Json, offset: Json, *, now_ms: int) -> list[SourceRecord]:
    """Return the record for an event whose type is in `OPERATIONS`, followed by a tombstone for a deletion."""
    database, collection, operation = event["ns"]["db"], event["ns"]["coll"], OPERATIONS[event["operationType"]]
    topic, key_schema, value_schema = _topic(f"{config.topic_prefix}.{database}.{collection}")
    if update := event.get("updateDescription"):
        cut = [{"field": found["field"], "size": found["newSize"]} for found in update.get("truncatedArrays", ())]
        update = {
            "removedFields": update["removedFields"] or None,
            "updatedFields": _text(update["updatedFields"]),
            "truncatedArrays": cut or None,
        }
    at = event.get("clusterTime")
    ts_ms, order = (at.time * 1000, at.inc) if at else (now_ms, -1)
    value = {
        "before": _text(event.get("fullDocumentBeforeChange")),
        "after": _text(event.get("fullDocument")),
        "updateDescription": update,
        "source": source_of(
            "mongodb", config.topic_prefix, database, ts_ms, snapshot=not at, collection=collection, ord=order
        ),
        "transaction": None,
        "op": operation,
        **times(now_ms),
    }
    record = SourceRecord(
        topic=topic,
        key={"id": _text(event["documentKey"]["_id"]) or "null"},
        key_schema=key_schema,
        value=value,
        value_schema=value_schema,
        source_partition=config.partition,
        source_offset=offset,
    )
    if operation == "d" and config.tombstones_on_delete:
        return [record, record.derive(value=None, value_schema=None)]
    return [record]
