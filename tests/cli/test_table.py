"""A table loses nothing, however narrow the terminal is."""

from __future__ import annotations

import pytest

from ottla.cli.table import fold, lay_out

HEADER = ["broker", "path", "error", "partitions", "partitions bytes", "total bytes", "usable bytes"]
PATH = "/home/somebody/projects/shop/data directory/ottla-data"
ROW = ["1", PATH, "NONE", "53", "123456789012", "494384795648", "394384795648"]
NUMBERS = {0, 3, 4, 5, 6}


@pytest.mark.parametrize("width", [30, 60, 80, 100, 120, 200, None])
def test_no_line_is_too_long_and_no_character_is_lost(width: int | None) -> None:
    lines = lay_out(HEADER, [ROW, ROW], right=NUMBERS, width=width)
    assert max(map(len, lines)) <= (width or 1000)
    text = "".join("".join(lines).split())
    for number in (ROW[i] for i in NUMBERS):
        assert text.count(number) >= 2
    assert sorted(text.replace("-", "")).count("/") == 2 * PATH.count("/")


def test_a_table_that_fits_has_one_line_per_row() -> None:
    assert lay_out(["name", "partitions"], [["clicks", "6"], ["payments", "10"]], right={1}, width=20) == [
        "name      partitions",
        "clicks             6",
        "payments          10",
    ]


def test_a_header_is_folded_first_then_text_then_rows_become_blocks() -> None:
    row = [["orders-of-customers", "12345678"]]
    assert lay_out(["topic", "log end offset"], row, right={1}, width=30) == [
        "topic                 log end",
        "                       offset",
        "orders-of-customers  12345678",
    ]
    assert lay_out(["topic", "log end offset"], row, right={1}, width=24) == [
        "topic            log end",
        "                  offset",
        "orders-of-      12345678",
        "customers",
    ]
    assert lay_out(["topic", "log end offset"], row, right={1}, width=21) == [
        "topic           orders-of-",
        "                customers",
        "log end offset  12345678",
    ]


def test_names_cannot_move_the_cursor() -> None:
    assert lay_out(["group"], [["a\x1b[2Jb\n\udcff"]], right=set(), width=None)[1] == "a\\x1b[2Jb\\n\\udcff"


def test_wide_characters_take_two_cells() -> None:
    assert fold("\N{HIRAGANA LETTER A}" * 5, 4) == ["\N{HIRAGANA LETTER A}" * 2] * 2 + ["\N{HIRAGANA LETTER A}"]
    assert fold("ab", 1) == ["a", "b"]
