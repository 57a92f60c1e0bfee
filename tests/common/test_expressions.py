"""Regular expressions of clients."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from ottla._common.expressions import InvalidExpression, Pattern, compiled

RE2J = Path(__file__).parents[1] / "golden" / "expressions" / "re2j-1.8.json"


def test_matching_time_is_linear() -> None:
    """A backtracking engine would take exponential time."""
    assert compiled(["(a|aa)+(a|aa)+(a|aa)+b"]).matching("a" * 100_000) == []


def test_expressions_match_as_in_kafka() -> None:
    table = json.loads(RE2J.read_text())

    def matches(expression: str) -> list[str] | None:
        try:
            expressions = compiled([expression])
        except InvalidExpression:
            return None
        return [text for text in table["texts"] if expressions.matching(text)]

    assert {expression: matches(expression) for expression in table["matches"]} == table["matches"]


def test_several_expressions_are_matched_together() -> None:
    assert compiled(["a.*", "b", ".*b"]).matching("ab") == [0, 2]


def test_an_expression_that_needs_too_much_memory_is_rejected() -> None:
    with pytest.raises(InvalidExpression, match="too large"):
        compiled([r"((\pL{1000}){1000}){1000}"])


@pytest.mark.parametrize(
    ("text", "subject", "groups"),
    [
        (r"(?<db>\w+)\.(.*?)(_v\d)?", "shop.orders_v2", ["shop", "orders", "_v2"]),
        (r"(?!internal\.)(.*)", "orders", ["orders"]),
        (r"(?!internal\.)(.*)", "internal.orders", None),
        (r"\Qa.b\E\<(\d+)\>\h(é)", "a.b<1> é", ["1", "é"]),
        (r"(?i)A|ab", "ab", []),
        (r"\$\{(\w+)}", "${x}", ["x"]),
        (r"([\w-.]+)", "a-b.c", ["a-b.c"]),
        (r"(\w{1,255})\W([^\s]\S)\.-", "ab/cd.-", ["ab", "cd"]),
        (r"(.*)", "\ud800", ["?"]),
    ],
)
def test_a_pattern_has_the_syntax_of_java(text: str, subject: str, groups: list[str] | None) -> None:
    found = Pattern(text).fullmatch(subject)
    assert (None if found is None else found.groups()) == groups


@pytest.mark.parametrize(
    "part", [r"[\x{0}-\x{10FFFF}]", r"[a\W]", r"[]\S]", r"\p{Any}", r"[a\PL]", "[a[:^alpha:]]", r"\pL" * 30]
)
def test_an_expression_that_compiles_slowly_is_rejected(part: str) -> None:
    with pytest.raises(InvalidExpression, match="fewer Unicode classes"):
        compiled(["(?i)" + part * 3])
    with pytest.raises(InvalidExpression, match="fewer Unicode classes"):
        Pattern(part * 20, flags="i")


def test_ordinary_classes_may_ignore_case() -> None:
    assert compiled([r"(?i)" + r"\S[^.][a-z\d-]" * 20]).matching("aBC" * 20) == [0]


def test_backtracking_has_a_limit() -> None:
    with pytest.raises(InvalidExpression, match="too much backtracking"):
        Pattern(r"((?=a)a+)+\1b").fullmatch("a" * 60)
