"""Requests and waiting: merged objects, the queue of compactions, timers that survive a restart, and rate limits."""

from __future__ import annotations

import os
import time
from pathlib import Path

import pytest

import ottla
from ottla._objects.directory import DirectoryStore
from ottla._objects.store import Fetched
from ottla.client import MAX_TIMESTAMP, OffsetAndMetadata, ResourceType, TopicPartition
from ottla.client.sync import Producer
from tests.kit.buckets import LATEST_TIERED, TIERED, bucket_settings, consume, listed, numbered, produce, wait_offloaded
from tests.kit.waiting import wait_until


@pytest.mark.slow
@pytest.mark.parametrize("count", [150, pytest.param(1106, marks=pytest.mark.soak)])
def test_small_objects_are_merged(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, count: int) -> None:
    get, keys = DirectoryStore.get, list[str]()

    def recording_get(store: DirectoryStore, key: str, span: tuple[int, int] | None = None) -> Fetched:
        keys.append(key)
        return get(store, key, span)

    with ottla.embedded(settings=bucket_settings(tmp_path)) as broker:
        servers, topic = (
            broker.bootstrap_servers,
            broker.create_topic(configs=TIERED | {"internal.segment.bytes": "300"}),
        )
        with Producer(servers, transactional_id="aborts") as aborts, Producer(servers) as producer:
            with pytest.raises(ZeroDivisionError), aborts.transaction():  # noqa: PT012
                aborts.send(topic, b"aborted")
                aborts.flush()
                for offset, value in enumerate(numbered(count), 1):
                    producer.send(topic, value)
                    producer.flush()
                    wait_until(lambda: listed(broker.admin, topic, LATEST_TIERED) >= offset - 1, pause_s=0.001)  # noqa: B023
                raise ZeroDivisionError
        produce(servers, topic, numbered(2, count))
        wait_offloaded(broker.admin, topic, count + 2)
        folder = tmp_path / "topics" / broker.admin.topics.describe(topic)[0].topic_id.hex
        wait_until(lambda: len(list(folder.glob("0/*.log"))) <= 40)
        monkeypatch.setattr(DirectoryStore, "get", recording_get)
        assert consume(servers, topic, count + 2, isolation_level="read_committed") == numbered(count + 2)
    assert sum(folder.name in key for key in keys) <= 50


@pytest.mark.slow
def test_compactions_wait_for_each_other_and_not_for_the_interval(tmp_path: Path) -> None:
    settings = bucket_settings(tmp_path, remote_log_manager_task_interval_ms="3600000")
    with ottla.embedded(settings=settings) as broker, Producer(broker.bootstrap_servers) as producer:
        configs = TIERED | {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01"}
        topic = broker.create_topic(partitions=60, configs=configs)
        for key, size in ((b"key", 1), (b"key", 1), (b"closes", 900)):
            for partition in range(60):
                producer.send(topic, bytes(size), key=key, partition=partition)
            producer.flush()
        wait_until(lambda: len(broker.records(topic)) == 120)


def test_a_restart_does_not_reset_the_wait_for_an_upload(tmp_path: Path) -> None:
    with ottla.embedded(settings=bucket_settings(tmp_path)) as broker:
        topics = [broker.create_topic(configs=TIERED | {"segment.ms": "3600000"}) for _ in range(2)]
        with Producer(broker.bootstrap_servers) as producer:
            producer.send(topics[0], b"old", timestamp_ms=round(time.time() * 1000) - 3_599_000)
            producer.send(topics[1], b"new")
        broker.stop()
        broker.start()
        wait_until(lambda: listed(broker.admin, topics[0], LATEST_TIERED) == 0)
        assert listed(broker.admin, topics[1], LATEST_TIERED) == -1


def test_the_rate_limits_apply_and_can_be_changed(tmp_path: Path) -> None:
    names = [f"remote.log.manager.{way}.max.bytes.per.second" for way in ("copy", "fetch")]
    values = [os.urandom(500_000) for _ in range(6)]
    with ottla.embedded(settings=bucket_settings(tmp_path) | {names[0]: "1000000", names[1]: "1"}) as broker:
        topic, began_s = broker.create_topic(configs=TIERED | {"internal.segment.bytes": "600000"}), time.monotonic()
        produce(broker.bootstrap_servers, topic, values)
        wait_offloaded(broker.admin, topic, 5)
        assert time.monotonic() - began_s > 1.4, "2.5 MB, of which 1 MB is the burst"
        began_s = time.monotonic()
        broker.admin.configs.alter(ResourceType.BROKER, "", {names[1]: "1000000"})
        assert consume(broker.bootstrap_servers, topic, 6) == values
        assert time.monotonic() - began_s > 1.4


@pytest.mark.parametrize("batches", ["one", "many"])
def test_the_greatest_timestamp_is_that_of_a_record_that_still_exists(batches: str) -> None:
    """Kafka 4.3.1 returns the deleted record."""
    with ottla.embedded() as broker, Producer(broker.bootstrap_servers, linger_ms=60_000) as producer:
        topic = broker.create_topic(configs={"retention.ms": "-1"})
        for timestamp_ms in (1000, 9000, 2000, 5000, 5000, 3000):
            producer.send(topic, b"", timestamp_ms=timestamp_ms)
            if batches == "many":
                producer.flush()
        producer.flush()
        for start_offset, offset in ((1, 1), (2, 3), (4, 4), (5, 5), (6, -1)):
            broker.admin.topics.delete_records({TopicPartition(topic, 0): start_offset})
            assert listed(broker.admin, topic, MAX_TIMESTAMP) == offset


@pytest.mark.slow
@pytest.mark.parametrize("storage", ["diskless", "local"])
def test_commits_of_unchanged_offsets_cost_few_requests(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, storage: str
) -> None:
    """A minute of 20 idle groups: twelve commits each, and two task intervals."""
    puts = list[str]()
    for name in ("put", "replace"):
        write = getattr(DirectoryStore, name)
        monkeypatch.setattr(DirectoryStore, name, lambda *a, write=write: puts.append(a[1]) or write(*a))
    settings = {"ottla_topic_storage_default": storage, "remote_log_manager_task_interval_ms": "1000"}
    with ottla.embedded(settings=bucket_settings(tmp_path, offsets_topic_num_partitions="20", **settings)) as broker:
        at = TopicPartition(broker.create_topic(), 0)

        def commit(offset: int) -> None:
            for group in range(20):
                broker.admin.groups.set_offsets(f"group{group}", {at: OffsetAndMetadata(offset=offset)})

        commit(0)
        wait_until(lambda: len(list(tmp_path.glob("topics/*/*/manifest"))) >= 20)
        before, began_s = len(puts), time.monotonic()
        for _ in range(12):
            commit(0)
        time.sleep(max(began_s + 2 - time.monotonic(), 0))
        assert len(puts) - before <= 5 * (time.monotonic() - began_s), puts[before:]
        commit(1)
        broker.kill()
        broker.start()
        assert broker.admin.offsets.committed("group0", None)[at].offset == 1
