"""The records of a topic as rows, decoded through a schema registry or from JSON."""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import ExitStack, closing, suppress
from functools import cache, cached_property
from itertools import groupby
from pathlib import Path
from typing import Any, Final

from msgspec.structs import replace

from ottla._common import fast_json
from ottla._native import ConsumerRecord, RecordSlice
from ottla._schemas.framing import is_framed, split_id
from ottla._schemas.lookup import Schemas
from ottla._schemas.pending import RegistryUnavailable
from ottla._schemas.subjects import subject_for
from ottla._schemas.types import ANY, NODES_MAX, Expansion, Field, Type
from ottla._schemas.values import RowConverter, from_connect, is_json_column, mapped, to_text, width_of
from ottla.client._consumer.arrow import load_pyarrow, record_batch
from ottla.client._consumer.decoding import DecodeError, OnDecodeError, dead_letter_headers
from ottla.offline.columns import arrow_type, inferred, is_envelope, type_of_arrow, type_of_envelope, widened

log = logging.getLogger("ottla.client")

SAMPLE_RECORDS: Final = 1000
SAMPLE_BYTES_MAX: Final = 4 << 20
SAMPLE_SCHEMAS_MAX: Final = 20
BATCH_BYTES: Final = 16 << 20
METADATA: Final = {"_partition": "partition", "_offset": "offset", "_timestamp": "timestamp", "_key": "key"}
"""The columns that follow those of the value, and their sources in a batch of undecoded records."""
RAW: Final = {"_headers": "headers", "_value": "value"}
"""More such columns, which only SQL has."""

OnError = Callable[[ConsumerRecord, Exception], None]
Sampled = tuple[str, bytes]
"""The position of a record, as text, and its value."""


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
                from ottla.client._environment import default_servers
                from ottla.client.sync import Producer

                known = ("ssl_", "sasl_", "security_", "client_id", "request_timeout_ms")
                settings = {name: value for name, value in self._client.items() if name.startswith(known)}
                servers = self._client.get("servers") or default_servers()
                self._producer = self._exit.enter_context(Producer(servers, **settings))
            headers = dead_letter_headers(record, error)
            self._producer.send_and_wait(self._topic, record.raw_value, key=record.raw_key, headers=headers)
        self.skipped.add(at)
        log.warning("%s (%s)", text, self._policy)


def sample_of(batches: Iterator[Any]) -> list[Sampled]:
    """Return the first values of undecoded batches, and close their generator."""
    found: list[Sampled] = []
    size_bytes = 0
    with closing(batches):  # type: ignore[type-var]
        for batch in batches:
            topic = batch.schema.metadata[b"topic"].decode()
            with_values = batch.filter(batch["value"].is_valid()).slice(0, SAMPLE_RECORDS)
            for row in with_values.select(["partition", "offset", "value"]).to_pylist():
                found.append((f"{topic}-{row['partition']} at offset {row['offset']}", row["value"]))
                size_bytes += len(row["value"])
                if len(found) == SAMPLE_RECORDS or size_bytes > SAMPLE_BYTES_MAX:
                    return found
    return found


class Rows:
    """Converts the records of one topic to rows. The constructor blocks to determine the columns.

    The columns are the fields of the latest schema of the subject `TOPIC-value`. Without such a subject, they are
    those of the schemas or JSON objects in a sample. Any other value is the single column `value`.

    Args:
        topic: The topic's name.
        schemas: The registry, if there is one.
        sample: Returns some of the topic's values. It is called only if necessary.
        columns: An Arrow schema that replaces the columns of the value.
        is_registry_assumed: Query the registry only if the sample is in Confluent's wire format.

    Raises:
        RegistryUnavailable: The registry does not respond.
        ValueError: The subject's schema is unusable.
    """

    def __init__(
        self,
        topic: str,
        schemas: Schemas | None,
        sample: Callable[[], list[Sampled]],
        columns: Any = None,
        *,
        is_registry_assumed: bool = False,
    ) -> None:
        pa, sample = load_pyarrow(), cache(sample)
        self._topic = topic
        self._envelope: tuple[Any, Type] = None, ANY
        """The schema of the last envelope, and its type."""
        self._schemas = None if is_registry_assumed and not _are_framed(sample()) else schemas
        try:
            type_, self._read = self._find_type(sample)
        except RegistryUnavailable as error:
            place = sample()[0][0] if sample() else topic
            raise RegistryUnavailable(f"{place} cannot be decoded now: {error}") from None
        self._type_name = type_.name if columns is None else None
        if columns is not None:
            type_ = type_of_arrow(pa.struct(columns))
        self._is_record = type_.kind == "record" and not is_json_column(type_)
        self._fields = [
            replace(field, name=f"value{field.name}", aliases=(field.name,))
            if columns is None and field.name.lower() in METADATA | RAW
            else field
            for field in (type_.fields if self._is_record else [Field("value", type_)])
        ]
        self._names = {name for field in self._fields for name in (field.name, *field.aliases)}
        self._columns = pa.schema([(f.name, arrow_type(f.type)) for f in self._fields]) if columns is None else columns

    def _find_type(self, sample: Callable[[], list[Sampled]]) -> tuple[Type, Callable[[bytes], Any]]:
        if (schemas := self._schemas) is not None:
            if (latest_id := schemas.latest_id(subject_for(self._topic))) is not None:
                latest = schemas.codec(latest_id)
                if latest.format == "PROTOBUF" and sample():  # the records say which message of the file is used
                    with suppress(ValueError):
                        return latest.type_of(split_id(sample()[-1][1])[1]), self._read_framed
                return latest.type, self._read_framed
            if _are_framed(sample()):
                return _merged(schemas, [value for _, value in sample()]), self._read_framed
        values, objects = [value for _, value in sample()], list[Any]()
        for value in values:
            with suppress(ValueError, RecursionError):
                objects += [found] if isinstance(found := fast_json.loads(value), dict) else []
        if 2 * len(envelopes := list(filter(is_envelope, objects))) >= len(values) > 0:
            type_ = ANY
            for schema, _ in groupby(envelope["schema"] for envelope in envelopes):
                newest = type_of_envelope(schema, Expansion())
                type_ = merged if width_of(merged := widened(type_, newest)) <= NODES_MAX else newest
            return type_, self._read_envelope
        if 2 * len(objects) >= len(values) > 0:
            return inferred(objects, Expansion()), self._read_json
        is_text = not _are_framed(sample()) and all(
            value.decode(errors="replace").encode() == value for value in values
        )
        return (Type("string"), bytes.decode) if is_text else (Type("bytes"), bytes)

    def _read_framed(self, data: bytes) -> Any:
        assert self._schemas is not None
        value = self._schemas.read(data)
        if self._is_record and type(value) is dict and value and self._names.isdisjoint(value):
            schema_id, payload = split_id(data)
            if self._type_name not in (None, self._schemas.codec(schema_id).type_of(payload).name):
                raise ValueError(f"its schema, with id {schema_id}, has none of the table's columns")
        return value

    def _read_json(self, data: bytes) -> Any:
        if self._schemas is not None and is_framed(data):
            return self._read_framed(data)
        try:
            return fast_json.loads(data)
        except (ValueError, RecursionError) as error:
            raise ValueError(f"the value is not JSON, unlike most in the topic: {error}") from None

    def _read_envelope(self, data: bytes) -> Any:
        if not is_envelope(found := self._read_json(data)):
            raise ValueError('the value has no "schema" and "payload", unlike most in the topic')
        schema, type_ = self._envelope
        if found["schema"] != schema:  # a decimal has the scale of its own record's schema
            _, type_ = self._envelope = found["schema"], type_of_envelope(found["schema"], Expansion())
        return {} if found["payload"] is None and self._is_record else mapped(found["payload"], type_, from_connect)

    def schema(self, metadata: Iterable[str]) -> Any:
        """Return the Arrow schema with the value's columns, and these of `METADATA` and `RAW`."""
        pa, raw = load_pyarrow(), record_batch(RecordSlice([])).schema
        added = [(name, pa.string() if name == "_key" else raw.field((METADATA | RAW)[name]).type) for name in metadata]
        return pa.schema([*self._columns, *added])

    def batches(self, batch: Any, schema: Any, on_error: OnError) -> Iterator[Any]:
        """Decode a batch of records into batches with any columns of `schema()`.

        A tombstone is a row whose value columns are null. With `_value` and no other column of the value, nothing is
        decoded.

        Raises:
            RegistryUnavailable: The registry does not respond.
        """
        fields = tuple(field for field in self._fields if field.name in schema.names)
        type_ = Type("record", fields=fields)
        convert, width_bytes, read, is_record = RowConverter(type_), 8 * width_of(type_), self._read, self._is_record
        is_decoded = bool(fields) or "_value" not in schema.names
        rows: dict[int, Any] = {}
        size_bytes = 0
        for index, data in enumerate(batch["value"].to_pylist()):
            try:
                if data is None or not is_decoded:
                    rows[index] = {}
                else:
                    rows[index] = convert(read(data) if is_record else {"value": read(data)})
            except ValueError as error:
                on_error(self._record(batch, index), error)
            except RegistryUnavailable as error:
                raise self._unavailable(batch, index, error) from None
            size_bytes += width_bytes + convert.size_bytes
            if size_bytes > BATCH_BYTES or index == batch.num_rows - 1:
                yield self._batch(batch, rows, schema, fields, on_error)
                rows, size_bytes = {}, 0

    def _batch(
        self, batch: Any, rows: dict[int, Any], schema: Any, fields: Collection[Field], on_error: OnError
    ) -> Any:
        pa = load_pyarrow()
        kind = pa.struct([schema.field(field.name) for field in fields])
        try:
            values = pa.array(rows.values(), kind, size=len(rows))
        except (ValueError, TypeError, OverflowError):
            for index, row in list(rows.items()):
                try:
                    pa.array([row], kind)
                except (ValueError, TypeError, OverflowError) as error:
                    del rows[index]
                    on_error(self._record(batch, index), ValueError(f"a field does not fit its column: {error}"))
            values = pa.array(list(rows.values()), kind)
        kept = batch if len(rows) == batch.num_rows else batch.take(pa.array(list(rows), pa.int32()))
        columns = {field.name: values.field(field.name) for field in fields}
        for name in schema.names:
            if name not in columns:
                columns[name] = self._keys(kept) if name == "_key" else kept[(METADATA | RAW)[name]]
        return pa.record_batch([columns[name] for name in schema.names], schema=schema)

    def _keys(self, batch: Any) -> Any:
        texts = []
        for index, key in enumerate(batch["key"].to_pylist()):
            try:
                text = key if key is None or self._schemas is None else self._schemas.key_text(key)
            except RegistryUnavailable as error:
                raise self._unavailable(batch, index, error) from None
            if text is not None and text.startswith(b'{"schema"'):
                with suppress(ValueError, RecursionError):
                    text = to_text(found["payload"]) if is_envelope(found := fast_json.loads(text)) else text
            texts.append(None if text is None else text.decode(errors="backslashreplace"))
        pa = load_pyarrow()
        return pa.array(texts, pa.string())

    def _unavailable(self, batch: Any, index: int, error: Exception) -> RegistryUnavailable:
        at = self._record(batch, index)
        return RegistryUnavailable(f"{at.topic}-{at.partition} at offset {at.offset} cannot be decoded now: {error}")

    def _record(self, batch: Any, index: int) -> ConsumerRecord:
        (row,) = batch.slice(index, 1).drop_columns("timestamp").to_pylist()
        headers = [(header["key"], header["value"]) for header in row.pop("headers") or ()]
        timestamp_ms = batch["timestamp"][index].value
        return ConsumerRecord(topic=self._topic, timestamp_ms=timestamp_ms or -1, headers=headers, **row)


def _are_framed(sample: list[Sampled]) -> bool:
    return 2 * sum(is_framed(value) for _, value in sample) >= len(sample) > 0


def _merged(schemas: Schemas, values: list[bytes]) -> Type:
    """Return a record with the fields of all schemas of these values. The newest schema decides a field's type."""
    payloads, types = dict(split_id(value) for value in values if is_framed(value)), list[Type]()
    for schema_id in sorted(payloads, reverse=True)[:SAMPLE_SCHEMAS_MAX]:
        with suppress(ValueError):  # reported when the record is decoded
            types.append(schemas.codec(schema_id).type_of(payloads[schema_id]))
    if not types or any(type_.kind != "record" for type_ in types):
        return types[0] if len(types) == 1 else ANY
    fields: dict[str, Field] = {}
    for type_ in types:
        fields |= {field.name: field for field in type_.fields if field.name not in fields}
    return Type("record", fields=tuple(fields.values()))


class Decoding:
    """The decoding of a scan. `records` yields undecoded batches of `source`, which is a topic or a path."""

    def __init__(
        self,
        source: str,
        records: Callable[[], Iterator[Any]],
        schemas: Schemas,
        columns: Any,
        bad_records: Callable[[], BadRecords],
    ) -> None:
        self._source, self._records, self._schemas, self._columns = source, records, schemas, columns
        self._bad_records = bad_records
        bad_records()  # checks its arguments

    @cached_property
    def _rows(self) -> Rows:
        topic, sample = self._source, cache(lambda: sample_of(self._records()))
        if "/" in topic or Path(topic).is_dir():  # the records name their topic
            topic = sample()[0][0].rpartition("-")[0] if sample() else Path(topic).name
        return Rows(topic, self._schemas, sample, self._columns)

    @property
    def schema(self) -> Any:
        return self._rows.schema(METADATA if self._columns is None else ())

    def batches(self) -> Iterator[Any]:
        schema = self.schema
        with self._bad_records() as on_error:
            for batch in self._records():
                yield from (rows for rows in self._rows.batches(batch, schema, on_error) if rows.num_rows)
