"""Regular expressions of clients."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from ottla._common.expressions import InvalidExpression, compiled

RE2J = Path(__file__).parents[1] / "golden" / "expressions" / "re2j-1.8.json"


def test_time_is_linear() -> None:
    """A backtracking engine would take exponential time."""
    assert compiled(["(a|aa)+(a|aa)+(a|aa)+b"]).matching("a" * 100_000) == []


def test_each_means_what_it_means_to_kafka() -> None:
    table = json.loads(RE2J.read_text())

    def matches(expression: str) -> list[str] | None:
        try:
            expressions = compiled([expression])
        except InvalidExpression:
            return None
        return [text for text in table["texts"] if expressions.matching(text)]

    assert {expression: matches(expression) for expression in table["matches"]} == table["matches"]


def test_several_are_looked_for_together() -> None:
    assert compiled(["a.*", "b", ".*b"]).matching("ab") == [0, 2]


def test_what_takes_too_much_memory_is_refused() -> None:
    with pytest.raises(InvalidExpression, match="too large"):
        compiled([r"((\pL{1000}){1000}){1000}"])
