"""All long-running commands log in one format, and obey the same variables."""

from __future__ import annotations

import json
import logging
import os
import re
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

import ottla
from ottla._common.logs import LogFormatter
from ottla.client import NewTopic
from ottla.client.sync import Admin
from ottla.testing.broker import EmbeddedBroker
from tests.kit.operating import OTTLA
from tests.kit.waiting import wait_until

PROBE = """
import logging, threading, time
def probe():
    while not logging.root.handlers:
        time.sleep(0.1)
    while True:
        logging.getLogger("ottla.probe").debug("probe")
        time.sleep(0.2)
threading.Thread(target=probe, daemon=True).start()
"""
APPLICATION = "from ottla.streams import StreamsBuilder\nbuilder = StreamsBuilder()\nbuilder.stream('in').to('out')\n"
CONNECTOR = "name=lines\nconnector.class=FileStreamSource\nfile=missing.txt\ntopic=in\n"
COMMANDS = (
    "serve --port 0 --data-dir data",
    "registry --port 0",
    "console --port 0",
    "connect run lines.properties --port 0",
    "streams run application.py:builder --processes 1 --state-dir state",
    "tables sync in --location table",
    "consume in",
)


@pytest.mark.soak
def test_every_command_follows_the_level_and_the_format_in_the_environment(tmp_path: Path) -> None:
    (tmp_path / "application.py").write_text(APPLICATION)
    (tmp_path / "lines.properties").write_text(CONNECTOR)
    logs = {command: tmp_path / f"{command.split()[0]}.log" for command in COMMANDS}
    with EmbeddedBroker(tmp_path / "broker") as broker, ExitStack() as stack:
        with Admin(broker.bootstrap_servers) as admin:
            admin.topics.create([NewTopic(name=name, partitions=1) for name in ("in", "out")])
        variables = {"OTTLA_LOG_LEVEL": "DEBUG", "OTTLA_LOG_FORMAT": "json"}
        environment = os.environ | variables | {"OTTLA_BOOTSTRAP_SERVER": broker.bootstrap_servers}
        for command, log in logs.items():
            words = [*OTTLA[:2], PROBE + OTTLA[2], *command.split()]
            errors = stack.enter_context(log.open("w"))
            process = subprocess.Popen(words, cwd=tmp_path, env=environment, stdout=subprocess.DEVNULL, stderr=errors)
            stack.enter_context(process)
            stack.callback(process.terminate)
        for log in logs.values():
            wait_until(lambda log=log: '"probe"' in log.read_text(), log.read_text, timeout_s=120)
        for name, text in (("streams", '"instance": 0'), ("connect", '"connector": "lines"')):  # their subprocesses
            log = tmp_path / f"{name}.log"
            wait_until(lambda log=log, text=text: text in log.read_text(), log.read_text, timeout_s=120)
    for command, log in logs.items():
        for line in log.read_text().splitlines():
            assert list(json.loads(line))[:4] == ["time", "level", "event", "logger"], command


@pytest.mark.parametrize("variable", ["OTTLA_LOG_LEVEL", "OTTLA_LOG_FORMAT"])
def test_an_unknown_value_is_rejected(variable: str) -> None:
    ran = subprocess.run(
        [*OTTLA, "registry"], env=os.environ | {variable: "loud"}, capture_output=True, text=True, check=False
    )
    assert ran.returncode == 2
    assert ran.stderr.startswith(f"ottla: {variable} is 'loud': use one of")


def test_further_lines_are_indented_and_redacted() -> None:
    formatter = LogFormatter()
    formatter.redact, formatter.fields = lambda text: text.replace("secret", "[hidden]"), {"task": 0}
    try:
        raise ValueError("secret")
    except ValueError:
        record = logging.LogRecord("ottla", logging.ERROR, "", 0, "a %s\nb", ("secret",), sys.exc_info())
    first, *rest = formatter.format(record).splitlines()
    assert re.fullmatch(r"\d{4}-\d\d-\d\dT[\d:.]{12}Z ERROR a \[hidden]", first)
    assert (rest[0], rest[-1]) == ("  b task=0", "  ValueError: [hidden]")


def test_no_module_has_its_own_format() -> None:
    files = Path(ottla.__file__).parent.rglob("*.py")
    pattern = re.compile(r"basicConfig\(|logging\.Formatter\b")
    assert [file.name for file in files if pattern.search(file.read_text())] == ["logs.py"]
