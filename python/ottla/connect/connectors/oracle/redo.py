"""Parsing of LogMiner's SQL_REDO into rows, and selection of redo logs."""

from __future__ import annotations

import re
from collections.abc import Iterable
from itertools import groupby, pairwise
from typing import Final, NamedTuple

from ottla.connect.api import ConnectError
from ottla.connect.connectors.changes.envelope import Operation
from ottla.connect.connectors.oracle.apostrophes import AMBIGUOUS, with_escaped_apostrophes

Values = dict[str, str | None]
_TOKEN: Final = re.compile(
    r"""'(?:[^']++|'')*+'|"[^"]*"|/\*\s*\w+\s*\*/|[-+]?[\d.]+(?:[eE][-+]?\d+)?|[-+]?\w+|\|\||\S"""
)


class LogMissing(ConnectError):
    """The redo logs do not cover the SCNs to mine."""


class Log(NamedTuple):
    thread: int
    sequence: int
    first_scn: int
    path: str


def logs_to_mine(found: Iterable[Log], first_scn: int, last_scn: int) -> list[str]:
    """Select one file per sequence. `found` are the logs that end after `first_scn`; the last copy of each is used."""
    logs = sorted({log[:2]: log for log in found}.values())
    threads = [list(group) for _, group in groupby(logs, key=lambda log: log.thread)]
    is_covered = any(log.first_scn <= first_scn for log in logs) and all(
        (thread[0].first_scn <= first_scn or thread[0].sequence == 1)
        and all(a.sequence + 1 == b.sequence for a, b in pairwise(thread))
        for thread in threads
    )
    if not is_covered:
        raise LogMissing(
            f"A redo log from SCN {first_scn} on is missing. Restore it (RMAN: RESTORE ARCHIVELOG FROM SCN "
            f"{first_scn}), or set snapshot.mode=when_needed to read all rows again."
        )
    return [log.path for log in logs if log.first_scn <= last_scn]


def parse(sql: str) -> tuple[Operation, Values | None, Values | None]:
    """Return the operation and the row before and after it, with values as text.

    Raises:
        ValueError: The statement cannot be parsed, or has several readings.
    """
    try:
        return _statement(sql)
    except ValueError:
        if (repaired := with_escaped_apostrophes(sql, _is_value)) is None:
            raise
    try:
        return _statement(repaired)
    except ValueError:
        raise ValueError(AMBIGUOUS) from None


def _statement(sql: str) -> tuple[Operation, Values | None, Values | None]:
    try:
        return _Parser(sql).statement()
    except (IndexError, RecursionError):
        raise ValueError("the statement is incomplete") from None


def _is_value(text: str) -> bool:
    return _Parser(text).is_value()


class _Parser:
    def __init__(self, sql: str) -> None:
        self._tokens: list[str] = _TOKEN.findall(sql)[::-1]

    def _accept(self, *words: str) -> bool:
        return bool(self._tokens and self._tokens[-1].lower() in words and self._tokens.pop())

    def _expect(self, *words: str) -> None:
        for word in words:
            if not self._accept(word):
                raise ValueError(f"{word!r} is missing")

    def _name(self) -> str:
        name = self._tokens.pop()
        return self._name() if self._accept(".") else name.strip('"')

    def _table(self) -> None:
        self._name()
        self._accept("a")  # the table alias that LogMiner adds

    def _value(self) -> str | None:
        token = self._tokens.pop()
        if token.startswith("/*"):  # such as /* JSON */, before the value of a column that has that constraint
            token = self._tokens.pop()
        value: str | None = token
        if token == "'":
            raise ValueError("a string literal is not terminated")
        if token[0] == "'":
            value = token[1:-1].replace("''", "'")
        elif token.upper() == "NULL":
            value = None
        elif token.upper() == "UNSUPPORTED":
            self._accept("type")
            value = None
        elif not (token[0] == '"' or token[-1].isalnum() or token[-1] in "._"):
            raise ValueError("a value is missing")
        elif self._accept("("):  # TO_DATE, HEXTORAW and the like: the first argument is the value
            value = next(iter(self._values()), None)
            if token.upper() == "UNISTR" and value:
                value = re.sub(r"\\(\\|\w{4})", lambda m: m[1] if m[1] == "\\" else chr(int(m[1], 16)), value)
        return (value or "") + (self._value() or "") if self._accept("||") else value

    def _values(self) -> list[str | None]:
        found: list[str | None] = []
        while not self._accept(")"):
            if found:
                self._expect(",")
            found.append(self._value())
        return found

    def is_value(self) -> bool:
        """Return whether the whole text is one value."""
        try:
            self._value()
        except (ValueError, IndexError, RecursionError):
            return False
        return not self._tokens

    def _pairs(self, keyword: str) -> Values:
        found: Values = {}
        while self._accept(*((",", "and") if found else (keyword,))):
            name = self._name()
            if not self._accept("is"):
                self._expect("=")
            if name in found:
                raise ValueError(f"it has the column {name} twice")
            found[name] = _joined(self._value())
        found.pop("ROWID", None)
        return found

    def statement(self) -> tuple[Operation, Values | None, Values | None]:
        found: tuple[Operation, Values | None, Values | None]
        if self._accept("insert"):
            self._expect("into")
            self._table()
            self._expect("(")
            names = [str(name).strip('"') for name in self._values()]
            self._expect("values", "(")
            found = "c", None, dict(zip(names, map(_joined, self._values()), strict=True))
        elif self._accept("update"):
            self._table()
            changed, before = self._pairs("set"), self._pairs("where")
            found = "u", before, before | changed
        else:
            self._expect("delete", "from")
            self._table()
            found = "d", self._pairs("where"), None
        if self._tokens not in ([], [";"]):
            raise ValueError("the statement has trailing tokens")
        return found


def _joined(text: str | None) -> str | None:
    """Join surrogate pairs, which UNISTR uses for characters beyond U+FFFF."""
    return text and text.encode("utf-16-be", "surrogatepass").decode("utf-16-be", "surrogatepass")
