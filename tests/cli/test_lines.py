"""Splitting bytes into lines and records, however the input is chunked."""

from __future__ import annotations

import pytest

from ottla.cli import lines
from ottla.cli.lines import LineParser, LineSplitter, UnusableLine

TEXT = b"one\r\ntwo\n\nwith \r inside\n\xff\x00binary\r\r\nlast"
LINES = [b"one", b"two", b"", b"with \r inside", b"\xff\x00binary\r", b"last"]


@pytest.mark.parametrize("size", [1, 2, 5, len(TEXT)])
def test_lines_do_not_depend_on_chunk_boundaries(size: int) -> None:
    cutter = LineSplitter()
    found = [line for start in range(0, len(TEXT), size) for line in cutter.feed(TEXT[start : start + size])]
    assert found + cutter.finish() == LINES
    assert cutter.finish() == []


def test_a_whole_line_does_not_wait_for_the_next() -> None:
    assert LineSplitter().feed(b"whole\nhalf") == [b"whole"]


def test_an_endless_line_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lines, "LINE_BYTES_MAX", 10)
    cutter = LineSplitter()
    cutter.feed(b"123456")
    with pytest.raises(UnusableLine, match="longer than 10 bytes"):
        cutter.feed(b"78901")


def test_a_line_without_the_separator_is_an_error_by_default() -> None:
    parser = LineParser(key=b"k", key_separator=b":", null_marker=b"NULL")
    assert parser.parse(b"a:b:c") == (b"a", b"b:c")
    assert parser.parse(b":b") == (b"", b"b")
    assert parser.parse(b"a:NULL") == (b"a", None)
    with pytest.raises(UnusableLine, match="has no ':' between key and value: 'nocolon'"):
        parser.parse(b"nocolon")
    assert LineParser(key=b"k", key_separator=b":", key_is_optional=True).parse(b"nocolon") == (b"k", b"nocolon")
