"""The target's retention must not delete what `ottla migrate` and MirrorSource have copied and the source still has."""

from __future__ import annotations

import json
import random
import signal
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import pytest

from ottla import embedded
from ottla.client import EARLIEST, LATEST, NewTopic, ResourceType, TopicPartition
from ottla.client.sync import Admin, Consumer, Producer
from tests.kit.buckets import bucket_settings
from tests.kit.commands import Ottla, Ran, ottla
from tests.kit.connect_worker import alone
from tests.kit.operating import OTTLA
from tests.kit.waiting import wait_until

__all__ = ["ottla"]

HOUR_MS = 3_600_000
EAGER = {"log.retention.check.interval.ms": "50", "log.initial.task.delay.ms": "0"}
STRICT = {"log.retention.ms": str(HOUR_MS), "log.retention.bytes": "1000", "log.cleanup.policy": "compact,delete"}
LIMITED = {"retention.bytes": "100000", "segment.bytes": "1048576"}


class Cluster:
    def __init__(self, servers: str, admin: Admin) -> None:
        self.servers, self.admin = servers, admin

    def create(self, topic: str, configs: Mapping[str, str]) -> None:
        self.admin.topics.create([NewTopic(name=topic, partitions=1, configs=configs)])

    def write(self, topic: str, values: Sequence[bytes], codec: Any = "zstd", *, age_ms: int = 0) -> None:
        """Write batches that are much larger than those of the copy."""
        with Producer(self.servers, compression_type=codec, batch_size=8 << 20, linger_ms=60_000) as producer:
            for value in values:
                producer.send(topic, value, timestamp_ms=time.time_ns() // 1_000_000 - age_ms)

    def values(self, topic: str) -> list[bytes | None]:
        with Consumer(self.servers, auto_offset_reset="earliest", isolation_level="read_committed") as consumer:
            consumer.assign([TopicPartition(topic, 0)])
            return [record.value for batch in consumer.read_to_end() for record in batch]

    def offset(self, topic: str, which: int) -> int:
        if topic not in [view.name for view in self.admin.topics.list_topics()]:
            return 0
        return self.admin.offsets.list_offsets({(at := TopicPartition(topic, 0)): which})[at].offset

    def size(self, topic: str) -> int:
        (broker,) = self.admin.describe_cluster().brokers
        return self.admin.replicas.log_dirs(broker.node_id, [TopicPartition(topic, 0)])[0].size_bytes

    def setting(self, topic: str, name: str) -> str:
        return self.admin.configs.describe(ResourceType.TOPIC, topic, keys=[name])[0].value or ""

    def retained(self, topic: str) -> list[bytes | None]:
        """Return the values after a whole pass of retention."""
        for _ in range(2):
            self.create(name := f"expired-{time.monotonic_ns()}", {"cleanup.policy": "delete", "retention.ms": "1"})
            self.write(name, [b"v"], age_ms=HOUR_MS)
            wait_until(lambda: self.offset(name, EARLIEST))
        return self.values(topic)


def cluster(settings: Mapping[str, str]) -> Iterator[Cluster]:
    with embedded(settings=settings) as broker, Admin(broker.bootstrap_servers) as admin:
        yield Cluster(broker.bootstrap_servers, admin)


@pytest.fixture(scope="module")
def old() -> Iterator[Cluster]:
    yield from cluster(EAGER)


@pytest.fixture(scope="module")
def new() -> Iterator[Cluster]:
    yield from cluster(EAGER)


@pytest.fixture(scope="module")
def strict() -> Iterator[Cluster]:
    yield from cluster(EAGER | STRICT)


@pytest.fixture
def tiered(tmp_path: Path) -> Iterator[Cluster]:
    yield from cluster(
        bucket_settings(tmp_path, ottla_topic_storage_default="tiered", log_retention_bytes=str(10 << 30))
    )


@pytest.fixture
def migrate(ottla: Ottla, old: Cluster, monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.setattr(signal, "signal", lambda *_: None)

    def run(target: Cluster, topic: str, *options: str) -> Ran:
        return ottla("migrate", "--from", old.servers, "--to", target.servers, "--topics", topic, *options)

    return run


def orders(count: int) -> list[bytes]:
    chance = random.Random(0)
    order = {"status": "shipped", "note": "leave the parcel at the front desk of the building, and ring twice" * 2}
    return [json.dumps(order | {"id": n, "customer": chance.randbytes(20).hex()}).encode() for n in range(count)]


def similar(count: int, start: int = 0) -> list[bytes]:
    """Return values of 50 kB that take little space only together, in a large batch of zstd."""
    return [b"%d" % number + random.Random(0).randbytes(50_000) for number in range(start, start + count)]


@pytest.mark.parametrize(
    ("codec", "count"),
    [("zstd", 10_000), *(pytest.param(c, 100_000, marks=pytest.mark.soak) for c in ("zstd", "gzip", "lz4", "snappy"))],
)
def test_a_compressed_topic_keeps_its_size_and_its_settings(
    old: Cluster, new: Cluster, migrate: Any, codec: str, count: int
) -> None:
    limit, values = str(count * (50 if codec in ("zstd", "gzip") else 80)), orders(count)
    old.create(topic := f"{codec}-{count}", {"retention.bytes": limit, "segment.bytes": "1048576"})
    old.write(topic, values, codec)
    assert migrate(new, topic).status == 0
    assert new.retained(topic) == old.values(topic) == values
    assert new.size(topic) < 1.3 * old.size(topic)
    assert new.setting(topic, "retention.bytes") == limit


def test_the_size_limit_grows_for_a_copy_that_is_larger(old: Cluster, new: Cluster, migrate: Any) -> None:
    old.create("larger", LIMITED)
    for start, count in ((0, 50), (50, 30)):
        old.write("larger", similar(count, start))
        ran = migrate(new, "larger")
        assert new.retained("larger") == old.values("larger") == similar(start + count)
        assert (ran.status, "larger: retention.bytes is" in ran.err) == (0, True)
        assert 0 <= int(new.setting("larger", "retention.bytes")) - new.size("larger") < 10_000


@pytest.mark.soak
def test_following_a_topic_whose_size_limit_deletes_records(old: Cluster, new: Cluster) -> None:
    old.create("followed", {"retention.bytes": "1500000", "segment.bytes": "1048576"})
    command = [*OTTLA, "migrate", "--from", old.servers, "--to", new.servers, "--topics", "followed", "--follow"]
    with subprocess.Popen(command) as process:
        try:
            for step in range(6):
                parts = [random.Random(step * 20 + number).randbytes(40_000) for number in range(20)]
                old.write("followed", parts * 3)
                wait_until(lambda: new.offset("followed", LATEST) and new.values("followed")[-60:] == parts * 3)  # noqa: B023
            values = old.retained("followed")
            assert 0 < len(values) < 360
            wait_until(lambda: new.offset("followed", EARLIEST) and new.retained("followed") == values)
        finally:
            process.terminate()
    assert (process.returncode, new.retained("followed")) == (0, values)
    assert new.setting("followed", "retention.bytes") != "-1"


def test_the_targets_defaults_do_not_apply(old: Cluster, strict: Cluster, migrate: Any) -> None:
    old.create("defaults", {})
    old.write("defaults", values := orders(100), age_ms=24 * HOUR_MS)
    assert migrate(strict, "defaults").status == 0
    assert strict.retained("defaults") == values
    for name in ("retention.ms", "retention.bytes", "cleanup.policy"):
        assert strict.setting("defaults", name) == old.setting("defaults", name)


def test_a_removed_setting_is_removed_from_the_copy_unless_it_retains_more(
    old: Cluster, new: Cluster, migrate: Any
) -> None:
    for topic, retention_ms in (("removed-short", HOUR_MS), ("removed-long", -1)):
        old.create(topic, {})
        new.create(topic, {"retention.ms": str(retention_ms)})
    assert migrate(new, "removed-.*").status == 0
    assert new.setting("removed-short", "retention.ms") == old.setting("removed-short", "retention.ms")
    assert new.setting("removed-long", "retention.ms") == "-1"


@pytest.mark.parametrize("name", ["retention.ms", "retention.bytes", "cleanup.policy"])
def test_an_excluded_setting_that_deletes_records_fails_the_command(
    old: Cluster, strict: Cluster, migrate: Any, name: str
) -> None:
    old.create(topic := f"excluded-{name}", {"retention.ms": "-1", "retention.bytes": "-1", "cleanup.policy": "delete"})
    with Producer(old.servers) as producer:
        for value, age_ms in zip(orders(100), [24 * HOUR_MS] + [0] * 99, strict=True):
            producer.send(topic, value, key=b"k", timestamp_ms=time.time_ns() // 1_000_000 - age_ms)
    ran = migrate(strict, topic, "--exclude-configs", name)
    assert ran.status == 1
    assert f"{topic} has {name}={STRICT['log.' + name]} in the target" in ran.err


def test_records_that_only_the_target_has_deleted_fail_the_command(old: Cluster, new: Cluster, migrate: Any) -> None:
    old.create("lost", {})
    old.write("lost", orders(10))
    assert migrate(new, "lost").status == 0
    new.admin.topics.delete_records({TopicPartition("lost", 0): 4})
    ran = migrate(new, "lost")
    assert (ran.status, "deleted 4 records of lost-0" in ran.err) == (1, True)
    old.admin.topics.delete_records({TopicPartition("lost", 0): 4})
    assert migrate(new, "lost").status == 0


def test_expired_records_are_reported_without_failing(old: Cluster, new: Cluster, migrate: Any) -> None:
    old.create("aged", {"retention.ms": "-1"})
    old.write("aged", orders(4), age_ms=2 * HOUR_MS)
    old.write("aged", orders(5))
    old.admin.configs.alter(ResourceType.TOPIC, "aged", {"retention.ms": str(HOUR_MS)})
    for _ in ("before the deletion", "after it"):
        ran = migrate(new, "aged")
        assert (ran.status, "4 records of aged-0 are older than retention.ms=3600000" in ran.err) == (0, True)
        new.admin.topics.delete_records({TopicPartition("aged", 0): 4})
    new.admin.topics.delete_records({TopicPartition("aged", 0): 5})
    ran = migrate(new, "aged")
    assert (ran.status, "deleted 1 records of aged-0" in ran.err) == (1, True)


def test_a_deletion_in_the_source_leaves_what_fits_the_size_limit(old: Cluster, new: Cluster, migrate: Any) -> None:
    old.create("emptied", {"retention.bytes": "1000000", "segment.bytes": "1048576"})
    old.write("emptied", similar(80))
    assert migrate(new, "emptied").status == 0
    old.admin.topics.delete_records({TopicPartition("emptied", 0): 80})
    for _ in range(3):
        assert migrate(new, "emptied").status == 0
        assert new.values("emptied")[-19:] == similar(19, 61)
    assert new.offset("emptied", EARLIEST) > 0


def test_a_copy_of_unknown_size_is_neither_trimmed_nor_a_failure(old: Cluster, tiered: Cluster, migrate: Any) -> None:
    for topic in ("unsized", "unsized-excluded"):
        old.create(topic, {"retention.bytes": str(1 << 30)})
        old.write(topic, orders(10))
    assert migrate(tiered, "unsized-excluded", "--exclude-configs", "retention.bytes").status == 0
    assert migrate(tiered, "unsized").status == 0
    old.admin.topics.delete_records({TopicPartition("unsized", 0): 10})
    ran = migrate(tiered, "unsized")
    assert (ran.status, "may grow beyond" in ran.err, tiered.values("unsized")) == (0, True, orders(10))


@pytest.mark.parametrize("codec", ["zstd", "none"])
def test_a_record_fits_only_with_the_sources_codec(old: Cluster, new: Cluster, migrate: Any, codec: str) -> None:
    value = b"".join(similar(40)) if codec == "zstd" else random.Random(0).randbytes(1_048_510)
    old.create(topic := f"large-{codec}", {})
    old.write(topic, [value], codec)
    assert migrate(new, topic).status == 0
    assert new.values(topic) == [value]
    assert new.setting(topic, "max.message.bytes") == old.setting(topic, "max.message.bytes")


def test_mirror_source_retains_what_the_source_retains(old: Cluster, new: Cluster, tmp_path: Path) -> None:
    topics = {"mirror-larger": similar(50), "mirror-orders": orders(3000)}
    for topic, values in topics.items():
        old.create(topic, LIMITED if topic == "mirror-larger" else {})
        old.write(topic, values, age_ms=24 * HOUR_MS)
    config = {
        "name": "mirror",
        "connector.class": "MirrorSource",
        "source.cluster.bootstrap.servers": old.servers,
        "topics": "mirror-.*",
        "refresh.topics.interval.seconds": "1",
    }
    (file := tmp_path / "mirror.json").write_text(json.dumps(config))
    log = (tmp_path / "worker.log").read_text
    with alone(new.servers, tmp_path, file):
        for topic, values in topics.items():
            wait_until(lambda: new.offset(f"source.{topic}", LATEST) == len(values), log)  # noqa: B023
            assert new.retained(f"source.{topic}") == values
        assert new.size("source.mirror-orders") < 1.3 * old.size("mirror-orders")
        # The copy has no size limit, so the connector deletes what the source has deleted.
        old.admin.topics.delete_records({TopicPartition("mirror-larger", 0): 12})
        wait_until(lambda: new.offset("source.mirror-larger", EARLIEST), log)
        assert new.values("source.mirror-larger") == similar(38, 12)
