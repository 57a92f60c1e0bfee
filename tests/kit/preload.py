"""Runs brokers with a custom library preloaded before the C library."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest


def preload(source: str, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Compile the C `source` and preload it into every process started from now on."""
    text, library = directory / "preloaded.c", directory / "preloaded.so"
    text.write_text(source)
    # Rust links with `cc`, so it is installed.
    subprocess.run(["cc", "-O1", "-shared", "-fPIC", "-o", library, text, "-ldl"], check=True)
    monkeypatch.setenv("LD_PRELOAD", str(library))
