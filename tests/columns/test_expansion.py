"""Many records that each stay below the limit for a value do not add up."""

from __future__ import annotations

import json
from typing import Any

import pyarrow as pa
import pytest

from ottla._native import ConsumerRecord
from ottla._schemas.formats.avro_codec import AvroCodec
from ottla._schemas.registry.framing import with_id
from ottla._schemas.registry.lookup import Schemas
from ottla.cli import consume
from ottla.sql import decoded

SYMBOL = "s" * 100_000
TEXT = b'["%b","%b"]' % (SYMBOL.encode(), SYMBOL.encode())
DATA = with_id(1, b"\4\0\0\0")


@pytest.fixture
def schemas() -> Schemas:
    schema = {"type": "array", "items": {"type": "enum", "name": "E", "symbols": [SYMBOL]}}
    found = Schemas("http://nowhere")
    found.cached(1, lambda: AvroCodec({"": json.dumps(schema)}))
    return found


def test_consume_holds_one_expanded_record_at_a_time(schemas: Schemas) -> None:
    held = [decode(DATA) for decode in consume._deserializers(schemas, "t", keys=True).values()]
    assert not any(isinstance(part, bytes) for part in held)
    record = ConsumerRecord(topic="t", partition=0, offset=0, timestamp_ms=0, key=DATA, value=DATA).decoded(*held)
    assert consume._line(record, keys=True, as_json=False) == TEXT + b"\t" + TEXT
    assert json.loads(consume._line(record, keys=True, as_json=True))["value"] == [SYMBOL, SYMBOL]


def test_the_keys_of_a_batch_of_rows_are_bounded(schemas: Schemas, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(decoded, "EXPANDED_BYTES_MAX", len(TEXT))
    monkeypatch.setattr(schemas, "latest_id", lambda _: None)
    headers = pa.array([[]] * 8, pa.list_(pa.struct({"key": pa.string(), "value": pa.binary()})))
    batch = pa.record_batch({"key": [DATA] * 8, "value": [b""] * 8, "headers": headers})
    rows: Any = decoded.Rows("t", schemas, [], lambda: iter(()))
    found = [part["_key"].to_pylist() for part in rows.batches(batch, rows.schema(["_key", "_value"]).remove(0), print)]
    assert [key for part in found for key in part] == [TEXT.decode()] * 8
    assert max(map(len, found)) == 2
