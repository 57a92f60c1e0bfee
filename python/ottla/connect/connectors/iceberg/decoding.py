"""Whole batches of records as rows, without a Python object for each value."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from functools import lru_cache
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from ottla._columns.decode import decode
from ottla._columns.groups import by_schema, by_writer, with_ids
from ottla._columns.sampling import sampled
from ottla._common.fast_json import loads
from ottla._native import RecordSlice
from ottla._schemas.keys import identity
from ottla._schemas.resolution import row_type
from ottla._schemas.types import NULL, Type
from ottla.client.lowlevel import record_batch
from ottla.connect.api import ConnectError, Schema
from ottla.connect.auto_converter import ENVELOPE, AutoConverter
from ottla.connect.connectors.changes.envelope import NEW_KEY
from ottla.connect.connectors.iceberg.config import IcebergConfig
from ottla.connect.connectors.iceberg.layout import Layout
from ottla.connect.connectors.iceberg.rows import Part, Rows, assembled, is_event, marked
from ottla.connect.connectors.upserts import Placeholder
from ottla.connect.connectors.values import inferred_type
from ottla.connect.convert.json import JsonConverter
from ottla.connect.convert.primitive import BytesConverter, StringConverter
from ottla.connect.pipeline import Converters, ServiceError

log = logging.getLogger("ottla.connect.iceberg")

SAMPLE_RECORDS: Final = 100
CheckKey = Callable[[Any, Schema | None], None]


class _Special(Exception):
    """A record needs more than decoding. The text says why."""


def decoded(
    records: RecordSlice, converters: Converters, layout: Layout, config: IcebergConfig, check_key: CheckKey
) -> tuple[Rows, Any] | None:
    """Return the rows and a boolean column that marks tombstones, or None if a record needs its converters."""
    try:
        raw = record_batch(records)
        keys, values = with_ids(raw, is_key=True), with_ids(raw)
        has_moves = NEW_KEY in pc.unique(raw["headers"].flatten().field("key")).to_pylist()
        if config.upsert and (keys.null_count or has_moves or _has_marks(values, config.placeholder)):
            raise _Special("a change has no key, changes its key or omits a value")
        parts = list(_parts(values, records.topic, converters.value, layout, upsert=config.upsert))
        if config.upsert and any(_has_lengths(part.values, config.placeholder) for part in parts):
            raise _Special("a change may omit a list")
        keys = _identities(keys, records.topic, converters.key, check_key if config.upsert else None)
        kafka = [keys, *map(raw.column, ("partition", "offset", "timestamp", "headers"))]
        return assembled(parts, kafka, layout), values.is_null()
    except _Special as reason:
        _report_once(records.topic, str(reason))
    except (ValueError, RecursionError, ConnectError, ServiceError) as error:
        # The converters raise the error again if it is a record's own.
        _report_once(records.topic, f"a batch failed with {type(error).__name__}")
    return None


@lru_cache(maxsize=1000)
def _report_once(topic: str, reason: str) -> None:
    log.info("converting records of %s one by one, which is slower: %s", topic, reason)


def _has_marks(values: Any, placeholder: Placeholder) -> bool:
    data = bytes(values.buffers()[2] or b"")
    return any(mark in data for mark in placeholder.marks)


def _has_lengths(rows: Any, placeholder: Placeholder) -> bool:
    lengths = (pc.list_value_length(column) for column in rows.flatten() if pa.types.is_list(column.type))
    return any(pc.any(pc.is_in(found, pa.array(placeholder.lengths, found.type))).as_py() for found in lengths)


def _parts(values: Any, topic: str, converter: Any, layout: Layout, *, upsert: bool) -> Iterator[Part]:
    def checked(writer: Type) -> Type:
        names = {field.name for field in row_type(writer).fields}
        if writer.kind == "any" or {"schema", "payload"} <= names or (upsert and is_event(names)):
            raise _Special("the values are untyped, envelopes or change events")
        return writer

    is_auto = isinstance(converter, AutoConverter)
    for schema_id, positions, payloads in by_schema(values):
        if schema_id is None and (is_auto or (type(converter) is JsonConverter and not converter.has_schemas)):
            sample = map(loads, payloads[:SAMPLE_RECORDS].to_pylist())
            if (writer := inferred_type(sample, layout.kinds.get("", NULL))).kind != "record":
                raise _Special("the values are not objects")
            yield Part(positions, decode(None, payloads, checked(writer), strict=True).to_struct_array(), writer, None)
        elif schema_id is not None and is_auto and converter.has_registry:
            codec = converter.revised(schema_id, topic)
            for _, _, own, _ in by_writer(codec, payloads):
                group = payloads if own is None else payloads.take(own)
                (writer,) = sampled(codec, group[:SAMPLE_RECORDS])
                batch = decode(codec, group, checked(writer), strict=True)
                chosen = positions if own is None else own if positions is None else positions.take(own)
                part = Part(chosen, batch.to_struct_array(), row_type(writer), schema_id)
                yield part if upsert else marked(part)
        else:
            raise _Special("the value converter does not decode batches")


def _identities(keys: Any, topic: str, converter: Any, check: CheckKey | None) -> Any:
    if isinstance(converter, AutoConverter):
        prefixes = [ENVELOPE, *[b"\0", b"\1"] * converter.has_registry]
    elif type(converter) is StringConverter and converter.from_bytes("", "é".encode())[1] != "é":
        raise _Special("the keys are not UTF-8")
    else:
        prefixes = [] if type(converter) in (StringConverter, BytesConverter) else [b""]
    if not any(pc.any(pc.starts_with(keys, prefix)).as_py() for prefix in prefixes):
        if check is not None:
            for key in keys.filter(pc.starts_with(keys, "{")).to_pylist():
                check(key, None)
        return keys
    found = []
    for data in keys.to_pylist():
        schema, key = converter.from_bytes(topic, data)
        if check is not None:
            if key is None:
                raise _Special("a key is null")
            check(key, schema)
        found.append(None if key is None else identity(key))
    return pa.array(found, pa.binary())
