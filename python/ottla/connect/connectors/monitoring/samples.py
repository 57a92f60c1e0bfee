"""Conversion of records to metric samples, and of samples to Prometheus remote write 1.0 requests."""

from __future__ import annotations

import re
import struct
from collections.abc import Container, Iterator, Mapping
from dataclasses import dataclass
from decimal import Decimal
from typing import Annotated, Any, NamedTuple

from ottla.connect.api import DataError, Setting, SinkRecord
from ottla.connect.connectors.templates import field_of, filled, time_ms_of
from ottla.connect.convert.text import text_of

Series = tuple[tuple[str, str], ...]
"""Labels sorted by name, including `__name__`."""


@dataclass(frozen=True, kw_only=True)
class SampleConfig:
    metric_name: Annotated[str, Setting("Name template, with `{field}`, `{topic}`, `{key}` and `{value.FIELD}`.")] = (
        "{topic}_{field}"
    )
    value_fields: Annotated[
        tuple[str, ...], Setting("The fields to send as samples. Default: all other numbers, also nested ones.")
    ] = ()
    label_fields: Annotated[
        tuple[str, ...], Setting("The fields to use as labels. A map gives one label per key.")
    ] = ()
    timestamp_field: Annotated[str | None, Setting("The field with the time. Default: the record timestamp.")] = None


class Sample(NamedTuple):
    name: str
    labels: Mapping[str, str]
    value: float
    timestamp_ms: int


def labels_of(record: SinkRecord, config: SampleConfig) -> dict[str, str]:
    """Return the record's `label.fields`, except missing or empty ones."""
    fields = {name: field_of(record.value, name) for name in config.label_fields}
    pairs = [pair for found in fields.values() if isinstance(found, Mapping) for pair in found.items()]
    # Scalar fields come last, so that a map entry with the same name cannot override them.
    pairs += [pair for pair in fields.items() if not isinstance(pair[1], Mapping)]
    return {str(key): text_of(value) for key, value in pairs if value not in (None, "")}


def _numbers(value: Any, path: str, excluded: Container[str | None]) -> Iterator[tuple[str, Any]]:
    """Yield the numbers in a value, with paths such as `cpu.user` and `loads.0`."""
    if path in excluded:
        return
    if isinstance(value, int | float | Decimal):
        yield path, value
    elif isinstance(value, Mapping | list):
        for key, part in value.items() if isinstance(value, Mapping) else enumerate(value):
            yield from _numbers(part, f"{path}.{key}" if path else str(key), excluded)


def samples_of(record: SinkRecord, config: SampleConfig) -> list[Sample]:
    """Return a sample for each value field. A bare number counts as the field `value`; a tombstone has no samples.

    Raises:
        DataError: A value field is not numeric, there is none, or the time is invalid.
    """
    if record.value is None:
        return []
    if not isinstance(record.value, Mapping):
        values = [("value", record.value)]
    elif config.value_fields:
        values = [(name, field_of(record.value, name)) for name in config.value_fields]
    else:
        values = list(_numbers(record.value, "", (*config.label_fields, config.timestamp_field or None)))
    name_parts = [filled(part, record) for part in config.metric_name.split("{field}")]
    labels = labels_of(record, config)
    timestamp_ms, samples = time_ms_of(record, config.timestamp_field), []
    for field, value in values:
        try:
            if value is not None:
                samples.append(Sample(field.join(name_parts), labels, float(value), timestamp_ms))
        except (TypeError, ValueError, OverflowError):
            raise DataError(f"the field {field} is not a number: check value.fields") from None
    if not samples:
        raise DataError("the record has no number: check value.fields")
    return samples


def _escaped(found: re.Match[str]) -> str:
    return "_" if found[0].isascii() else f"_{ord(found[0]):x}_"


def series_of(sample: Sample) -> Series:
    """Return the sample's series, with `_` for the ASCII characters that Prometheus does not allow in names.

    Other characters become `_HEX_`, or all names of one length in another script would be the same series.

    Raises:
        DataError: Two labels get the same name.
    """
    labels = {re.sub(r"[^A-Za-z0-9_]|^(?=\d|$)", _escaped, name): text for name, text in sample.labels.items()}
    if len(labels) < len(sample.labels):
        raise DataError(f"two of the labels {sorted(sample.labels)} have one name in Prometheus: check label.fields")
    return tuple(sorted((labels | {"__name__": re.sub(r"[^A-Za-z0-9_:]|^(?=\d|$)", _escaped, sample.name)}).items()))


def _varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + _varint(number >> 7)


def _field(number: int, content: bytes) -> bytes:
    return bytes([number << 3 | 2]) + _varint(len(content)) + content


def write_request(samples: Mapping[Series, Mapping[int, float]]) -> bytes:
    """Encode a `prometheus.WriteRequest` from the values of each series, keyed by Unix milliseconds."""
    request = bytearray()
    for series, values in samples.items():
        parts = [_field(1, _field(1, k.encode()) + _field(2, v.encode(errors="replace"))) for k, v in series]
        parts += [_field(2, struct.pack("<BdB", 9, values[ms], 16) + _varint(ms % 2**64)) for ms in sorted(values)]
        request += _field(1, b"".join(parts))
    return bytes(request)
