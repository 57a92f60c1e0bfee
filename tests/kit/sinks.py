"""Input records and output rows for tests of sink connectors."""

from __future__ import annotations

import io
import json
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import polars
from avro.datafile import DataFileReader
from avro.io import DatumReader

from ottla._schemas.formats.avro_codec import AvroCodec
from ottla.client import ProducerRecord
from ottla.connect import api
from ottla.connect.convert.typed import to_schema
from ottla.connect.runtime.calls import Calls
from ottla.connect.runtime.delivery import Delivery

PARTITION = api.TopicPartition("t", 0)
_MARK = "__debezium_unavailable_value"
LARGE = {"text": "large", "data": b"\xff", "texts": ["a", "b"], "blobs": [b"\0"], "numbers": [1, 2]}
OMITTED = dict(zip(LARGE, (_MARK, _MARK.encode(), [_MARK], [_MARK.encode()], list(_MARK.encode())), strict=True))
"""What Debezium writes for `LARGE` in an update that does not change it."""
LARGE_SCHEMAS = dict(
    zip(LARGE, (api.STRING, api.BYTES, *map(api.array, (api.STRING, api.BYTES, api.INT32))), strict=True)
)
LARGE_SCHEMAS["n"] = api.INT32


def rows_of(files: Mapping[str, bytes]) -> list[Any]:
    """Read the rows with libraries other than those that wrote the files."""
    rows: list[Any] = []
    for path, data in sorted(files.items()):
        if path.endswith(".parquet"):
            rows += polars.read_parquet(data).to_dicts()
        elif path.endswith(".avro"):
            rows += DataFileReader(io.BytesIO(data), DatumReader())
        else:
            rows += map(json.loads, data.splitlines())
    return rows


KEY_CHANGES: dict[str, Callable[[int], dict[str, Any]]] = {
    "": lambda n: {"region": None, "id": n},
    "'id' was replaced by 'key'": lambda n: {"key": n},
    "'region' was added": lambda n: {"id": n, "region": "eu"},
    "'id' changed from number to text": lambda n: {"id": str(n)},
}
"""The later forms of the key `{"id": n}`, by the error that they cause, if any."""


def delivery_of(task: Any, records: Sequence[api.SinkRecord]) -> Delivery:
    """The runtime's batches for a tolerant connector, without its retries and commits."""
    return Delivery(task, task.context, records, Calls())


def avro_schema(**fields: Any) -> api.Schema | None:
    """Return the schema that a converter gives to an Avro record with fields of these types."""
    record = {"type": "record", "name": "R", "fields": [{"name": name, "type": kind} for name, kind in fields.items()]}
    return to_schema(AvroCodec({"": json.dumps(record)}).type)


def records_of(values: Sequence[Any], schema: api.Schema | None = None) -> list[api.SinkRecord]:
    place = {"topic": "t", "original_topic": "t", "original_partition": 0, "consumed": ProducerRecord(b"x")}
    return [
        api.SinkRecord(value=v, value_schema=schema, offset=n, timestamp_ms=0, **place) for n, v in enumerate(values)
    ]
