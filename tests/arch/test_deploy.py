"""The files in deploy/ that need no other tools. tests/systems/test_deployment.py runs them."""

from __future__ import annotations

import os
import runpy
import subprocess
import tomllib
from pathlib import Path

import pytest

from ottla._common.arguments import UsageError
from ottla.client.lowlevel import load_client_config

ROOT = Path(__file__).parents[2]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
KAFKA_TOOL = runpy.run_path(str(ROOT / "deploy/container/kafka_tool.py"))
translate = KAFKA_TOOL["translate"]


def test_the_package_the_crates_and_the_chart_have_one_version() -> None:
    script = ROOT / "scripts/check-version.sh"
    assert [subprocess.call([script, version]) for version in (PROJECT["version"], "0.0.0")] == [0, 1]


def test_the_image_installs_extras_that_exist() -> None:
    (line,) = (line for line in (ROOT / "deploy/Containerfile").read_text().splitlines() if "ARG EXTRAS=" in line)
    assert set(line.partition("=")[2].split(",")) <= PROJECT["optional-dependencies"].keys()


@pytest.mark.parametrize(
    ("call", "command"),
    [
        ("kafka-topics --list", "topics list --internal"),
        ("kafka-topics --describe", "topics list --internal"),
        ("kafka-topics --topic t --describe", "topics describe t"),
        (
            "kafka-topics --create --topic t --config a=b --if-not-exists",
            "topics create t --set a=b --if-not-exists",
        ),
        ("kafka-broker-api-versions", "topics list"),
        ("kafka-cluster cluster-id", "cluster describe"),
    ],
)
def test_health_checks_with_kafkas_tools_are_translated(call: str, command: str) -> None:
    tool, *words = call.split()
    variables = {"OTTLA_BOOTSTRAP_SERVER": "h:1"}
    assert translate(tool, [*words, "--bootstrap-server=PLAINTEXT://h:1"]) == (command.split(), variables)


@pytest.mark.skipif(not hasattr(os, "memfd_create"), reason="this Python lacks os.memfd_create, which the image's has")
def test_the_login_of_command_config_is_for_the_tools_servers(tmp_path: Path) -> None:
    (file := tmp_path / "client").write_text("security.protocol=SASL_SSL\nsasl.username=ann")
    _, variables = translate("kafka-topics", ["--list", "--bootstrap-server", "h:1", "--command-config", str(file)])
    copy = Path(KAFKA_TOOL["with_servers"](variables)["OTTLA_CLIENT_CONFIG"])
    assert load_client_config(copy).brokers("h:1").settings["sasl_username"] == "ann"
    os.close(int(copy.name))


@pytest.mark.parametrize("words", [["--alter", "--topic", "t"], ["--list", "--create"], []])
def test_other_uses_of_kafkas_tools_are_rejected(words: list[str]) -> None:
    with pytest.raises(UsageError):
        translate("kafka-topics", words)
