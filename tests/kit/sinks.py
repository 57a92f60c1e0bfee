"""Input records and output rows for tests of sink connectors."""

from __future__ import annotations

import io
import json
from collections.abc import Mapping, Sequence
from typing import Any

import pytest
from avro.datafile import DataFileReader
from avro.io import DatumReader

from ottla.client import ProducerRecord
from ottla.connect import api

PARTITION = api.TopicPartition("t", 0)


def rows_of(files: Mapping[str, bytes]) -> list[Any]:
    """Read the rows with libraries other than those that wrote the files."""
    rows: list[Any] = []
    for path, data in sorted(files.items()):
        if path.endswith(".parquet"):
            rows += pytest.importorskip("polars").read_parquet(data).to_dicts()
        elif path.endswith(".avro"):
            rows += DataFileReader(io.BytesIO(data), DatumReader())
        else:
            rows += map(json.loads, data.splitlines())
    return rows


def records_of(values: Sequence[Any], schema: api.Schema | None = None) -> list[api.SinkRecord]:
    place = {"topic": "t", "original_topic": "t", "original_partition": 0, "consumed": ProducerRecord(b"x")}
    return [
        api.SinkRecord(value=v, value_schema=schema, offset=n, timestamp_ms=0, **place) for n, v in enumerate(values)
    ]
