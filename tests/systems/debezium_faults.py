"""The cases in which Debezium changes or loses data. Each function turns its records into the true ones."""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Callable
from datetime import date, datetime, timedelta
from typing import Any

Records = list[dict[str, Any]]
CORRECTIONS: dict[tuple[str, str], Callable[[Records], Any]] = {}
REJECTED = {("mysql", "bigint_unsigned_max"), ("postgresql", "numeric_nan"), ("postgresql", "array_2d")}
"""Debezium writes -1 or null for a value that the schema cannot hold. Ottla rejects the record."""
TIMING = {("postgresql", "alter_columns"), ("postgresql", "dropped_before_read")}
"""Keys, optional fields and defaults depend on whether the catalog is read before the next DDL statement."""
_PLACEHOLDER = list(b"__debezium_unavailable_value")


def corrects(database: str, *cases: str) -> Callable[[Callable[[Records], Any]], None]:
    return lambda function: CORRECTIONS.update({(database, case): function for case in cases})


def put(records: Records, ids: tuple[int, ...], **values: Any) -> None:
    for record in records:
        if record["key"]["id"] in ids:
            record["value"]["after"] |= values


def field(record: dict[str, Any], name: str) -> Any:
    return next(found for found in record["row_schema"]["fields"] if found["field"] == name)


def add_text(records: Records, at: int, name: str, value: str) -> None:
    for record in records:
        record["row_schema"]["fields"].insert(at, {"type": "string", "optional": True, "field": name})
        record["value"]["after"][name] = value


@corrects("mysql", "year")
def _year_zero(records: Records) -> None:
    put(records, (1, 101), y=0)


@corrects("mysql", "datetime")
def _early_years(records: Records) -> None:
    def us(*parts: Any) -> int:
        return (datetime(*parts) - datetime(1970, 1, 1)) // timedelta(microseconds=1)

    put(records, (2, 102), c=us(1582, 10, 10))
    days = (date.min - date(1970, 1, 1)).days
    put(records, (3, 103), a=us(1, 1, 1) // 1000, b=us(69, 1, 1) // 1000, c=us(99, 1, 1), d=days)


@corrects("mysql", "floats")
def _six_digits(records: Records) -> None:
    put(records, (2,), a=1234567.9)


@corrects("mysql", "json")
def _doubles_in_json(records: Records) -> None:
    for read, streamed in zip(records[:4], records[4:], strict=True):
        parsed = json.loads(read["value"]["after"]["j"])
        streamed["value"]["after"]["j"] = json.dumps(parsed, separators=(",", ":"), ensure_ascii=False)


@corrects("mysql", "json_opaque")
def _times_in_json(records: Records) -> None:
    for read, streamed in zip(records[:3], records[3:], strict=True):
        streamed["value"]["after"]["j"] = read["value"]["after"]["j"].replace(": ", ":").replace(", ", ",")


@corrects("mysql", "json_partial")
def _lost_update(records: Records) -> None:
    before = {"id": 1, "j": records[0]["value"]["after"]["j"].replace(": ", ":").replace(", ", ",")}
    after = {"id": 1, "j": str(before["j"]).replace("long text here", "short")}
    value = records[1]["value"] | {"op": "u", "before": before, "after": after}
    records.insert(1, records[1] | {"key": {"id": 1}, "value": value})


@corrects("mysql", "charset_euckr")
def _lost_character(records: Records) -> None:
    put(records, (102,), a="똠방")


@corrects("mysql", "exclude_key_column")
def _key_zero(records: Records) -> None:
    records[0]["key"] = {"id": 1}


@corrects("mysql", "more_defaults")
def _defaults(records: Records) -> None:
    """Debezium keeps a default's escapes. Its BOOLEAN is int8 in a table that it found, and boolean in a new one."""
    for record in records[:2]:
        field(record, "n")["default"] = "it's"
    for record in records[2:]:
        field(record, "a").update(type="int8", default=1)
        record["value"]["after"]["a"] = 1


@corrects("mysql", "string_modes_and_delimiter")
def _padding_of_a_default(records: Records) -> None:
    """Debezium keeps the escapes of the zero bytes."""
    for record in records:
        field(record, "b")["default"] = b64encode(b"a\0\0").decode()


@corrects("postgresql", "numeric")
def _negative_scale(records: Records) -> None:
    put(records, (1, 101), c=b64encode(bytes([12])).decode())
    for record in records:
        field(record, "c")["parameters"]["scale"] = "-2"


@corrects("postgresql", "infinity")
def _infinite_dates(records: Records) -> None:
    put(records, (1, 101), c=2**31 - 1)
    put(records, (2, 102), c=-(2**31))


@corrects("postgresql", "ranges")
def _multirange(records: Records) -> None:
    add_text(records, 5, "e", "{[1,2),[5,7)}")


@corrects("postgresql", "unknown_types")
def _dropped_columns(records: Records) -> None:
    add_text(records, 1, "a", "(1,a)")
    add_text(records, 3, "c", "0/1")
    put(records, (101,), d="n")


@corrects("postgresql", "bits_enums_times")
def _interval_array(records: Records) -> None:
    items = {"type": "int64", "optional": True, "name": "io.debezium.time.MicroDuration", "version": 1}
    for record in records:
        record["row_schema"]["fields"].insert(15, {"type": "array", "items": items, "optional": True, "field": "o"})
        record["value"]["after"]["o"] = None


@corrects("postgresql", "toast_other_arrays")
def _unchanged_doubles(records: Records) -> None:
    records[1]["value"]["after"]["a"] = _PLACEHOLDER


@corrects("postgresql", "toast_numeric_array")
def _unchanged_decimals(records: Records) -> None:
    records[1]["value"]["after"]["a"] = [b64encode(b"__debezium_unavailable_value").decode()]


@corrects("postgresql", "identity_index")
def _deletions_of_key_zero(records: Records) -> None:
    """The old row has only the columns of the replica identity, so they have to be the key."""
    for record, mail in zip(records, "abaacbb", strict=True):
        record["key"], record["key_schema"]["fields"] = {"mail": mail}, [field(records[0], "mail")]
        if "headers" in record:
            record["headers"] = {name: {"mail": "c" if "new" in name else "a"} for name in record["headers"]}


@corrects("postgresql", "partitions")
def _rows_of_the_parent(records: Records) -> None:
    del records[0]
    records[0]["value"]["source"]["snapshot"] = "first"


@corrects("postgresql", "partitions_own_publication")
def _rows_of_the_partition(records: Records) -> None:
    del records[1]


@corrects("postgresql", "inherited")
def _rows_of_the_child(records: Records) -> None:
    del records[2]
    records[1]["value"]["source"]["snapshot"] = "last_in_data_collection"
