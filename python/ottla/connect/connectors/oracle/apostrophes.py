"""Repairs SQL_REDO in which LogMiner has not doubled an apostrophe, as in `'it's'`.

It may double some apostrophes of a value and not others. Source: Debezium's DBZ-8034, DBZ-8869 and DBZ-9191.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import cache
from typing import Final

AMBIGUOUS: Final = "a value has an unescaped apostrophe, and the statement can be read in more than one way"
_SURPLUS_COMMAS_MAX: Final = 40
"""The search for the values of an insert grows with the square of the commas that may or may not separate them."""
_NAME: Final = r'(?:a\.)?"[^"]*"'
_TABLE: Final = r'"[^"]*"(?:\."[^"]*")*(?: a)?'
_HINT: Final = r"(?:/\*\s*\w+\s*\*/\s*)?"
_INSERT: Final = re.compile(rf'(insert into {_TABLE} ?\(((?:"[^"]*",? ?)+)\) values ?\()(.*)(\);?\s*)', re.I | re.S)
_CHANGE: Final = re.compile(rf"((?:update|delete from) {_TABLE})(.*?)(;?\s*)", re.I | re.S)
_COLUMN: Final = re.compile(rf"(?:,| set| where| and) (?:{_NAME}|(?:a\.)?ROWID) (?:= |IS (?=NULL))", re.I)
_COMMA: Final = (
    rf"(?:(?<=['\d)])|(?<=NULL)|(?<=Type)|(?<=Unsupported)),%s(?={_HINT}(?:['\d.+-]|\w+\(|NULL|Unsupported))"
)
_LITERAL: Final = re.compile(rf"({_HINT}')(.*)(')|({_HINT}UNISTR\(')(.*)('\))", re.S)
_CONCATENATION: Final = re.compile(r"'\)? ?\|\| ?(?:UNISTR\()?'")

IsValue = Callable[[str], bool]


def with_escaped_apostrophes(sql: str, is_value: IsValue) -> str | None:
    """Return the only reading of a statement, with each apostrophe doubled, or None if apostrophes cannot explain it.

    Args:
        sql: A statement that cannot be parsed.
        is_value: Whether a text is one valid value.

    Raises:
        ValueError: There are several readings.
    """
    if found := _INSERT.fullmatch(sql):
        count = found[2].count('"') // 2
        # LogMiner puts no space between values, so a comma with a space belongs to a text unless nothing else fits.
        values = _values(found[3], count, "", is_value) or _values(found[3], count, " ?", is_value)
        repaired = values and f"{found[1]}{','.join(values)}{found[4]}"
    elif found := _CHANGE.fullmatch(sql):
        columns = _columns(found[2], is_value)
        repaired = columns and f"{found[1]}{columns}{found[3]}"
    else:
        return None
    return repaired if repaired and repaired != sql else None


def _escaped(text: str, is_value: IsValue) -> str | None:
    """Return a valid value unchanged, and a literal with its single apostrophes doubled. Otherwise return None."""
    if is_value(text):
        return text
    if (found := _LITERAL.fullmatch(text)) is None:
        return None
    start, content, end = (part for part in found.groups() if part is not None)
    if _CONCATENATION.search(content):
        raise ValueError(AMBIGUOUS)
    return start + re.sub("''?", "''", content) + end


def _values(text: str, count: int, space: str, is_value: IsValue) -> list[str] | None:
    """Split the values of an insert in the only way that gives `count` of them."""
    commas = list(re.finditer(_COMMA % space, text))
    starts, ends = [0, *(comma.end() for comma in commas)], [*(comma.start() for comma in commas), len(text)]
    if (surplus := len(starts) - count) > _SURPLUS_COMMAS_MAX:
        raise ValueError(AMBIGUOUS)
    value = cache(lambda first, last: _escaped(text[starts[first] : ends[last]], is_value))
    readings: dict[int, list[list[str]]] = {0: [[]]}  # up to two for each number of pieces that they use
    for number in range(count):
        before, readings = readings, {}
        for first, earlier in before.items():
            for last in range(first, number + surplus + 1):
                if (found := value(first, last)) is not None:
                    known = readings.setdefault(last + 1, [])
                    known += [[*values, found] for values in earlier[: 2 - len(known)]]
    complete = readings.get(len(starts), [])
    if len(complete) > 1:
        raise ValueError(AMBIGUOUS)
    return complete[0] if complete else None


def _columns(text: str, is_value: IsValue) -> str | None:
    """Repair SET and WHERE clauses. A value ends at the first complete column, such as `, "NAME" = `, where it can."""
    columns, parts, at = list(_COLUMN.finditer(text)), list[str](), 0
    ends = [*(column.start() for column in columns[1:]), len(text)]
    if not columns or columns[0].start():
        return None
    while at < len(columns):
        start = columns[at].end()
        for last in range(at, len(columns)):
            if (value := _escaped(text[start : ends[last]], is_value)) is not None:
                break
        else:
            return None
        # An escaped text can hold what looks like a column. Cut there, it would end with one of a pair of apostrophes.
        piece = text[start : ends[last]]
        if value != piece and piece.endswith("''") and any(is_value(text[start:end]) for end in ends[last + 1 :]):
            raise ValueError(AMBIGUOUS)
        parts += [columns[at][0], value]
        at = last + 1
    return "".join(parts)
