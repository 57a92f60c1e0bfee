"""What `ottla restore` and `ottla why` advise after a restore."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import pytest

import ottla
from ottla.cli.restore import _print_warnings
from ottla.client import NewTopic
from ottla.client.sync import Producer
from ottla.errors import KafkaError
from ottla.offline.restore_report import Restored, TopicReport
from tests.kit.buckets import DISKLESS, TIERED, bucket_settings, newest_snapshot, numbered, produce
from tests.kit.commands import Ottla
from tests.kit.commands import ottla as command  # noqa: F401
from tests.kit.waiting import wait_until


@pytest.mark.parametrize("configs", [DISKLESS, TIERED | {"segment.ms": "1"}], ids=["diskless", "tiered"])
def test_why_reports_a_replaced_cluster(tmp_path: Path, command: Ottla, configs: dict[str, str]) -> None:  # noqa: F811
    settings = bucket_settings(tmp_path / "bucket")
    with ottla.embedded(settings=settings) as old:
        produce(old.bootstrap_servers, old.create_topic("t", configs=configs), numbered(1))
        wait_until(lambda: "t" in newest_snapshot(tmp_path / "bucket").topic_ids)
        assert command("restore", settings["ottla.remote.storage.url"], "-d", tmp_path / "new").status == 0

        def is_reported() -> bool:
            with suppress(KafkaError, TimeoutError):
                with Producer(old.bootstrap_servers, delivery_timeout_ms=300, request_timeout_ms=200) as producer:
                    producer.send_and_wait("t", b"lost")
            findings = command("why", "cluster", "--watch", "0", "--json", "-b", old.bootstrap_servers).json
            return [finding["what"] for finding in findings] == ["This cluster has been replaced"]

        wait_until(is_reported)


def test_the_report_names_the_topics_that_lose_replicas(tmp_path: Path, command: Ottla) -> None:  # noqa: F811
    settings = bucket_settings(tmp_path / "bucket")
    url = settings["ottla.remote.storage.url"]
    with ottla.embedded(brokers=2, settings=settings) as old:
        old.admin.topics.create([NewTopic(name=f"r{count}", replication_factor=count) for count in (1, 2)])
        wait_until(lambda: {"r1", "r2"} <= newest_snapshot(tmp_path / "bucket").topic_ids.keys())
    assert b"`ottla topics set-replicas` for: r2.\n" in command("restore", url, "--dry-run").out


def test_a_tiered_topic_that_is_whole_at_a_time_gets_no_warning(capsys: pytest.CaptureFixture[str]) -> None:
    reports = [
        TopicReport(topic=name, storage="tiered", partitions=1, offsets=1, lost_offsets=0, loses=loses)
        for name, loses in (("whole-changelog", ""), ("cut", "records that were not uploaded"))
    ]
    _print_warnings(Restored("", tiered_topics=["whole-changelog", "cut"], by_topic=reports))
    assert capsys.readouterr().out == "Tiered, and therefore without the records that were not uploaded yet: cut.\n"
