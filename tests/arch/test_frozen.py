"""The type checker enforces the immutability of `frozen` classes: it detects a planted mutation."""

from __future__ import annotations

import os
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from ottla._common.frozen import frozen

ROOT = Path(__file__).parents[2]
PLANTED = """
from dataclasses import replace

from ottla._common.frozen import frozen


@frozen
class Pair:
    left: int = 0
    right: int = 0


pair = replace(Pair(left=1), right=2)
"""


def mypy(tmp_path: Path, text: str) -> tuple[int, str]:
    (tmp_path / "planted.py").write_text(text)
    result = subprocess.run(
        [sys.executable, "-m", "mypy", "--strict", "--cache-dir", str(tmp_path / "cache"), "planted.py"],
        cwd=tmp_path,
        env=os.environ | {"MYPYPATH": str(ROOT / "python")},
        capture_output=True,
        text=True,
        check=False,
    )
    return result.returncode, result.stdout


@pytest.mark.check
def test_planted_mistakes_are_noticed(tmp_path: Path) -> None:
    """A change of a field and positional arguments; the use before them is right."""
    status, said = mypy(tmp_path, PLANTED + "pair.left = 3\nPair(1)\n")
    assert status == 1
    assert 'Property "left" defined in "Pair" is read-only' in said
    assert "Too many positional arguments" in said
    assert "Found 2 errors in 1 file" in said


@frozen
class Point:
    x: int = 0
    y: int = 0


def test_equal_and_hashed_by_fields() -> None:
    assert Point(x=1, y=2) == replace(Point(x=1), y=2) != Point(x=2, y=1)
    assert len({Point(x=1), Point(x=1), Point(y=1)}) == 2
    with pytest.raises(AttributeError):
        Point().z = 3  # type: ignore[attr-defined]
