"""Modules that must not be imported at startup."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

PACKAGE = Path(__file__).parents[2] / "python" / "ottla"
ENTRY_POINTS = [name for name in ("broker/__main__.py", "cli/entry.py", "cli/main.py") if (PACKAGE / name).exists()]


@pytest.mark.parametrize("entry_point", ["_protocol/codec.py", *ENTRY_POINTS])
def test_kio_is_not_imported(entry_point: str) -> None:
    """Our messages are generated from kio. Importing it takes longer than all other broker imports together."""
    module = "ottla." + entry_point.removesuffix(".py").replace("/", ".")
    code = f"import sys, {module}; print(*[m for m in sys.modules if m.split('.')[0] == 'kio'])"
    found = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()
    assert found == []


def test_a_broker_starts_without_the_libraries_that_explain_a_command_line() -> None:
    """The CLI libraries would take a third of the startup time. Group modules are imported lazily too."""
    heavy = ("typer", "rich", "pydantic", "h11", "httpx", "hypercorn", "starlette", "ottla.broker.groups.core.machine")
    code = (
        "import sys, ottla.cli.entry, ottla.broker.foreground; from ottla.broker.command_line import parse; "
        f"parse(['--port', '0']); print(*[m for m in {heavy} if m in sys.modules])"
    )
    found = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()
    assert found == []


def test_a_simple_command_imports_only_what_it_needs(monkeypatch: pytest.MonkeyPatch) -> None:
    """Imports dominate a command's run time: Trio, Pydantic and Rich take longer than all allowed packages."""
    monkeypatch.delenv("COVERAGE_PROCESS_CONFIG", raising=False)  # or the command imports `coverage`
    program = (
        "import sys; sys.argv[1:] = ['topics', 'list', '-b', '127.0.0.1:1']\n"
        "import ottla.cli.clients; ottla.cli.clients.REACH_TIMEOUT_MS = 1\n"
        "from ottla.cli.main import main\n"
        "try: main()\n"
        "finally: print(*sys.modules)"
    )
    ran = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert ran.returncode == 1
    modules = set(ran.stdout.split())
    packages = {name.split(".")[0] for name in modules} - set(sys.stdlib_module_names)
    # The last line has the modules that an interpreter or its environment may import by itself.
    assert packages <= {"anyio", "msgspec", "ottla", "typer"} | {
        *("annotated_doc", "shellingham", "sniffio", "typing_extensions"),
        *("_distutils_hack", "sitecustomize", "usercustomize", "_missing_stdlib_info", "__main__"),
    }
    parts = {name.split(".")[1] for name in modules if name.startswith("ottla.")}
    assert parts == {"_common", "_config", "_native", "_protocol", "cli", "client", "errors"}
    messages = {name.rpartition(".")[2] for name in modules if name.startswith("ottla._protocol.messages.")}
    assert messages == {
        *("api_versions", "metadata", "find_coordinator", "describe_cluster", "describe_log_dirs"),
        *("create_topics", "delete_topics", "create_partitions", "delete_records"),
    }
