"""A running cluster is upgraded from the previous release, one node at a time and under load.

`PREVIOUS_RELEASE` names that release's wheel, or a git revision, which is then compiled. The default is the latest tag
before this commit or, without one, the previous commit.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]


def previous_release() -> str:
    """Return a requirement for pip."""

    def git(*words: str) -> str:
        return subprocess.run(["git", *words], cwd=ROOT, stdout=subprocess.PIPE, text=True, check=False).stdout.strip()

    wanted = os.environ.get("PREVIOUS_RELEASE") or git("tag", "--list", "v*", "--merged", "HEAD^", "--sort=-v:refname")
    wanted = wanted.partition("\n")[0] or "HEAD^"
    if wanted.endswith(".whl"):
        return str(Path(wanted).absolute())
    commit = git("rev-parse", "--verify", "--quiet", f"{wanted}^{{commit}}")
    assert commit, f"{wanted} is neither a wheel nor a git revision: set PREVIOUS_RELEASE"
    return f"git+{ROOT.as_uri()}@{commit}"


@pytest.mark.soak
@pytest.mark.skipif(os.geteuid() != 0 or not shutil.which("ip"), reason="network namespaces need root and iproute2")
def test_no_record_is_lost_or_duplicated_in_a_rolling_upgrade(tmp_path: Path) -> None:
    programs = tmp_path / "previous/bin"
    subprocess.run([sys.executable, "-m", "venv", programs.parent], check=True)
    subprocess.run([programs / "pip", "install", "--quiet", previous_release()], check=True)
    options = ["--upgrade-from", programs / "ottla", "--seconds", "0"]
    subprocess.run([sys.executable, "-m", "tests.kit.faults.run", tmp_path / "run", *options], check=True, timeout=1800)
