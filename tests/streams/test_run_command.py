"""`ottla streams run`."""

from __future__ import annotations

import os
import re
import signal
import subprocess

import pytest
from typer.testing import CliRunner

from ottla.cli import streams_supervisor
from ottla.cli.streams import app
from ottla.cli.streams_supervisor import instance_settings
from ottla.client.sync import Admin
from tests.kit.operating import OTTLA
from tests.kit.waiting import wait_until
from tests.streams.lab import TIMEOUT_S, Lab

APP = """
from ottla.streams import StreamsBuilder, serdes
topology = StreamsBuilder()
topology.stream({!r}, value_serde=serdes.STRING).group_by_key().count().to_stream().to({!r})
"""


def test_each_instance_has_a_unique_address_and_member_id() -> None:
    settings = {"application.server": "host:7070", "group.instance.id": "host"}
    assert instance_settings(settings, 2) == {"application.server": "host:7072", "group.instance.id": "host-2"}


@pytest.mark.slow
def test_instances_are_restarted_and_stopped_cleanly(lab: Lab) -> None:
    keys, counts, log = lab.topic("keys"), lab.topic("counts"), lab.directory / "log"
    (source := lab.directory / f"{lab.name}.py").write_text(APP.format(keys, counts))
    options = ["--processes", "2", "-b", lab.servers, "--state-dir", lab.directory / "state"]
    command = [*OTTLA, "streams", "run", f"{source}:topology", *options, "--set", "commit.interval.ms=100"]
    command += ["--set", "group.instance.id=host", "--set", "session.timeout.ms=45000"]

    def running() -> list[str]:
        return list(dict.fromkeys(re.findall(r"pid (\d+)\) is RUNNING", log.read_text())))

    with log.open("w") as file, subprocess.Popen(command, stderr=file) as supervisor:
        try:
            wait_until(lambda: len(running()) == 2, log.read_text)
            os.kill(int(running()[0]), signal.SIGKILL)
            wait_until(lambda: len(running()) == 3, log.read_text)
            lab.write(keys, *[(key, "x") for key in "abcd"])
            lab.totals(counts, dict.fromkeys("abcd", 1))
        finally:
            supervisor.terminate()
        assert supervisor.wait(2 * TIMEOUT_S) == 0, log.read_text()
    assert log.read_text().count("is NOT_RUNNING") == 2
    with Admin(lab.servers) as admin:
        assert sum(found.offset for found in admin.offsets.committed(lab.name, None).values()) == 4


def test_repeated_failures_and_invalid_settings_end_the_command(lab: Lab, monkeypatch: pytest.MonkeyPatch) -> None:
    (source := lab.directory / "app.py").write_text(APP.format("missing", "unused"))
    command = ["run", f"{source}:topology", "--processes", "1", "-b", lab.servers]
    assert CliRunner().invoke(app, [*command, "--set", "no.such=1"]).exit_code == 2
    monkeypatch.setattr(streams_supervisor, "_COMMAND", ["false"])
    monkeypatch.setattr(streams_supervisor, "RESTART_DELAY_S", 0)
    result = CliRunner().invoke(app, command)
    assert (result.exit_code, "failed 3 times in a row" in result.output) == (1, True)
