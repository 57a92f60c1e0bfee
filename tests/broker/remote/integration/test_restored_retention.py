"""A restore keeps each topic's effective retention and cleanup policy, wherever the old cluster had set them."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest
from msgspec.structs import replace

import ottla
from ottla.broker.command_line import parse
from ottla.broker.remote.core.layout import seal, unseal
from ottla.broker.remote.core.manifest import Manifest
from ottla.broker.remote.core.retention import BROKER_SETTINGS
from ottla.broker.remote.core.snapshot import encode_snapshot
from ottla.client import EARLIEST, NewTopic, ResourceType
from ottla.client.sync import Producer
from ottla.offline.restore import restore
from ottla.testing.embedded import EmbeddedBroker
from tests.kit.buckets import DISKLESS, bucket_settings, listed, newest_snapshot, numbered
from tests.kit.commands import Ottla
from tests.kit.commands import ottla as command  # noqa: F401
from tests.kit.waiting import wait_until

FOREVER = {"log.retention.ms": "-1"}


def write_old_records(servers: str, topic: str) -> None:
    with Producer(servers) as producer:
        for value in numbered(5):
            producer.send(topic, value, key=b"same", partition=0, timestamp_ms=1000)


def effective(broker: EmbeddedBroker, topic: str, *keys: str) -> dict[str, str | None]:
    return {each.name: each.value for each in broker.admin.configs.describe(ResourceType.TOPIC, topic, keys=keys)}


def wait_cleaned(broker: EmbeddedBroker) -> None:
    """Wait until retention has deleted the old records of a new topic."""
    write_old_records(broker.bootstrap_servers, broker.create_topic("control", configs=DISKLESS))
    wait_until(lambda: listed(broker.admin, "control", EARLIEST) == 5)


@pytest.mark.parametrize(
    ("static", "own", "kept"),
    [
        (FOREVER, {}, {"retention.ms": "-1"}),
        ({"log.retention.hours": "900000"}, {}, {"retention.ms": "3240000000000"}),
        ({"log.retention.hours": "1"}, {"retention.ms": "-1"}, {"retention.ms": "-1"}),
        (FOREVER | {"log.retention.bytes": "1000000"}, {}, {"retention.ms": "-1", "retention.bytes": "1000000"}),
        (
            {"log.cleanup.policy": "compact", "log.cleaner.min.compaction.lag.ms": str(2**50)},
            {},
            {"cleanup.policy": "compact", "min.compaction.lag.ms": str(2**50)},
        ),
        ({"log.cleaner.enable": "false"}, {"cleanup.policy": "compact"}, {"min.compaction.lag.ms": str(2**63 - 1)}),
    ],
)
def test_a_restore_keeps_what_a_static_setting_has_kept(
    tmp_path: Path, static: dict[str, str], own: dict[str, str], kept: dict[str, str]
) -> None:
    settings = bucket_settings(tmp_path / "bucket")
    with ottla.embedded(settings=settings | static) as old:
        old.create_topic("local", configs=own)
        write_old_records(old.bootstrap_servers, old.create_topic("archive", configs=DISKLESS | own))
    (snapshots := tmp_path / "new/.snapshot").mkdir(parents=True)  # as on a new NFS volume
    restore(settings["ottla.remote.storage.url"], tmp_path / "new")
    assert snapshots.exists()
    with ottla.embedded(tmp_path / "new", settings=settings) as new:
        wait_cleaned(new)
        assert [record.value for record in new.records("archive")] == numbered(5)
        assert effective(new, "archive", *kept) == effective(new, "local", *kept) == kept


@pytest.mark.parametrize("is_past", [False, True])
def test_the_printed_command_has_the_old_defaults(tmp_path: Path, command: Ottla, is_past: bool) -> None:  # noqa: F811
    static = FOREVER | {"offsets.retention.minutes": "525600", "ottla.topic.storage.default": "diskless"}
    settings = bucket_settings(tmp_path / "bucket") | static | {"ssl.key.password": "a secret"}
    with ottla.embedded(settings=settings) as old:
        write_old_records(old.bootstrap_servers, old.create_topic("archive"))
    at = ["--at", str(2**42)] * is_past
    lines = command("restore", settings["ottla.remote.storage.url"], "-d", tmp_path / "new", *at).out.decode()
    assert "retention.ms=-1 on archive" in lines
    started = parse(shlex.split(lines.partition("Start it: ottla serve")[2]))
    expected = static | {"ottla.topic.storage.default": None} if is_past else static
    assert {key: started.get(key) for key in static} == expected
    assert "a secret" not in lines
    with ottla.embedded(settings=started | {"listeners": "PLAINTEXT://127.0.0.1:0"}) as new:
        assert [record.value for record in new.records("archive")] == numbered(5)


def test_a_second_restore_keeps_the_same_settings(tmp_path: Path) -> None:
    settings = bucket_settings(tmp_path / "bucket", log_retention_bytes="1000000")
    with ottla.embedded(settings=settings) as old:
        old.create_topic("orders", configs=DISKLESS | {"cleanup.policy": "compact,delete"})
        wait_until(lambda: "orders" in newest_snapshot(tmp_path / "bucket").topic_ids)
    first, second = (restore(settings["ottla.remote.storage.url"], tmp_path / name) for name in ("first", "second"))
    assert first.broker_settings == second.broker_settings
    expected = {"retention.bytes": "1000000", "retention.ms": "604800000", "min.compaction.lag.ms": "0"}
    with ottla.embedded(tmp_path / "second", settings=bucket_settings(tmp_path / "bucket")) as new:
        assert effective(new, "orders", *expected) == expected


def test_a_restore_keeps_the_retention_that_only_the_leader_had(tmp_path: Path) -> None:
    """Broker 1 writes the snapshots, and a restore drops the dynamic settings of single brokers."""
    settings = bucket_settings(tmp_path / "bucket")
    with ottla.embedded(brokers=2, settings=settings) as old:
        old.admin.configs.alter(ResourceType.BROKER, "2", FOREVER)
        old.admin.topics.create([NewTopic(name="archive", assignments=[[2]], configs=DISKLESS)])
        write_old_records(old.bootstrap_servers, "archive")
        wait_until(lambda: "archive" in newest_snapshot(tmp_path / "bucket").topic_ids)
        restore(settings["ottla.remote.storage.url"], tmp_path / "new")
    with ottla.embedded(tmp_path / "new", settings=settings) as new:
        wait_cleaned(new)
        assert [record.value for record in new.records("archive")] == numbered(5)


def test_a_cluster_wide_default_stays_a_default(tmp_path: Path) -> None:
    settings = bucket_settings(tmp_path / "bucket", log_retention_hours="1")
    with ottla.embedded(settings=settings) as old:
        old.create_topic("archive", configs=DISKLESS)
        old.admin.configs.alter(ResourceType.BROKER, "", FOREVER)
        wait_until(lambda: newest_snapshot(tmp_path / "bucket").config(ResourceType.BROKER, ""))
    assert restore(settings["ottla.remote.storage.url"], tmp_path / "new").topic_settings == {}
    with ottla.embedded(tmp_path / "new", settings=settings) as new:
        assert effective(new, "archive", "retention.ms") == {"retention.ms": "-1"}


def test_a_restore_takes_no_other_broker_setting_from_the_bucket(tmp_path: Path) -> None:
    settings = bucket_settings(tmp_path / "bucket") | FOREVER
    with ottla.embedded(settings=settings) as old:
        write_old_records(old.bootstrap_servers, old.create_topic("archive", configs=DISKLESS))
    (path,) = tmp_path.glob("bucket/topics/*/0/manifest")
    manifest = unseal(Manifest, path.read_bytes())
    manifest.broker_settings["log.retention.ms"] = "soon"
    path.write_bytes(seal(manifest))
    with pytest.raises(OSError, match=r"is corrupt.*log.retention.ms"):
        restore(settings["ottla.remote.storage.url"], tmp_path / "new")
    path.write_bytes(seal(replace(manifest, broker_settings={})))
    planted = replace(newest_snapshot(tmp_path / "bucket"), configs={BROKER_SETTINGS: {"broker.rack": "a", **FOREVER}})
    max(tmp_path.glob("bucket/metadata/*")).write_bytes(encode_snapshot(planted, 0))
    started = restore(settings["ottla.remote.storage.url"], tmp_path / "new").broker_settings
    assert (started.get("broker.rack"), started["log.retention.ms"]) == (None, "-1")
