"""The image, the compose files, the chart and the workflows, with the real tools that need no container engine."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.systems.deploy.image import ROOT, build
from tests.systems.servers import install

pytestmark = pytest.mark.systems


@pytest.fixture(scope="module")
def image(tmp_path_factory: pytest.TempPathFactory) -> Path:
    if os.geteuid() != 0:
        pytest.skip("buildah and namespaces need root")
    return build(tmp_path_factory.mktemp("image"))


def test_the_linters_accept_the_workflows_and_the_scripts() -> None:
    programs = install("actionlint") / "bin"
    workflows = (ROOT / ".github/workflows").glob("*.yml")
    subprocess.run([programs / "actionlint", "-shellcheck", programs / "shellcheck", *workflows], check=True)
    subprocess.run([programs / "shellcheck", *(ROOT / "deploy").rglob("*.sh")], check=True)


@pytest.mark.parametrize("scenario", ["compose", "kubernetes tls", "kubernetes defaults", "kubernetes no-auth"])
def test_the_image_serves(image: Path, tmp_path: Path, scenario: str) -> None:
    module, *arguments = scenario.split()
    for name in ("iproute2", "helm", module):
        install(name)
    command = [sys.executable, "-m", f"tests.systems.deploy.{module}", image, tmp_path, *arguments]
    subprocess.run(command, check=True, timeout=2400)
