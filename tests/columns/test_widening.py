"""Valid values that the columns of a sample do not hold reach a scan exactly, wherever they are in a topic."""

import json
from collections.abc import Iterator
from decimal import Decimal
from math import inf
from typing import Any

import pyarrow as pa
import pytest

from ottla._columns.arrow import array_of
from ottla._columns.cells import Budget, TooLarge
from ottla._columns.records import record_batch
from ottla._native import RecordSlice
from ottla._schemas.formats.avro_codec import AvroCodec
from ottla._schemas.formats.codec import Codec
from ottla._schemas.formats.json_codec import JsonCodec
from ottla._schemas.registry.framing import with_id
from ottla._schemas.types import Type
from ottla.sql import decoded
from ottla.sql.decoded import BadRecords, ColumnsChanged, Decoding


class OneSchema:
    """A registry with a single schema."""

    def __init__(self, codec: Codec) -> None:
        self._codec = codec

    def latest_id(self, subject: str) -> int:
        return 1

    def revised(self, schema_id: int, subject: str) -> Codec:
        return self._codec


@pytest.fixture(autouse=True, params=[1, 1000], ids=["after-the-sample", "in-the-sample"])
def sample_size(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(decoded, "SAMPLE_RECORDS", request.param)


def decoding_of(codec: Codec | None, *payloads: bytes) -> Decoding:
    values = [payload if codec is None else with_id(1, payload) for payload in payloads]
    rows = [{"value": value, "offset": at, "partition": 0, "timestamp": 1} for at, value in enumerate(values)]

    def records() -> Iterator[Any]:
        yield pa.RecordBatch.from_pylist(rows, record_batch(RecordSlice([])).schema)

    schemas: Any = None if codec is None else OneSchema(codec)
    return Decoding("topic", records, schemas, None, lambda: BadRecords("raise", None, {}))


def column(codec: Codec | None, *payloads: bytes, name: str = "x") -> list[Any]:
    _, batches = decoding_of(codec, *payloads).read(inf)
    return [cell for batch in batches for cell in batch[name].to_pylist()]


def objects(*texts: str) -> list[bytes]:
    return [b'{"x":%s}' % text.encode() for text in texts]


def test_a_column_of_text_becomes_json_text() -> None:
    assert column(None, *objects('"a"', "5", '"5"')) == ["a", "5", '"5"']


def avro(type_: Any) -> Codec:
    return AvroCodec({"": json.dumps({"type": "record", "name": "R", "fields": [{"name": "x", "type": type_}]})})


@pytest.mark.parametrize("logical", ["timestamp-millis", "local-timestamp-millis"])
def test_the_greatest_long_as_a_timestamp_is_kept(logical: str) -> None:
    codec = avro({"type": "long", "logicalType": logical})
    first, last = column(codec, *(avro("long").write({"x": number}) for number in (0, 2**63 - 1)))
    assert (first.removesuffix("Z"), last) == ("1970-01-01T00:00:00", str(2**63 - 1))


def test_a_timestamp_does_not_hold_back_output() -> None:
    assert not decoding_of(avro({"type": "long", "logicalType": "timestamp-millis"}), b"\0")._rows.may_change


def test_a_branch_of_a_union_widens_and_keeps_its_name() -> None:
    codec = avro(["string", {"type": "int", "logicalType": "time-millis"}])
    payloads = [avro(["string", "int"]).write({"x": value}) for value in ("a", 1000, 86_400_000)]
    cells = [(cell["string"], cell["time"]) for cell in column(codec, *payloads)]
    assert cells == [("a", None), (None, "00:00:01"), (None, "86400000")]


def test_a_field_of_a_record_in_a_union_widens() -> None:
    def union(type_: Any) -> Codec:
        return avro(["string", {"type": "record", "name": "Inner", "fields": [{"name": "at", "type": type_}]}])

    payloads = [union("int").write({"x": value}) for value in ("a", {"at": -1})]
    cells = column(union({"type": "int", "logicalType": "time-millis"}), *payloads)
    assert cells == [{"string": "a", "Inner": None}, {"string": None, "Inner": {"at": "-1"}}]


def json_schema(field: Any) -> Codec:
    return JsonCodec({"": json.dumps({"type": "object", "properties": {"x": field, "other": {"type": "integer"}}})})


def projected(decoding: Decoding) -> list[Any]:
    """Read only the column `x`, as a query does."""
    rows = decoding._rows
    while True:
        schema = pa.schema([rows.schema(()).field("x")])
        try:
            batches = rows.rows_of(decoding._records(), schema, BadRecords("raise", None, {}), lambda: True)
            return [cell for batch in batches for cell in batch["x"].to_pylist()]
        except ColumnsChanged as change:
            rows = change.rows


@pytest.mark.parametrize("constraint", [{}, {"minProperties": 1}], ids=["only-types", "constrained"])
@pytest.mark.parametrize("rest", [b"", b',"other":1,"other":2'], ids=["native", "deferred"])
def test_a_selected_column_has_its_undeclared_fields(constraint: dict[str, int], rest: bytes) -> None:
    codec = json_schema({"type": "object", "properties": {"a": {"type": "integer"}}} | constraint)
    decoding = decoding_of(codec, b'{"x":{"a":1}}', b'{"x":{"a":1,"b":2}%s}' % rest)
    assert projected(decoding) == [{"a": 1, "b": None}, {"a": 1, "b": 2}]


NUMBERS = {
    "number": json_schema({"type": "number"}),
    "undeclared": JsonCodec({"": '{"properties":{"a":{}}}'}),
    "plain": None,
}


@pytest.mark.parametrize("schema", NUMBERS)
@pytest.mark.parametrize("text", ["3.14159265358979323846", "1e-400", "1e400", "-1e999999999", "1.2345e-323"])
def test_a_number_that_a_double_would_round_is_kept(schema: str, text: str) -> None:
    assert list(map(Decimal, column(NUMBERS[schema], *objects("0.5", text)))) == [Decimal("0.5"), Decimal(text)]


@pytest.mark.parametrize("schema", NUMBERS)
def test_a_printed_double_stays_a_double(schema: str) -> None:
    texts = ["0.5", "0.10000000000000001", "5e-324", "4.9406564584124654e-324", "0.10000000000000000000", "1e300"]
    assert column(NUMBERS[schema], *objects(*texts)) == list(map(float, texts))


@pytest.mark.parametrize(
    ("format_", "regular", "other"),
    [
        ("date", "2026-01-02", "infinity"),
        ("date", "2026-01-02", "2026-W01-5"),
        ("date-time", "2026-01-02T03:04:05Z", "2026-01-02"),
        ("date-time", "2026-01-02T03:04:05Z", "20260102"),
        ("date-time", "2026-01-02T03:04:05Z", "-infinity"),
        ("time", "03:04:05Z", "03"),
    ],
)
def test_text_in_another_form_than_its_format_stays_as_written(format_: str, regular: str, other: str) -> None:
    codec = json_schema({"type": "string", "format": format_})
    assert column(codec, *objects(f'"{regular}"', f'"{other}"')) == [regular, other]


@pytest.mark.parametrize(("text", "cell"), [(b"[1]", [1]), (b"5", 5), (b'"a"', "a")])
def test_a_value_among_objects_is_the_column_value(text: bytes, cell: Any) -> None:
    payloads = [*objects("1", "2"), text]
    assert column(None, *payloads) == [1, 2, None]
    assert column(None, *payloads, name="value") == [None, None, cell]


@pytest.mark.parametrize("codec", [None, json_schema({"type": "string", "minLength": 1})], ids=["plain", "schema"])
def test_a_lone_surrogate_keeps_its_escape(codec: Codec | None) -> None:
    assert column(codec, *objects('"a"', r'"é\ud83d"')) == ["a", r'"é\ud83d"']


def test_a_lone_surrogate_in_a_key_keeps_its_escape() -> None:
    codec = json_schema({"type": "object", "additionalProperties": {"type": "integer"}})
    texts = ['{"a":1}', r'{"\ud83d":2}']
    assert column(codec, *objects(*texts)) == texts


@pytest.mark.parametrize("text", ["1.234567890123456789E+199990", "1.234567890123456789E-199990"])
def test_a_large_exponent_is_not_written_out(text: str) -> None:
    assert column(None, *objects(f"[{text},{text}]")) == [[text, text]]


def test_decimals_as_text_count_against_the_budget() -> None:
    with pytest.raises(TooLarge):
        array_of([Decimal("1e90")] * 20, Type("decimal", precision=0), Budget(1000))


def test_a_decimal_that_is_too_large_is_not_blamed_for_its_places() -> None:
    with pytest.raises(ValueError, match=r"is 99999\.99, which has more than 2 digits before the point"):
        array_of([Decimal("99999.99")], Type("decimal", scale=36))


def test_a_new_field_of_plain_json_gets_a_column() -> None:
    assert column(None, b'{"a":1}', b'{"a":2,"x":3}') == [None, 3]


def test_a_selected_column_of_plain_json_has_its_new_fields() -> None:
    decoding = decoding_of(None, b'{"x":[{"a":1}],"other":1}', b'{"x":[{"b":2}]}')
    assert projected(decoding) == [[{"a": 1, "b": None}], [{"a": None, "b": 2}]]


def test_a_new_field_after_delivered_rows_causes_one_warning(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(decoded, "SAMPLE_RECORDS", 1)
    _, batches = decoding_of(None, *objects('{"a":1}', '{"a":2,"b":1}', '{"a":3,"b":1}')).read(0)
    assert [cell["a"] for batch in batches for cell in batch["x"].to_pylist()] == [1, 2, 3]
    (warning,) = caplog.messages
    assert "lacks the field 'x.b'" in warning


ODD_FIELDS = {"surrogate": {"\ud800": 1}, "too-many": {f"k{n}": n for n in range(1001)}}


@pytest.mark.parametrize("kind", ODD_FIELDS)
def test_fields_that_cannot_have_columns_share_one(kind: str) -> None:
    payloads = [*objects("1"), json.dumps({"x": 2} | ODD_FIELDS[kind]).encode()]
    assert column(None, *payloads) == projected(decoding_of(None, *payloads)) == [1, 2]
    first, second = column(None, *payloads, name="_other")
    assert (first, json.loads(second)) == (None, ODD_FIELDS[kind])


@pytest.mark.parametrize("kind", ODD_FIELDS)
def test_a_nested_object_with_such_fields_is_json_text(kind: str) -> None:
    values = [{"a": 1}, ODD_FIELDS[kind]]
    assert list(map(json.loads, column(None, *objects(*map(json.dumps, values))))) == values


def test_objects_whose_names_are_all_data_are_the_column_value() -> None:
    values = [{f"{n}-{m}": m for m in range(1001)} for n in range(2)]
    texts = column(None, *(json.dumps(value).encode() for value in values), name="value")
    assert list(map(json.loads, texts)) == values
