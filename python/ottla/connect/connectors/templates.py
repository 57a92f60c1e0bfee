"""Access to record fields and times, and templates with placeholders such as `{topic}` and `{value.user.name}`."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from ottla._common.iso_times import parse_datetime
from ottla._common.position import restores_of
from ottla._schemas.logical import EPOCH
from ottla.connect.api import DataError, SinkContext, SinkRecord
from ottla.connect.connectors.values import as_json
from ottla.connect.convert.text import text_of

_PLACEHOLDER: Final = re.compile(r"\{(topic|key|value|partition|offset)(?:\.([^{}]+))?\}")
_UNIX_MS: Final = re.compile(r"[0-9]{13}")
"""Protobuf's JSON writes a 64-bit number as a string. Other lengths are more likely seconds, or `yyyyMMddHHmmss`."""


def field_of(value: Any, path: str) -> Any:
    """Return the field at a path such as `a.b`, or None if it is missing."""
    if not isinstance(value, Mapping):
        return None
    if path in value:
        return value[path]
    first, _, rest = path.partition(".")
    return field_of(value.get(first), rest)


def filled(template: str, record: SinkRecord, escape: Callable[[str], str] = str) -> str:
    """Fill a template's placeholders from a record. Missing fields are empty, and invalid Unicode becomes `?`."""

    def text(found: re.Match[str]) -> str:
        whole = getattr(record, found[1])
        value = field_of(whole, found[2]) if found[2] else whole
        return escape("" if value is None else text_of(value).encode(errors="replace").decode())

    return _PLACEHOLDER.sub(text, template)


def record_id(record: SinkRecord, context: SinkContext, separator: str) -> str:
    """Join a record's topic, partition, offset and topic id, and its leader epoch after a restore.

    A recreated topic and a restored one repeat the first three.
    """
    _, leader_epoch, topic_id, _ = context.position_after(record)
    place = f"{record.original_topic}{separator}{record.original_partition}{separator}{record.offset}"
    place += f"{separator}{topic_id}" if topic_id else ""
    return f"{place}{separator}{leader_epoch}" if restores_of(leader_epoch) else place


def time_of(record: SinkRecord, field: str | None) -> datetime:
    """Return the time in `field`, or the record timestamp if `field` is None.

    Raises:
        DataError: The value is not a timestamp, Unix milliseconds or ISO 8601.
    """
    value = record.timestamp_ms if field is None else field_of(as_json(record.value, record.value_schema), field)
    try:
        moment: Any = None if isinstance(value, bool) else value
        if isinstance(value, str):
            moment = int(value) if _UNIX_MS.fullmatch(value) else parse_datetime(value)
        if isinstance(moment, datetime):
            return moment if moment.tzinfo else moment.replace(tzinfo=UTC)
        return EPOCH + timedelta(milliseconds=moment)
    except (TypeError, ValueError, OverflowError):
        raise DataError(f"timestamp.field {field} holds {value!r}, not Unix milliseconds or ISO 8601") from None


def time_ms_of(record: SinkRecord, field: str | None) -> int:
    """Return `time_of` in Unix milliseconds."""
    return (time_of(record, field) - EPOCH) // timedelta(milliseconds=1)
