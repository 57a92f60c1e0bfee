"""The constants and tests that docs/thresholds.md names exist."""

from __future__ import annotations

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]


def test_every_name_exists() -> None:
    files = [*ROOT.glob("python/**/*.py"), *ROOT.glob("tests/**/*.py"), *ROOT.glob("rust/ottla-*/**/*.rs")]
    definition = re.compile(r"(?:def|fn|const) (\w+)|^(\w+)(?::| =)", re.MULTILINE)
    defined = {item or constant for path in files for item, constant in definition.findall(path.read_text())}
    named = set(re.findall(r"`(\w+_\w+)`", (ROOT / "docs/thresholds.md").read_text()))
    assert len(named) > 100
    assert sorted(named - defined) == []
