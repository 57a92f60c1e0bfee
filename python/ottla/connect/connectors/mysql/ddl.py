"""The little that the connector needs from DDL statements: the tables they name, and the defaults of columns.

Names, types and keys come from the binary log's table maps, so this parser skips whatever it does not know.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from itertools import pairwise
from typing import Final, Literal

import msgspec

from ottla.connect.connectors.changes.envelope import TableId
from ottla.connect.connectors.mysql.columns import NOW

_TOKEN: Final = re.compile(
    r"""/\*M?!\d*|\*/|/\*.*?\*/|--\s[^\n]*|\#[^\n]*|(
    `(?:[^`]|``)*`|[bBxX]?'(?:[^'\\]|\\.|'')*'|"(?:[^"\\]|\\.|"")*"|-?\d*\.?\d+(?:[eE][-+]?\d+)?(?![\w$])|[\w$]+|\S)""",
    re.DOTALL | re.VERBOSE,
)
_ESCAPES: Final = {"0": "\0", "b": "\b", "n": "\n", "r": "\r", "t": "\t", "Z": "\x1a"}
_NOT_COLUMNS: Final = frozenset(
    "PRIMARY KEY INDEX UNIQUE CONSTRAINT FOREIGN FULLTEXT SPATIAL CHECK PARTITION LIKE SELECT".split()  # noqa: SIM905
)
_FILLING: Final = ("AS", "AUTO_INCREMENT", "SERIAL")
_ROW_ACTIONS: Final = ("DROP", "TRUNCATE", "EXCHANGE", "CONVERT", "DISCARD", "IMPORT")
Defaults = Mapping[str, str | None]
"""The defaults of a table's columns, by lower-case name."""


class TableChange(msgspec.Struct, frozen=True, kw_only=True):
    """What a statement does to one table."""

    kind: Literal["CREATE", "ALTER", "DROP", "TRUNCATE"]
    table: TableId
    origin: TableId | None = None
    """The table whose definition it starts from: its name before an ALTER, or the table of CREATE TABLE ... LIKE."""
    defaults: Defaults = {}
    renamed_columns: Mapping[str, str] = {}
    """The old name of each renamed column."""
    filled: tuple[str, ...] = ()
    """The columns in which existing rows get values: the renamed ones, and the new ones that are not simply null."""
    changes_rows: bool = False
    """Whether it adds or removes rows that the log does not have, as DROP PARTITION does."""
    is_conditional: bool = False
    """Whether this is CREATE TABLE IF NOT EXISTS, which is logged even if the table exists."""

    def applied(self, earlier: Defaults) -> Defaults:
        """Return the defaults after the statement."""
        return {**earlier, **{new: earlier.get(old) for new, old in self.renamed_columns.items()}, **self.defaults}


class _Tokens:
    def __init__(self, tokens: list[str]) -> None:
        self.left = tokens[::-1]

    def peek(self) -> str:
        return self.left[-1].upper() if self.left else ""

    def take(self) -> str:
        return self.left.pop() if self.left else ""

    def skip(self, *words: str) -> bool:
        """Consume the next tokens as long as they are among `words`. Return whether there were any."""
        count = len(self.left)
        while self.peek() in words:
            self.take()
        return len(self.left) < count

    def name(self) -> str:
        token = self.take()
        return token[1:-1].replace(token[0] * 2, token[0]) if token[:1] in ("`", '"') else token

    def table(self, database: str) -> TableId:
        name = self.name()
        return TableId(name, self.name()) if self.skip(".") else TableId(database, name)

    def parts(self) -> Iterator[_Tokens]:
        """Split at the commas outside parentheses, up to an unmatched closing parenthesis."""
        depth, part = 0, list[str]()
        while (token := self.take()) and (depth := depth + (token == "(") - (token == ")")) >= 0:
            if token == "," and not depth:
                yield _Tokens(part)
                part = []
            else:
                part.append(token)
        yield _Tokens(part)

    def literal(self) -> str | None:
        """Read the value after DEFAULT. An expression gives None."""
        if self.peek().startswith("_") or self.peek() == "N":  # the character set of a string
            self.take()
        token, word = self.left[-1] if self.left else "", self.peek()
        if word in ("CURRENT_TIMESTAMP", "NOW", "LOCALTIME", "LOCALTIMESTAMP"):
            return NOW
        if token[:1] in ("'", '"'):
            escape = rf"\\(.)|{token[0]}({token[0]})"
            return re.sub(escape, lambda found: found[2] or _ESCAPES.get(found[1], found[1]), token[1:-1])
        if word.startswith("X'"):
            return "0x" + token[2:-1]
        if re.match(r"B'|-?\.?\d", word):
            return token.lower()
        return {"TRUE": "1", "FALSE": "0"}.get(word)

    def has_values(self) -> bool:
        """Return whether the rest of a new column's definition gives values to existing rows. Consume nothing."""
        words, depth = list[str](), 0
        for token in reversed(self.left):
            words += [token.upper()] * (not depth)
            depth += (token == "(") - (token == ")")
        return any(
            word in _FILLING or (word, after) == ("NOT", "NULL") or (word == "DEFAULT" and after != "NULL")
            for word, after in pairwise([*words, ""])
        )

    def default(self) -> str | None:
        """Find the default in the rest of a column definition."""
        depth = 0
        while token := self.take().upper():
            depth += (token == "(") - (token == ")")
            if token == "DEFAULT" and not depth:
                return self.literal()
        return None


def _tokens(text: str) -> _Tokens:
    return _Tokens([token for token in _TOKEN.findall(text) if token])


def default_of(text: str) -> str | None:
    """Convert the SQL text of a default to the form of `Column.default`."""
    tokens = _tokens(text)
    value = tokens.literal()
    return value if value == NOW or len(tokens.left) == 1 else None


def parse(statement: str, database: str) -> list[TableChange]:
    """Return the changes of a CREATE, ALTER, RENAME, DROP or TRUNCATE TABLE statement, or none for any other."""
    tokens = _tokens(statement)
    verb = tokens.take().upper()
    tokens.skip("OR", "REPLACE", "ONLINE", "IGNORE")
    if not tokens.skip("TABLE", "TABLES") and verb != "TRUNCATE":
        return []
    is_conditional = tokens.skip("IF", "NOT", "EXISTS")
    if verb == "DROP":
        return [TableChange(kind="DROP", table=part.table(database)) for part in tokens.parts()]
    if verb == "RENAME":
        pairs = [(part.table(database), part.skip("TO"), part.table(database)) for part in tokens.parts()]
        return [TableChange(kind="ALTER", table=new, origin=old) for old, _, new in pairs]
    table = tokens.table(database)
    if verb == "TRUNCATE":
        return [TableChange(kind="TRUNCATE", table=table)]
    if verb == "ALTER":
        return [_altered(tokens, table, database)]
    has_columns = tokens.skip("(")
    like = tokens.table(database) if tokens.skip("LIKE") else None
    defaults = _columns(tokens) if has_columns and not like else {}
    return [TableChange(kind="CREATE", table=table, origin=like, defaults=defaults, is_conditional=is_conditional)]


def changed_by(statement: str, database: str) -> list[TableId]:
    """Return the table of an INSERT or REPLACE. For other DML, return all names before its SET or WHERE."""
    tokens, found, depth = _tokens(statement), list[TableId](), 0
    if tokens.take().upper() in ("INSERT", "REPLACE"):
        tokens.skip("LOW_PRIORITY", "DELAYED", "HIGH_PRIORITY", "IGNORE", "INTO")
        return [tokens.table(database)]
    while (word := tokens.peek()) and (depth or word not in ("SET", "WHERE")):
        depth += (word == "(") - (word == ")")
        found.append(tokens.table(database))
    return found


def _columns(tokens: _Tokens) -> dict[str, str | None]:
    return {part.name().lower(): part.default() for part in tokens.parts() if part.peek() not in _NOT_COLUMNS}


def _altered(tokens: _Tokens, table: TableId, database: str) -> TableChange:
    new, defaults, renamed = table, dict[str, str | None](), dict[str, str]()
    changes_rows, filled = False, list[str]()
    for part in tokens.parts():
        action, is_column = part.take().upper(), part.skip("COLUMN")
        changes_rows |= action in _ROW_ACTIONS and part.peek() in ("PARTITION", "TABLESPACE", "TABLE")
        part.skip("IF", "NOT", "EXISTS")
        if part.peek() in _NOT_COLUMNS:
            continue
        if action == "RENAME" and is_column:
            old = part.name().lower()
            part.skip("TO")
            filled.append(name := part.name())
            renamed[name.lower()] = old
        elif action == "RENAME":
            part.skip("TO", "AS")
            new = part.table(database)
        elif action == "ALTER":
            name = part.name().lower()
            if part.skip("SET", "DROP") and part.peek() == "DEFAULT":
                defaults[name] = part.default()
        elif action in ("ADD", "MODIFY", "CHANGE"):
            old = part.name() if action == "CHANGE" else ""
            part.skip("(")
            for column in (each for each in part.parts() if each.peek() not in _NOT_COLUMNS):
                name = column.name()
                if column.has_values() if action == "ADD" else old not in ("", name):
                    filled.append(name)
                defaults[name.lower()] = column.default()
    return TableChange(
        kind="ALTER",
        table=new,
        origin=table,
        defaults=defaults,
        renamed_columns=renamed,
        filled=tuple(filled),
        changes_rows=changes_rows,
    )
