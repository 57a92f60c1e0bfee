"""The examples in examples/frameworks pass with their pinned frameworks."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.soak
EXAMPLES = Path(__file__).parents[2] / "examples/frameworks"


def test_the_framework_examples_pass(tmp_path: Path) -> None:
    """The frameworks go into a separate folder, because they need other versions of the clients than our tests."""
    install = [Path(sys.executable).with_name("uv"), "pip", "install", "--quiet", "--python", sys.executable]
    subprocess.run([*install, "--target", tmp_path, "-r", EXAMPLES / "requirements.txt"], check=True)
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", EXAMPLES]
    subprocess.run(command, env=os.environ | {"PYTHONPATH": str(tmp_path)}, check=True, timeout=900)
