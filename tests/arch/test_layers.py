"""The import contracts of pyproject.toml hold, and a violation is noticed."""

from __future__ import annotations

import ast
import os
import shutil
import subprocess
import sys
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PACKAGE = ROOT / "python" / "ottla"
NATIVE_USERS = {
    "_columns",
    "_common",
    "_protocol",
    "_schemas",
    "broker",
    "client",
    "connect",
    "migrate",
    "offline",
    "sql",
    "streams",
    "testing",
}
"""Subpackages that may import `ottla._native`."""


def lint_imports(tree: Path) -> subprocess.CompletedProcess[str]:
    lint = "from importlinter.cli import lint_imports_command; lint_imports_command()"
    return subprocess.run(
        [sys.executable, "-c", lint, "--config", str(ROOT / "pyproject.toml"), "--no-cache"],
        cwd=tree,
        env=os.environ | {"PYTHONPATH": str(tree)},
        capture_output=True,
        text=True,
        check=False,
    )


@pytest.fixture
def copied_tree(tmp_path: Path) -> Path:
    shutil.copytree(PACKAGE, tmp_path / "ottla", ignore=shutil.ignore_patterns("*.so", "__pycache__"))
    return tmp_path


@pytest.mark.check
def test_planted_violations_are_noticed(copied_tree: Path) -> None:
    """The contracts that `make check` runs can actually fail."""
    planted = {
        "errors.py": "from ottla._protocol import codec",
        "_common/planted.py": "import ottla._protocol.versions",
        "_protocol/planted.py": "import time\nimport trio",
        "streams/planted.py": "import ottla.client._network.network\nimport ottla.client._records",
        "connect/planted.py": "import ottla.broker.command_line",
    }
    for module, source in planted.items():
        with (copied_tree / "ottla" / module).open("a") as file:
            file.write(f"\n{source}\n")
    result = lint_imports(copied_tree)
    assert result.returncode == 1, result.stdout + result.stderr
    for found in (
        "ottla.errors -> ottla._protocol.codec",
        "ottla._common.planted -> ottla._protocol.versions",
        "ottla._protocol.planted -> time",
        "ottla._protocol.planted -> trio",
        "ottla.streams.planted -> ottla.client._network.network",
        "ottla.streams.planted -> ottla.client._records",
        "ottla.connect.planted -> ottla.broker.command_line",
    ):
        assert found in result.stdout


def native_importers() -> set[str]:
    """Top-level parts of the package that import `ottla._native` (an extension: import-linter cannot see it)."""
    users = set()
    for path in PACKAGE.rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            names = []
            if isinstance(node, ast.Import):
                names = [alias.name for alias in node.names]
            elif isinstance(node, ast.ImportFrom):
                names = [f"{node.module}.{alias.name}" for alias in node.names]
            if any(name == "ottla._native" or name.startswith("ottla._native.") for name in names):
                users.add(path.relative_to(PACKAGE).parts[0].removesuffix(".py"))
    return users


def test_few_modules_use_the_native_module() -> None:
    assert native_importers() <= NATIVE_USERS


def test_there_is_no_import_cycle() -> None:
    """Imports under `TYPE_CHECKING` and inside functions count too."""
    paths = {
        ".".join(path.relative_to(PACKAGE.parent).with_suffix("").parts).removesuffix(".__init__"): path
        for path in PACKAGE.rglob("*.py")
    }
    graph = TopologicalSorter[str]()
    for module, path in paths.items():
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Import):
                graph.add(module, *(alias.name for alias in node.names))
            elif isinstance(node, ast.ImportFrom):
                names = (f"{node.module}.{alias.name}" for alias in node.names)
                graph.add(module, *(name if name in paths else str(node.module) for name in names))
    graph.prepare()  # raises CycleError, which lists the modules


def test_the_top_level_shows_the_products() -> None:
    names = {path.name for path in PACKAGE.iterdir() if not path.name.startswith("_")}
    products = {
        "cli",
        "client",
        "connect",
        "console",
        "migrate",
        "offline",
        "project",
        "registry",
        "sql",
        "streams",
        "testing",
    }
    assert names == {*products, "broker", "celery", "django", "errors.py", "py.typed"}
