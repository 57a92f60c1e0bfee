"""`pip install .` needs only Rust and a C compiler: docs/decisions/building-without-protoc.md."""

from __future__ import annotations

import re
import tomllib
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
NEEDS_ANOTHER_TOOL = re.compile(
    r"protoc.*|protobuf-(build|src)|(prost|tonic)-build|cmake|autotools|bindgen|clang-sys|cxx-build|nasm-rs"
)
"""Crates through which a build script runs protoc, CMake, Autotools, libclang, a C++ compiler or an assembler."""


@pytest.mark.parametrize("lock_file", ["Cargo.lock", "rust/fuzz/Cargo.lock"])
def test_no_downloaded_crate_needs_another_build_tool(lock_file: str) -> None:
    packages = tomllib.loads((ROOT / lock_file).read_text())["package"]
    downloaded = [package["name"] for package in packages if "source" in package]
    assert "raft" in downloaded
    assert not list(filter(NEEDS_ANOTHER_TOOL.fullmatch, downloaded))
