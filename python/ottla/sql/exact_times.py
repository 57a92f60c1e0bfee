"""SQL that turns the times of a result into text, wherever Python's classes would change them.

DuckDB's client returns `infinity` as `date.max`, which is also a real date, and drops nanoseconds. Only DuckDB itself
can still tell the values apart. Arrow is no way around that, because it changes other types, such as UHUGEINT.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from ottla._schemas.logical import INFINITE

_TIMESTAMPS: Final = ("timestamp", "timestamp_s", "timestamp_ms", "timestamp with time zone")
_NANOSECOND_FORMAT: Final = "%Y-%m-%dT%H:%M:%S.%n"


def with_exact_times(query: str, types: Sequence[Any]) -> str | None:
    """Wrap a SELECT whose columns have these DuckDB types. Return None if they have no times."""
    columns = [f"#{position}" for position in range(1, len(types) + 1)]
    exact = [_exact(column, type_, 0) for column, type_ in zip(columns, types, strict=True)]
    if exact == columns:
        return None
    return f"SELECT {', '.join(exact)} FROM query({_literal(query)})"


def _literal(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"


def _exact(value: str, type_: Any, depth: int) -> str:
    """Return the expression for a value, which is `value` itself if its type has no times."""
    match type_.id:
        case "date":
            # Debezium's negative infinity is the least 32-bit number, and DuckDB's is the next one.
            return _text_if_infinite(value, type_, f"{value} <= '-infinity'", f"{value} = 'infinity'")
        case kind if kind in _TIMESTAMPS:
            return _text_if_infinite(value, type_, *_infinity_tests(value, "epoch_us"))
        case "timestamp_ns":
            is_least, is_greatest = _infinity_tests(value, "epoch_ns")
            text = f"strftime({value}, '{_NANOSECOND_FORMAT}')"
            return f"CASE WHEN {is_least} THEN '-infinity' WHEN {is_greatest} THEN 'infinity' ELSE {text} END"
        case "timestamptz_ns":
            return f"regexp_replace(replace({value}::VARCHAR, ' ', 'T'), '[+]00$', 'Z')"
        case "time_ns":
            return f"{value}::VARCHAR"
        case "list" | "array":
            return _each(value, type_.children[0][1], depth)
        case "map":
            return _map(value, type_, depth)
        case "struct" | "tuple":
            return _struct(value, type_, depth)
    return value


def _infinity_tests(value: str, epoch: str) -> tuple[str, str]:
    """Return the conditions for negative and positive infinity, which are DuckDB's own or Debezium's numbers."""
    least, greatest = (
        f"({value} = '{name}' OR {epoch}({value}) = {INFINITE[name]})" for name in ("-infinity", "infinity")
    )
    return least, greatest


def _text_if_infinite(value: str, type_: Any, is_least: str, is_greatest: str) -> str:
    """The client returns the member of a union, so other values stay as they are. It makes text of years after 9999."""
    either = f"UNION(moment {type_}, name VARCHAR)"
    return (
        f"CASE WHEN {is_least} THEN union_value(name := '-infinity')::{either} "
        f"WHEN {is_greatest} THEN union_value(name := 'infinity')::{either} "
        f"ELSE union_value(moment := {value})::{either} END"
    )


def _each(elements: str, element_type: Any, depth: int) -> str:
    name = f"element_{depth}"
    exact = _exact(name, element_type, depth + 1)
    return elements if exact == name else f"list_transform({elements}, lambda {name}: {exact})"


def _map(value: str, type_: Any, depth: int) -> str:
    (_, key_type), (_, item_type) = type_.children
    keys, items = f"map_keys({value})", f"map_values({value})"
    exact = _each(keys, key_type, depth), _each(items, item_type, depth)
    return value if exact == (keys, items) else f"map({', '.join(exact)})"


def _struct(value: str, type_: Any, depth: int) -> str:
    is_named = all(name for name, _ in type_.children)
    has_times = False
    arguments = []
    for position, (name, field_type) in enumerate(type_.children, 1):
        field = f"struct_extract({value}, {_literal(name) if is_named else position})"
        exact = _exact(field, field_type, depth)
        has_times |= exact != field
        quoted = name.replace('"', '""')
        arguments.append(f'"{quoted}" := {exact}' if is_named else exact)
    if not has_times:
        return value
    function = "struct_pack" if is_named else "row"
    return f"CASE WHEN {value} IS NOT NULL THEN {function}({', '.join(arguments)}) END"
