"""The records of a topic as rows, decoded through a schema registry or from JSON."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from contextlib import ExitStack, closing, suppress
from copy import copy
from functools import cached_property, lru_cache, reduce
from itertools import islice
from math import inf
from pathlib import Path
from typing import Any, Final

import msgspec
import pyarrow as pa
import pyarrow.compute as pc
from msgspec.structs import replace

from ottla._columns.arrow import arrow_type, values_of
from ottla._columns.cells import Budget, TooLarge, Undeclared
from ottla._columns.column_names import METADATA, RAW, case_substitutes, column_names
from ottla._columns.declared import Columns, Declared, cast
from ottla._columns.decode import decode
from ottla._columns.extension import grafted
from ottla._columns.groups import by_schema, gathered, with_ids, writer_types
from ottla._columns.marks import Whole, marked_field, with_source
from ottla._columns.objects import inferred_row, overflow_name, with_overflow
from ottla._columns.records import record_batch
from ottla._columns.sampling import sampled, widened_for_json, widened_for_version
from ottla._columns.widening import may_need_widening
from ottla._native import ConsumerRecord, RecordSlice
from ottla._schemas.formats.codec import Codec
from ottla._schemas.formats.json_types import type_of_envelope
from ottla._schemas.logical import LOGICAL
from ottla._schemas.registry.framing import SchemaId, is_framed, split_id
from ottla._schemas.registry.lookup import Schemas
from ottla._schemas.registry.pending import RegistryUnavailable
from ottla._schemas.registry.subjects import subject_for
from ottla._schemas.resolution import branch_for, branches_of, flattened, has_columns, merged, row_type
from ottla._schemas.types import ANY, NODES_MAX, NULL, Type
from ottla._schemas.values import EXPANDED_BYTES_MAX, Mismatch, TooFine, exact_json, to_text, unrounded_json, width_of
from ottla.client._consumer.decoding import DecodeError, OnDecodeError, dead_letter_headers
from ottla.client._network.signal import block
from ottla.client._producer.dead_letters import write_dead_letter

log = logging.getLogger("ottla.client")

SAMPLE_RECORDS: Final = 1000
SAMPLE_BYTES_MAX: Final = 4 << 20
SURVEY_BYTES_MAX: Final = 256 << 20
"""How much of a topic is searched for further kinds of records, if it may have several."""
SCHEMAS_MAX: Final = 100
HELD_BYTES_MAX: Final = 32 << 20
"""How much of a result is held back, so that a column can still be widened for a value that the sample lacks."""
_WIDEN_LATE: Final = (
    "The record is valid, but the rows before it were already delivered with narrower columns. Use `--output FILE` or "
    "`to_arrow()`, which can start again, or choose the columns"
)
_DROPPED_FIELD: Final = (
    "%s: the result lacks the field %r and any further new fields, because its columns can no longer change. Use "
    "`--output FILE` or `to_arrow()`, which can start again, or read the field from _value"
)

OnError = Callable[[ConsumerRecord, Exception], None]
Batches = Callable[[], Iterator[Any]]
"""Yields batches of undecoded records."""


class _Envelope(msgspec.Struct, forbid_unknown_fields=True):
    """JSON with a schema, as Connect's `JsonConverter` writes it."""

    schema: msgspec.Raw
    payload: msgspec.Raw


_envelope: Final = msgspec.json.Decoder(_Envelope).decode


class ColumnsChanged(Exception):
    """A valid record needs other columns than the sample showed. The reading must start again with `rows`."""

    def __init__(self, rows: Rows) -> None:
        super().__init__("the columns have changed")
        self.rows = rows


class BadRecords:
    """Applies `on_decode_error` to the records that cannot be decoded. Use it in a `with` block.

    Attributes:
        skipped: The topic, partition and offset of each record that was skipped.
    """

    def __init__(self, policy: OnDecodeError, dead_letter_topic: str | None, client: Mapping[str, Any]) -> None:
        if policy not in ("raise", "skip", "dead_letter"):
            raise ValueError(f'on_decode_error={policy!r}: it must be "raise", "skip" or "dead_letter"')
        if (policy == "dead_letter") != (dead_letter_topic is not None):
            raise ValueError('on_decode_error="dead_letter" and dead_letter_topic must be set together')
        self._policy, self._topic, self._client = policy, dead_letter_topic, client
        self._producer: Any = None
        self._exit = ExitStack()
        self.skipped: set[tuple[str, int, int]] = set()

    def __enter__(self) -> BadRecords:
        return self

    def __exit__(self, *_: object) -> None:
        self._producer = None
        self._exit.close()

    def __call__(self, record: ConsumerRecord, error: Exception) -> None:
        text = f"{record.topic}-{record.partition} at offset {record.offset} cannot be decoded: {error}"
        if self._policy == "raise":
            raise DecodeError(record, f'{text}. on_decode_error="skip" or "dead_letter" skips it.') from error
        if (at := (record.topic, record.partition, record.offset)) in self.skipped:
            return  # a query can read a topic several times
        if self._topic is not None:
            if self._producer is None:
                from ottla.client.sync import Producer

                known = ("ssl_", "sasl_", "security_", "client_", "request_timeout_ms")
                settings = {name: value for name, value in self._client.items() if name.startswith(known)}
                settings |= {"compression_type": "gzip", "max_request_size": 2**31 - 1}
                self._producer = self._exit.enter_context(Producer(self._client.get("servers"), **settings))
            headers = dead_letter_headers(record, error)
            block(write_dead_letter(self._producer._core, self._topic, record.raw_key, record.raw_value, headers))
        self.skipped.add(at)
        log.warning("%s (%s)", text, self._policy)


def sample_of(batches: Iterator[Any]) -> list[Any]:
    """Return the first records with values of undecoded batches, and close their generator."""
    found, count, size_bytes = [], 0, 0
    with closing(batches):  # type: ignore[type-var]
        for batch in batches:
            found.append(batch.filter(batch["value"].is_valid()).slice(0, SAMPLE_RECORDS - count))
            count, size_bytes = count + found[-1].num_rows, size_bytes + found[-1].nbytes
            if count == SAMPLE_RECORDS or size_bytes > SAMPLE_BYTES_MAX:
                break
    return [batch for batch in found if batch.num_rows]


class Rows:
    """Converts the records of one topic to rows. The constructor blocks to determine the columns.

    The columns are the fields of the latest schema of the subject `TOPIC-value`, and of the topic's other kinds of
    records. Without schemas, they are those of the JSON objects in a sample. Any other value is the column `value`.

    Args:
        topic: The topic's name.
        schemas: The registry, if there is one.
        sample: Returns a few batches of the topic's records with values.
        records: Yields all records. It is called only if the topic may have several kinds of records.
        declared: Replaces the columns of the value.
        ignores_case: The reader cannot tell names apart that differ only in case.

    Attributes:
        substitutes: With `ignores_case`, the columns of such names.

    Raises:
        RegistryUnavailable: The registry does not respond.
        ValueError: The subject's schema is unusable.
    """

    def __init__(
        self,
        topic: str,
        schemas: Schemas | None,
        sample: list[Any],
        records: Batches,
        declared: Declared | None = None,
        *,
        ignores_case: bool = False,
    ) -> None:
        self._ignores_case = ignores_case
        self._topic, self._records, self._sample = topic, records, sample
        values = [value for batch in sample for value in with_ids(batch).to_pylist()]
        self._schemas = schemas
        self._has_other_versions = False
        self._drops_new_fields = False
        try:
            self._type, self._decode_plain = self._find_type(values)
            if self._decode_plain is not _decode_objects:
                self._extend(values)
        except RegistryUnavailable as error:
            raise self._unavailable(sample[0], error) if sample else error from None
        self._declared = declared
        self._set_columns(None if declared is None else declared.fitted(topic, sample, schemas))

    def _set_columns(self, columns: Columns | None) -> None:
        self._chosen = columns
        self._type = _with_usable_names(self._type) if columns is None else columns.type
        self._is_inferred = columns is None
        fields = row_type(self._type).fields
        names = column_names([field.name for field in fields]) if columns is None else columns.schema.names
        self.substitutes = case_substitutes(names) if self._ignores_case else {}
        self._fields = {self.substitutes.get(name, name): field for name, field in zip(names, fields, strict=True)}
        self._columns = self._inferred_columns() if columns is None else columns.schema

    def _inferred_columns(self) -> pa.Schema:
        whole: Whole | None = None
        if not has_columns(self._type):
            whole = "undecoded" if self._decode_plain is _decode_whole else "decoded"
        return pa.schema([with_source(marked_field(name, f.type), f.name, whole) for name, f in self._fields.items()])

    def _find_type(self, values: list[bytes]) -> tuple[Type, Callable[..., Any]]:
        """Also return the function that decodes values without a schema id, like `decode` without its codec."""
        if self._schemas is not None:
            latest_id = self._schemas.latest_id(subject_for(self._topic))
            if latest_id is not None or _are_framed(values):
                return self._registered(latest_id), _reject
        objects, envelopes = [], []
        for value in values:
            with suppress(ValueError, ArithmeticError, RecursionError):
                if (schema := _schema_of(value)) is not None:
                    envelopes.append(schema)
                else:
                    objects += _if_object(value)
        if 2 * len(envelopes) >= len(values) > 0:
            return _merged(map(_envelope_type, dict.fromkeys(envelopes))), _decode_envelopes
        if 2 * len(objects) >= len(values) > 0:
            row = inferred_row(objects)
            if has_columns(row) and len(objects) < len(values):
                row = inferred_row(_other_rows(values), row)
            return _without_nulls(row), _decode_objects
        is_text = not _are_framed(values) and all(value.decode(errors="replace").encode() == value for value in values)
        return Type("string" if is_text else "bytes"), _decode_whole

    def _extend(self, values: list[bytes]) -> bool:
        """Add the further fields that these values need, and return whether there were any."""
        groups: list[tuple[Codec | Type, Any]] = []
        if self._decode_plain is _decode_envelopes:
            by_type: dict[bytes, list[bytes]] = {}
            for schema, payload in filter(None, map(_split_envelope, values)):
                by_type.setdefault(schema, []).append(payload)
            groups = [(_envelope_type(schema), pa.array(some, pa.binary())) for schema, some in by_type.items()]
        elif self._decode_plain is _reject:
            for schema_id, _, payloads in islice(by_schema(pa.array(values, pa.binary())), SCHEMAS_MAX):
                with suppress(ValueError):  # reported when the record is decoded
                    groups += [(self._codec(schema_id), payloads)] if schema_id is not None else []
        before = self._type
        if self._decode_plain is _decode_objects:
            objects = [value for data in values for value in _if_object(data)]
            if has_columns(self._type):
                objects += _other_rows(values)
            if (wider := _without_nulls(inferred_row(objects, self._type))).kind == "record":
                self._type = wider
        for codec, payloads in groups:
            with suppress(ValueError):
                self._type = reduce(grafted, sampled(codec, payloads), self._widened(codec, payloads))
                if isinstance(codec, Codec) and codec.format != "JSON":
                    self._type = widened_for_version(self._type, codec, payloads)
        return self._type != before

    def _widened(self, codec: Codec | Type, payloads: Any) -> Type:
        """JSON describes itself, so the values of every version are compared with the table's own type."""
        if isinstance(codec, Type) or codec.format != "JSON" or codec.has_connect_types:
            return self._type
        return widened_for_json(self._type, codec, payloads)

    def _codec(self, schema_id: SchemaId) -> Codec:
        assert self._schemas is not None
        return self._schemas.revised(schema_id, subject_for(self._topic))

    def _registered(self, latest_id: int | None) -> Type:
        """Return the latest version of each kind of record. Without a subject, it has the fields of all versions."""
        written = _writers(self._codec, self._sample)
        codec = None if latest_id is None else self._codec(latest_id)
        if self._may_have_other_kinds(codec, written):
            with closing(self._records()) as batches:  # type: ignore[type-var]
                written = _writers(self._codec, batches) + written
        found = _merged(written) if codec is None else _with_other_kinds(codec, written)
        self._has_other_versions = any(type_ not in (found, *branches_of(found)) for type_ in written)
        return found

    def _may_have_other_kinds(self, latest: Codec | None, sampled_types: list[Type]) -> bool:
        """Return whether the records after the sample must be searched for further kinds."""
        count = sum(batch.num_rows for batch in self._sample)
        size_bytes = sum(batch.nbytes for batch in self._sample)
        if count < SAMPLE_RECORDS and size_bytes < SAMPLE_BYTES_MAX:  # the sample is the whole topic
            return False
        if latest is None or latest.has_several_types:
            return True
        return len({type_.name for type_ in sampled_types if type_.wire}) > 1

    def schema(self, metadata: Iterable[str]) -> Any:
        """Return the Arrow schema with the value's columns, and these of `METADATA` and `RAW`."""
        raw = record_batch(RecordSlice([])).schema
        added = [(name, pa.string() if name == "_key" else raw.field((METADATA | RAW)[name]).type) for name in metadata]
        return pa.schema([*self._columns, *added])

    @property
    def may_change(self) -> bool:
        """Whether output should be held back, because a valid record may well need other columns."""
        if self._declared is not None:
            return self._declared.is_class
        if self._decode_plain is _decode_whole:
            return False
        is_binary = any(part.wire in ("record", "message") for part in branches_of(self._type))
        return not is_binary or self._has_other_versions or may_need_widening(self._type)

    def _adapted(self, batch: Any) -> Rows | None:
        """Return a copy with the columns that a batch needs, or None if it needs no others."""
        if self._declared is not None and not self._declared.is_class:
            return None
        other = copy(self)
        if self._declared is not None and self._chosen is not None:
            other._set_columns(self._declared.widened_for(batch, self._chosen, self._schemas))
        elif other._extend(with_ids(batch).drop_null().to_pylist()):
            if width_of(other._type) > NODES_MAX:  # its names are data
                return None
            other._set_columns(None)
        # Only the metadata tell a column of JSON text from one of plain text.
        return None if other._columns.equals(self._columns, check_metadata=True) else other

    def rows_of(
        self, batches: Iterator[Any], schema: Any, on_error: OnError, may_restart: Callable[[], bool]
    ) -> Iterator[Any]:
        """Decode batches of records, like `batches`.

        Raises:
            ColumnsChanged: A valid record does not fit the columns, while `may_restart` returns True.
        """
        reading = copy(self)  # it remembers its warnings, which another reading must repeat
        reading._drops_new_fields = False
        for batch in batches:
            try:
                rows = reading._batch(batch, schema)
            except (ValueError, RegistryUnavailable) as error:
                other = reading._adapted(batch) if isinstance(error, ValueError) else None
                if other is not None and may_restart():
                    raise ColumnsChanged(other._surveyed(batches)) from None
                yield from reading.batches(batch, schema, on_error)
            else:
                yield rows

    def _surveyed(self, batches: Iterator[Any]) -> Rows:
        """Adapt the columns to further batches too, so that the reading need not start again for each of them."""
        found, size_bytes = self, 0
        for batch in batches:
            try:
                found._batch(batch, found.schema(()))
            except ValueError:
                found = found._adapted(batch) or found
            if (size_bytes := size_bytes + batch.nbytes) > SURVEY_BYTES_MAX:
                break
        return found

    def batches(self, batch: Any, schema: Any, on_error: OnError) -> Iterator[Any]:
        """Decode a batch of records into batches with any columns of `schema()`.

        A tombstone is a row whose value columns are null. With `_value` and no other column of the value, nothing is
        decoded.

        Raises:
            RegistryUnavailable: The registry does not respond.
        """
        try:
            rows = self._batch(batch, schema)
        except RegistryUnavailable as error:
            raise self._unavailable(batch, error) from None
        except ValueError as error:
            if isinstance(error, Undeclared) and self._decode_plain is _decode_objects:
                log.warning(_DROPPED_FIELD, self._topic, ".".join(error.path))
                self._drops_new_fields = True
            elif batch.num_rows == 1 and isinstance(error, TooFine) and self._extend(with_ids(batch).to_pylist()):
                name = ".".join(error.path)
                log.warning("%s: the field %r has nanoseconds, which the result has no column for", self._topic, name)
            elif batch.num_rows == 1:
                on_error(self._record(batch), self._explained(error, batch))
                return
            step = -(-batch.num_rows // (2 if isinstance(error, TooLarge) else 8))
        else:
            yield rows
            return
        for start in range(0, batch.num_rows, step):
            yield from self.batches(batch.slice(start, step), schema, on_error)

    def _explained(self, error: ValueError, batch: Any) -> ValueError:
        if type(error) is Undeclared:
            remedy = "nor in the sample that decides the columns. Choose the columns, or read it from _value"
            return ValueError(f"{error}, {remedy}")
        if isinstance(error, Mismatch) and self._adapted(batch) is not None:
            return ValueError(f"{error}. {_WIDEN_LATE}")
        return error

    def _batch(self, batch: Any, schema: Any) -> Any:
        names = {name: self._fields[name].name for name in schema.names if name in self._fields}
        columns = {}
        if names or "_value" not in schema.names:
            rows = self._values(with_ids(batch), set(names.values()))
            columns = {name: cast(rows[field], schema.field(name)) for name, field in names.items()}
        for name in schema.names:
            if name not in columns:
                columns[name] = self._keys(batch) if name == "_key" else batch[(METADATA | RAW)[name]]
        return pa.record_batch([columns[name] for name in schema.names], schema=schema)

    def _values(self, values: Any, names: set[str]) -> Any:
        """Return the columns of these fields, by name."""
        is_plain = self._schemas is None or self._decode_plain is _decode_whole
        parts = []
        for schema_id, positions, payloads in [(None, None, values)] if is_plain else by_schema(values):
            if schema_id is not None and self._schemas is not None:
                codec = self._codec(schema_id)
                lossless = self._is_inferred and not (codec.format == "JSON" and codec.has_connect_types)
                rows = decode(codec, payloads, self._type, columns=names, strict=self._is_inferred, lossless=lossless)
            elif self._decode_plain is _decode_objects:
                strict = self._is_inferred and not self._drops_new_fields
                rows = _decode_objects(payloads, self._type, columns=names, strict=strict, lossless=self._is_inferred)
            else:
                rows = self._decode_plain(payloads, self._type, columns=names)
            parts.append((positions, rows))
        return _gathered(parts, len(values), self._type, names)

    def _keys(self, batch: Any) -> Any:
        keys = with_ids(batch, is_key=True)
        with suppress(pa.ArrowInvalid):
            if not any(pc.starts_with(keys, start).true_count for start in ("\0", "\1", '{"schema"')):
                return keys.cast(pa.string())
        distinct, parts, budget = pc.unique(keys).drop_null(), [], Budget(2 * EXPANDED_BYTES_MAX + 16 * keys.nbytes)
        for schema_id, positions, payloads in (
            by_schema(distinct) if self._may_have_ids(distinct) else [(None, None, distinct)]
        ):
            whole = distinct if positions is None else distinct.take(positions)
            texts = []
            for text in self._key_texts(schema_id, payloads, whole):
                budget.spend(len(text))
                texts.append(text.decode(errors="backslashreplace"))
            parts.append((positions, pa.array(texts, pa.string())))
        column, indexes = gathered(parts, len(distinct), pa.string()), pc.index_in(keys, distinct)
        budget.spend(max(0, (pc.sum(pc.binary_length(column).take(indexes)).as_py() or 0) - column.nbytes))  # repeats
        return column.take(indexes)

    def _may_have_ids(self, keys: Any) -> bool:
        """Binary numbers also begin with zeros, and then look like any number of schema ids."""
        return self._schemas is not None and pc.count_distinct(pc.binary_slice(keys, 0, 5)).as_py() <= SCHEMAS_MAX

    def _key_texts(self, schema_id: SchemaId | None, payloads: Any, keys: Any) -> Iterable[bytes]:
        """A key with a schema is JSON with the values of its columns. One that cannot be decoded stays as it is."""
        first = keys[0].as_py()
        with suppress(ValueError):
            if schema_id is not None and self._schemas is not None and self._schemas.key_text(first) != first:
                codec = self._schemas.codec(schema_id)
                (reader,) = writer_types(codec, payloads)
                if _has_logical(reader):
                    return _texts(decode(codec, payloads, reader), reader)
            if schema_id is None and (schemas := set(map(_schema_of, keys.to_pylist()))) != {None}:
                (reader,) = map(_envelope_type, filter(None, schemas))
                return _texts(_decode_envelopes(keys, reader), reader)
            return (key if self._schemas is None else self._schemas.key_text(key) for key in keys.to_pylist())
        if half := len(keys) // 2:
            halves = (slice(half), slice(half, None))
            return (text for part in halves for text in self._key_texts(schema_id, payloads[part], keys[part]))
        return [first if self._schemas is None else self._schemas.key_text(first)]

    def _unavailable(self, batch: Any, error: Exception) -> RegistryUnavailable:
        at = self._record(batch)
        return RegistryUnavailable(f"{at.topic}-{at.partition} at offset {at.offset} cannot be decoded now: {error}")

    def _record(self, batch: Any) -> ConsumerRecord:
        (row,) = batch.slice(0, 1).drop_columns("timestamp").to_pylist()
        headers = [(header["key"], header["value"]) for header in row.pop("headers") or ()]
        return ConsumerRecord(topic=self._topic, timestamp_ms=batch["timestamp"][0].value or -1, headers=headers, **row)


def _has_unusable_names(type_: Type) -> bool:
    """Arrow's C interface ends a name at a NUL. DuckDB ignores case, and takes an empty name for that of a tuple."""
    names = {field.name.lower() for field in type_.fields}
    return len(names) < len(type_.fields) or any(not name or "\0" in name for name in names)


def _with_usable_names(row: Type) -> Type:
    """Turn each nested record that has unusable names into JSON text. The row's own fields are renamed instead."""

    def nested(type_: Type) -> Type:
        if any(map(_has_unusable_names, branches_of(type_))):
            return ANY
        return replace(with_usable_fields(type_), parts=tuple(map(nested, type_.parts)))

    def with_usable_fields(record: Type) -> Type:
        return replace(record, fields=tuple(replace(field, type=nested(field.type)) for field in record.fields))

    if not has_columns(row):
        return nested(row)
    return replace(with_usable_fields(row), parts=tuple(map(with_usable_fields, row.parts)))


def _are_framed(values: list[bytes]) -> bool:
    return 2 * sum(map(is_framed, values)) >= len(values) > 0


def _writers(codec: Callable[[SchemaId], Codec], batches: Iterable[Any]) -> list[Type]:
    """Return the types of the values with schema ids, oldest schema first."""
    found: dict[SchemaId, dict[str, Type]] = {}
    size_bytes = 0
    for batch in batches:
        for schema_id, _, payloads in islice(by_schema(with_ids(batch)), SCHEMAS_MAX):
            with suppress(ValueError):  # reported when the record is decoded
                if schema_id is not None and (schema_id in found or len(found) < SCHEMAS_MAX):
                    types = found.setdefault(schema_id, {})
                    types |= {type_.name: type_ for type_ in writer_types(codec(schema_id), payloads)}
        if (size_bytes := size_bytes + batch.nbytes) > SURVEY_BYTES_MAX or len(found) == SCHEMAS_MAX:
            break
    ids = sorted(found, key=lambda schema_id: schema_id if isinstance(schema_id, int) else 2**32)
    return [type_ for schema_id in ids for type_ in found[schema_id].values()]


def _with_other_kinds(codec: Codec, written: list[Type]) -> Type:
    """Return the type of the latest schema, with the other kinds of records that the topic has."""
    latest = flattened(codec.type)
    if not written or not has_columns(latest):
        return latest
    if codec.format == "JSON":
        # A JSON Schema has only its title as a name.
        others = [type_ for type_ in written if type_.fields and type_.connect_name not in ("", latest.connect_name)]
        return _merged([*others, latest])
    records = [branch for type_ in written for branch in branches_of(type_) if branch.wire in ("record", "message")]
    if codec.format == "PROTOBUF":
        # The first message of the file counts only if the topic has it.
        return _merged([codec.version_of(record) or record for record in records] or [latest])
    others = [record for record in records if branch_for(record, branches_of(latest)) is None]
    return _merged([latest, *others])


def _has_logical(type_: Type) -> bool:
    return type_.connect_name in LOGICAL or any(_has_logical(field.type) for field in type_.fields)


def _merged(types: Iterable[Type]) -> Type:
    """Return a type for values of all these types. Avro records and Protobuf messages with other names are branches."""
    found, *rest = [*types] or [NULL]
    for type_ in rest:
        is_other = found.wire and type_.wire in ("record", "message") and branch_for(type_, (found,)) is None
        wider = merged(Type("union", parts=branches_of(found), wire="union") if is_other else found, type_)
        found = wider if width_of(wider) <= NODES_MAX else type_
    return _without_nulls(found)


def _without_nulls(type_: Type) -> Type:
    """What is only null in a sample may be anything in other records."""
    fields = tuple(replace(field, type=_without_nulls(field.type)) for field in type_.fields)
    return ANY if type_.kind == "null" else replace(type_, fields=fields, parts=tuple(map(_without_nulls, type_.parts)))


def _split_envelope(value: bytes) -> tuple[bytes, bytes] | None:
    with suppress(msgspec.DecodeError, RecursionError):
        if (schema := bytes((found := _envelope(value)).schema)).startswith(b"{") and b'"type"' in schema:
            return schema, bytes(found.payload)
    return None


def _schema_of(value: bytes) -> bytes | None:
    return found[0] if (found := _split_envelope(value)) else None


@lru_cache(maxsize=64)
def _envelope_type(schema: bytes) -> Type:
    return type_of_envelope(exact_json(schema))


def _decode_envelopes(values: Any, reader: Type, *, columns: Any = None) -> Any:
    groups: dict[bytes, dict[int, bytes | None]] = {}
    for position, value in enumerate(values.to_pylist()):
        if value is not None:
            if (found := _split_envelope(value)) is None:
                raise ValueError('the value has no "schema" and "payload", unlike most in the topic')
            groups.setdefault(found[0], {})[position] = None if found[1] == b"null" else found[1]
    parts = [
        (
            pa.array(list(group), pa.uint64()),
            decode(_envelope_type(schema), pa.array(list(group.values()), pa.binary()), reader, columns=columns),
        )
        for schema, group in groups.items()
    ]
    return _gathered(parts, len(values), reader, columns)


def _if_object(data: bytes) -> list[dict[str, Any]]:
    with suppress(ValueError):
        if isinstance(found := unrounded_json(data), dict):
            return [found]
    return []


def _if_other_value(data: bytes) -> list[Any]:
    """Return the value of valid JSON that is neither an object nor null."""
    with suppress(ValueError):
        if not data.startswith(b"{") and not isinstance(found := unrounded_json(data), dict | None):
            return [found]
    return []


def _other_rows(values: list[bytes]) -> list[dict[str, Any]]:
    """Among objects, any other value is the column `value`, as in the sinks."""
    return [{"value": value} for data in values for value in _if_other_value(data)]


def _decode_objects(
    values: Any, reader: Type, *, columns: Any = None, strict: bool = False, lossless: bool = False
) -> Any:
    overflow = overflow_name(reader)
    if overflow is not None and (columns is None or overflow in columns):
        names = {field.name for field in reader.fields} - {overflow}
        moved = [None if data is None else with_overflow(data, names, overflow) for data in values.to_pylist()]
        values = pa.array(moved, pa.binary())
    try:
        return decode(None, values, reader, columns=columns, strict=strict, lossless=lossless)
    except Mismatch as error:
        if error.path or not any(field.name == "value" for field in reader.fields):
            raise
    wrapped = [b'{"value":%s}' % data if data and _if_other_value(data) else data for data in values.to_pylist()]
    return decode(None, pa.array(wrapped, pa.binary()), reader, columns=columns, strict=strict, lossless=lossless)


def _decode_whole(values: Any, reader: Type, **_: Any) -> Any:
    if has_columns(reader):
        return decode(None, values, reader, **_)
    return pa.record_batch({"value": values.cast(arrow_type(reader))})


def _reject(values: Any, *_: Any, **__: Any) -> Any:
    return split_id(values[0].as_py())  # which raises the error


def _gathered(parts: list[tuple[Any, Any]], length: int, reader: Type, names: Any) -> dict[str, Any]:
    fields = [field for field in row_type(reader).fields if names is None or field.name in names]
    return {f.name: gathered([(at, rows[f.name]) for at, rows in parts], length, arrow_type(f.type)) for f in fields}


def _texts(columns: Any, type_: Type) -> list[bytes]:
    values = {field.name: values_of(columns[field.name], field.type) for field in row_type(type_).fields}
    if not has_columns(type_):
        return list(map(to_text, values["value"]))
    return [to_text(dict(zip(values, row, strict=True))) for row in zip(*values.values(), strict=True)]


class Decoding:
    """The decoding of a scan. `records` yields undecoded batches of `source`, which is a topic or a path."""

    def __init__(
        self,
        source: str,
        records: Callable[[], Iterator[Any]],
        schemas: Schemas | None,
        declared: Declared | None,
        bad_records: Callable[[], BadRecords],
    ) -> None:
        self._source, self._records, self._schemas, self._declared = source, records, schemas, declared
        self._bad_records = bad_records
        bad_records()  # checks its arguments

    @cached_property
    def _rows(self) -> Rows:
        topic, sample = self._source, sample_of(self._records())
        if "/" in topic or Path(topic).is_dir():  # the records name their topic
            topic = sample[0].schema.metadata[b"topic"].decode() if sample else Path(topic).name
        return Rows(topic, self._schemas, sample, self._records, self._declared)

    @property
    def schema(self) -> Any:
        return self._rows.schema(METADATA if self._declared is None else self._declared.of_record)

    def read(self, held_bytes: float | None = None) -> tuple[Any, Iterator[Any]]:
        """Return the schema and the batches. The first `held_bytes` are decoded at once, and may widen the schema."""
        held_bytes = HELD_BYTES_MAX if held_bytes is None else held_bytes
        bad_records = self._bad_records()  # it reports a record once, however often the reading starts
        while True:
            is_worth_holding = self._rows.may_change or held_bytes == inf  # then the caller keeps all batches anyway
            try:
                return self._read_ahead(held_bytes if is_worth_holding else 0, bad_records)
            except ColumnsChanged as change:
                self._rows = change.rows

    def _read_ahead(self, held_bytes: float, bad_records: BadRecords) -> tuple[Any, Iterator[Any]]:
        is_held = held_bytes > 0
        batches = self._batches(bad_records, lambda: is_held)
        held: deque[Any] = deque()
        while held_bytes > 0 and (batch := next(batches, None)) is not None:
            held.append(batch)
            held_bytes -= batch.nbytes
        is_held = False
        return self.schema, _drained(held, batches)

    def _batches(self, bad_records: BadRecords, may_restart: Callable[[], bool]) -> Generator[Any]:
        with bad_records as on_error, closing(self._records()) as records:  # type: ignore[type-var]
            yield from filter(len, self._rows.rows_of(records, self.schema, on_error, may_restart))


def _drained(held: deque[Any], rest: Generator[Any]) -> Iterator[Any]:
    with closing(rest):
        while held:
            yield held.popleft()
        yield from rest
