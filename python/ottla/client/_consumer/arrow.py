"""Polled records as Arrow columns, for `Consumer.arrow`."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any, Final

from ottla._columns.records import load_pyarrow, record_batch
from ottla._native import ConsumerRecord, RecordSlice
from ottla._schemas.registry.pending import DEFERS, SchemaPending
from ottla.client._network.thread import log

if TYPE_CHECKING:
    from ottla._columns.declared import Declared
    from ottla.client._consumer.decoding import Decoder

_HAS_PYARROW: Final = find_spec("pyarrow") is not None
Problem = ValueError | SchemaPending


def longest_valid(
    raw: RecordSlice, convert: Callable[[RecordSlice], Any]
) -> tuple[Any, list[ConsumerRecord], Problem | None]:
    """Convert a valid prefix, and return it with the rest; or `None`, all records and the first one's error.

    A missing schema also shortens the prefix, so that the error of its lookup belongs to the first record.
    """
    rest: list[ConsumerRecord] = []
    token = DEFERS.set(True)
    try:
        while True:
            try:
                return convert(raw), rest, None
            except (ValueError, SchemaPending) as error:
                records = raw.records()
                half = len(records) // 2
                raw, rest = RecordSlice(records[:half]), records[half:] + rest
                if not half:
                    return None, rest, error
    finally:
        DEFERS.reset(token)


def converter(schema: Any, decoder: Decoder) -> Callable[[RecordSlice], Any]:
    """Return the conversion for the `schema` of `Consumer.arrow`, or raise `TypeError`."""
    if schema is None:
        return record_batch if _HAS_PYARROW else lambda raw: raw
    load_pyarrow()
    from ottla._columns.declared import Declared

    return _Decoding(Declared(schema), decoder)


class _Decoding:
    def __init__(self, declared: Declared, decoder: Decoder) -> None:
        self._declared, self._decoder = declared, decoder
        self._formats: dict[str, str | None] = {}
        """The format of each topic's last value. A batch of tombstones keeps the columns of the earlier ones."""
        self._warn_once = cache(_warn)

    def __call__(self, records: RecordSlice) -> Any:
        from ottla._columns.declared import format_of

        raw, source = record_batch(records), self._decoder.source_of(records.topic)
        format_ = source.format or self._formats.get(records.topic)
        if source.format is None and source.schemas is not None and raw["value"].null_count < raw.num_rows:
            format_ = self._formats[records.topic] = format_of(raw, source.schemas)
        columns = self._declared.columns(format_)
        batch = self._declared.decode(raw, columns, source.schemas, may_widen=True)
        for field in columns.schema:
            if (used := batch.schema.field(field.name).type) != field.type:
                self._warn_once(records.topic, field.name, str(used))
        return batch


def _warn(topic: str, column: str, used: str) -> None:
    log.warning("%s: a value does not fit the column %r, which has the type %s in such batches", topic, column, used)
