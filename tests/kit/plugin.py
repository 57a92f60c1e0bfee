"""Runs tests that use the pytest plugin in a subprocess."""

from __future__ import annotations

import re
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

PAGE = (Path(__file__).parents[2] / "docs/testing.md").read_text()
HEADINGS_AND_CODE = re.findall(r"(?s)^## ([^\n]+)|```python\n(.*?)```", PAGE, re.MULTILINE)
SINK_EXAMPLE = next(code for _, code in HEADINGS_AND_CODE if "check_sink" in code)
"""It takes minutes, so its tests select cases."""


def examples(*, with_other_clients: bool) -> dict[str, str]:
    """The examples of docs/testing.md, by the heading above them."""
    heading, found = "the first one", {}
    for new_heading, code in HEADINGS_AND_CODE:
        heading = new_heading or heading
        if code not in ("", SINK_EXAMPLE) and heading.startswith("With ") == with_other_clients:
            found[heading] = code
    assert found
    return found


def run_pytest(
    directory: Path, tests: str | Mapping[str, str], *arguments: str, ini: str = "[pytest]\n"
) -> tuple[int, str]:
    """Run a file of tests, or several by name, with the plugin, be it installed or not.

    Returns the exit status and the output.
    """
    for name, code in ({"user": tests} if isinstance(tests, str) else tests).items():
        (directory / f"test_{re.sub('[^a-z]', '_', name.lower())}.py").write_text(code)
    (directory / "pytest.ini").write_text(ini)
    plugin = ["-p", "no:ottla", "-p", "ottla.testing.pytest_plugin"]
    command = [sys.executable, "-m", "pytest", *plugin, "-p", "no:cacheprovider", *arguments]
    ran = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=120, check=False)
    return ran.returncode, ran.stdout + ran.stderr
