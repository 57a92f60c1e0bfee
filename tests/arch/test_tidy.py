"""Source text rules that no formatter enforces."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]

SOURCES = sorted(
    path
    for folder in ("python", "rust", "tests", "bench", "examples")
    for suffix in ("py", "pyi", "rs", "go", "js", "java", "sh")
    for path in (ROOT / folder).rglob(f"*.{suffix}")
    if not {"node_modules", "target"} & set(path.parts)
)


def name(path: Path) -> str:
    return str(path.relative_to(ROOT))


@pytest.mark.parametrize(
    ("pattern", "reason"),
    [
        (r"\b(TO" + r"DO|FIX" + r"ME|XX" + r"X)\b", "do it or leave it, and say why in a sentence"),
        (r"except[^:\n]*:\s*(#[^\n]*)?\n\s*pass\b", "an error is handled or goes on; contextlib.suppress names it"),
        (r"\bimportor" + r"skip\b", "declare the package in the group `test`, and see tests/kit/packages.py"),
    ],
)
def test_sources_contain_no_forbidden_pattern(pattern: str, reason: str) -> None:
    found = [
        f"{name(path)}:{text.count(chr(10), 0, match.start()) + 1}"
        for path in SOURCES
        for text in [path.read_text()]
        for match in re.finditer(pattern, text)
    ]
    assert not found, f"{reason}: {found}"
