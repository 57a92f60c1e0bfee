"""Regular expressions from outside: Python's `re` can take exponential time for them.

`compiled` has the syntax of Kafka's RE2/J, for clients. `Pattern` has Java's, for connectors and schemas.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Sequence
from typing import Final

from ottla._native import Expressions, Regex

BACKTRACKS_MAX: Final = 1_000_000
_SPECIAL: Final = re.compile(r"\\Q(.*?)(?:\\E|\Z)|\\(.)(-?)", re.DOTALL)
_ASCII: Final = {"w": "0-9A-Za-z_", "d": "0-9", "s": r" \t-\r", "h": r" \t"}
"""The classes as Java and JSON Schema define them."""
_IGNORES_CASE: Final = re.compile(r"\(\?[a-zA-Z]*i")
_COSTLY: Final = re.compile(
    r"(?P<wide>\\[WDSH]|\[:\^|-(?=\\[xuU]|[^\0-\u0fff]))|(?P<any>\\[pP]\{\^?(?i:any|assigned|c[no]?)\})|(?P<unicode>\\[pP])"
    r"|(?P<open>\[(?:\^?\])?)|(?P<close>\])|\\.",
    re.DOTALL,
)
_COST_MS_MAX: Final = 250
_WIDE_MS: Final = 120
"""The time to compile a class of most of Unicode without regard to case: each character is looked up."""


class InvalidExpression(ValueError):
    """An expression is invalid or too large. The message gives the reason."""


def _check_cost(text: str, cost_ms_max: float, *, ignores_case: bool = False) -> None:
    """Raise `InvalidExpression` if compiling would take long. The engines limit only the size of the result."""
    ignores_case = ignores_case or _IGNORES_CASE.search(text) is not None
    cost_ms, depth = len(text) * 0.01, 0
    for token in _COSTLY.finditer(text):
        kind = token.lastgroup
        is_negation = token[0] == r"\P" or text.startswith(("^", "{^"), token.end())
        if ignores_case and (
            kind == "any" or (depth and (kind == "wide" or (kind in ("open", "unicode") and is_negation)))
        ):
            cost_ms += _WIDE_MS
        elif kind in ("unicode", "any"):
            cost_ms += 5 if ignores_case else 0.5
        depth = max(depth + (kind == "open" or token[0] == "[:^") - (kind == "close"), 0)
    if cost_ms > cost_ms_max:
        raise InvalidExpression("the expression is too large: shorten it, or use fewer Unicode classes")


def check_total_cost(expressions: Sequence[str]) -> None:
    """Raise `InvalidExpression` if compiling all these expressions would take more than about two seconds."""
    _check_cost("|".join(expressions), 8 * _COST_MS_MAX)


def compiled(expressions: Sequence[str]) -> Expressions:
    """Compile expressions into a set that is matched in one pass, or raise `InvalidExpression`."""
    for text in expressions:
        _check_cost(text, _COST_MS_MAX)
    try:
        return Expressions(expressions)
    except ValueError as error:
        raise InvalidExpression(str(error)) from None


class Match:
    """The groups of a match, by number or by name. An unknown group raises `IndexError`."""

    def __init__(self, names: dict[str, int], groups: list[str | None]) -> None:
        self._names, self._groups = names, groups

    def __getitem__(self, group: int | str) -> str | None:
        return self._groups[self._names.get(group, len(self._groups)) if isinstance(group, str) else group]

    def groups(self) -> list[str | None]:
        """Return the groups from 1 on."""
        return self._groups[1:]

    def groupdict(self) -> dict[str, str | None]:
        """Return the named groups."""
        return {name: self._groups[index] for name, index in self._names.items()}


class Pattern:
    """An expression with groups. It matches in time linear in the text, unless it needs backtracking.

    Look-around, backreferences and atomic groups do. A match then raises `InvalidExpression` after
    `BACKTRACKS_MAX` steps.
    """

    def __init__(self, text: str, *, flags: str = "") -> None:
        """Compile an expression, or raise `InvalidExpression`. `flags` are inline flags, such as `i` and `s`."""
        _check_cost(text, 8 * _COST_MS_MAX, ignores_case="i" in flags)
        self._text, self._flags = text, flags
        self._source = _SPECIAL.sub(_translated, text)
        self._compiled: dict[str, Regex] = {}
        self.groupindex = {name: index for index, name in enumerate(self._regex("{}").group_names) if name}

    def search(self, text: str) -> Match | None:
        """Find the first match."""
        return self._find("{}", text)

    def match(self, text: str) -> Match | None:
        """Match the start of a text."""
        return self._find(r"\A(?:{})", text)

    def fullmatch(self, text: str) -> Match | None:
        """Match a whole text."""
        return self._find(r"\A(?:{})\z", text)

    def _regex(self, form: str) -> Regex:
        if form not in self._compiled:
            source = (f"(?{self._flags})" if self._flags else "") + form.format(self._source)
            try:
                self._compiled[form] = Regex(source, backtracks_max=BACKTRACKS_MAX)
            except ValueError as error:
                raise InvalidExpression(str(error)) from None
        return self._compiled[form]

    def _find(self, form: str, text: str) -> Match | None:
        regex = self._regex(form)
        try:
            groups = regex.search(text if text.isascii() else text.encode(errors="replace").decode())
        except ValueError:
            reason = "needs too much backtracking: simplify it, or remove its look-around and backreferences"
            raise InvalidExpression(f"the expression {self._text[:200]!r} {reason}") from None
        return None if groups is None else Match(self.groupindex, groups)


def _translated(found: re.Match[str]) -> str:
    """Rewrite the escapes that the engine lacks or reads differently."""
    if found[1] is not None:
        return "".join(f"\\x{{{ord(char):x}}}" for char in found[1])
    letter, hyphen = found[2], found[3]
    if letter.lower() in _ASCII:
        # In `[\w-.]`, the hyphen is a literal character, not a range operator.
        return f"[{'^' * letter.isupper()}{_ASCII[letter.lower()]}]" + ("\\-" if hyphen else "")
    return letter + hyphen if letter in "<>" else found[0]


@functools.lru_cache(maxsize=256)
def pattern(text: str, flags: str = "") -> Pattern:
    """Return a cached `Pattern`, or raise `InvalidExpression`."""
    return Pattern(text, flags=flags)
