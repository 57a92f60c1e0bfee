"""Connect beyond the sizes at which it takes another path, with a restart there. See docs/thresholds.md."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import pytest

from ottla.client.sync import Producer
from tests.kit.connect_worker import TEXT, alone, lines_of
from tests.kit.operating import OTTLA
from tests.kit.waiting import wait_until


@pytest.mark.soak
def test_more_lines_than_are_in_flight_and_lines_longer_than_a_read(servers: str, tmp_path: Path) -> None:
    source, target, config = tmp_path / "in.txt", tmp_path / "out.txt", tmp_path / "lines.yaml"
    config.write_text(
        f"""
        connectors:
          lines: {{connector.class: FileStreamSource, file: {source}, topic: long, value.converter: {TEXT}}}
          out: {{connector.class: FileStreamSink, file: {target}, topics: long, value.converter: {TEXT}}}
        """
    )
    sizes = {1: 5_000, 3_000: 300_000, 3_001: 10_000, 19_999: 1_010_000}
    lines: list[str] = []
    for run in range(2):
        added = [f"{run} {number} " + "x" * sizes.get(number, 0) for number in range(20_000)]
        lines += added
        with source.open("a") as file:
            file.writelines(f"{line}\r\n" for line in added)
        with alone(servers, tmp_path, config):
            wait_until(lambda count=20_000 * (run + 1): len(lines_of(target)) >= count, pause_s=0.3)
    assert lines_of(target) == lines


@pytest.mark.soak
def test_a_replay_of_more_dead_letters_than_one_batch_takes(servers: str, tmp_path: Path) -> None:
    target, config = tmp_path / "out.txt", tmp_path / "sink.json"
    values = [f"no json {number}" for number in range(1_200)]
    with Producer(servers) as producer:
        for value in (*values, "1"):
            producer.send("rejected", value.encode())
    settings = {
        "name": "tolerant",
        "connector.class": "FileStreamSink",
        "file": str(target),
        "topics": "rejected",
        "value.converter": "org.apache.kafka.connect.json.JsonConverter",
        "value.converter.schemas.enable": "false",
        "errors.tolerance": "all",
        "errors.deadletterqueue.topic.name": "rejected-dead",
        "errors.deadletterqueue.context.headers.enable": "true",
    }
    config.write_text(json.dumps(settings))
    with alone(servers, tmp_path, config):
        wait_until(lambda: lines_of(target) == ["1"])
    config.write_text(json.dumps(settings | {"value.converter": TEXT}))
    for count in len(values), 0:
        command = [*OTTLA, "connect", "replay", str(config), "-b", servers]
        assert subprocess.check_output(command, text=True, timeout=120) == f"{count} sent, 0 failed again\n"
    assert lines_of(target) == ["1", *values]
