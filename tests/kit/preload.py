"""Has brokers run with a library of our own in front of the C library."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest


def preload(source: str, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Compile `source`, in C, and have each process that is started from now on look into it first."""
    text, library = directory / "preloaded.c", directory / "preloaded.so"
    text.write_text(source)
    # Rust links with the same one, so it is there.
    subprocess.run(["cc", "-O1", "-shared", "-fPIC", "-o", library, text, "-ldl"], check=True)
    monkeypatch.setenv("LD_PRELOAD", str(library))
