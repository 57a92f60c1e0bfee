"""Readers that select by time, on topics with transaction markers and with timestamps that are out of order."""

from __future__ import annotations

import html
import re
import time
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import httpx
import pytest

from ottla import embedded, scan
from ottla.client import OffsetAndMetadata, TopicPartition
from ottla.client.sync import Consumer, Producer
from ottla.testing.embedded import EmbeddedBroker
from tests.kit.buckets import DISKLESS, bucket_settings, newest_snapshot
from tests.kit.commands import Ottla, ottla
from tests.kit.console import serving
from tests.kit.waiting import wait_until

__all__ = ["ottla"]

START_S: Final = int(time.time()) - 3600
COMMITTED: Final = {
    "one-transaction": [[*range(10)]],
    "two-transactions": [[*range(6)], [*range(6, 10)]],
    "transaction-per-record": [[minute] for minute in range(10)],
    "after-an-abort": [[*range(10)]],
    "out-of-order": [[0, 9, 4], [1, 8, 7], [2, 5, 3, 6]],
}
"""The minutes of the records in each committed transaction, by topic."""
ABORTED: Final = [5, 9]
"""The minutes of the transaction with which `after-an-abort` begins."""


def at(minute: int) -> datetime:
    return datetime.fromtimestamp(START_S + minute * 60, UTC)


def ms(minute: int) -> int:
    return (START_S + minute * 60) * 1000


def minutes_of(topic: str) -> list[int]:
    return [minute for transaction in COMMITTED[topic] for minute in transaction]


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("times")


@pytest.fixture(scope="module")
def broker(folder: Path) -> Iterator[EmbeddedBroker]:
    """Each record's value is its minute. The topics are diskless, so they are in the files and in the bucket."""

    def send(topic: str, minutes: Sequence[int]) -> None:
        for minute in minutes:
            producer.send(topic, b"%d" % minute, key=b"minute-%d" % minute, timestamp_ms=ms(minute))
        producer.flush()

    with embedded(folder / "data", settings=bucket_settings(folder / "bucket")) as broker:
        for topic in COMMITTED:
            broker.create_topic(topic, partitions=1, configs=DISKLESS)
        with Producer(broker.bootstrap_servers, transactional_id="t") as producer:
            producer.begin_transaction()
            send("after-an-abort", ABORTED)
            producer.abort_transaction()
            for topic, transactions in COMMITTED.items():
                for minutes in transactions:
                    with producer.transaction():
                        send(topic, minutes)
            producer.begin_transaction()  # a send waits for the markers of the previous transaction
            send("out-of-order", [5])
            producer.abort_transaction()
        wait_until(lambda: COMMITTED.keys() <= newest_snapshot(folder / "bucket").topic_ids.keys())
        yield broker


@pytest.mark.parametrize("topic", COMMITTED)
@pytest.mark.parametrize("place", ["{topic}", "{folder}/data/{topic}", "file://{folder}/bucket/{topic}"])
def test_a_scan_returns_exactly_the_records_between_two_times(
    broker: EmbeddedBroker, folder: Path, place: str, topic: str
) -> None:
    def scanned(from_: datetime | None, to: datetime | None) -> list[int]:
        table = scan(place.format(folder=folder, topic=topic), servers=broker.bootstrap_servers, from_=from_, to=to)
        return [int(value) for value in table.to_arrow()["value"].to_pylist()]

    assert scanned(at(4), at(8)) == [minute for minute in minutes_of(topic) if 4 <= minute < 8]
    assert scanned(at(4), None) == [minute for minute in minutes_of(topic) if minute >= 4]
    assert scanned(None, at(8)) == [minute for minute in minutes_of(topic) if minute < 8]


def test_a_scan_from_before_1970_returns_everything(broker: EmbeddedBroker) -> None:
    table = scan("one-transaction", servers=broker.bootstrap_servers, from_=datetime(1960, 1, 1, tzinfo=UTC))
    assert table.to_arrow().num_rows == 10


def test_a_scan_combines_a_time_with_an_offset(broker: EmbeddedBroker) -> None:
    table = scan("out-of-order", servers=broker.bootstrap_servers, from_=at(4), to=6)
    assert table.to_arrow()["value"].to_pylist() == [b"9", b"4", b"8"]


@pytest.mark.parametrize("topic", ["transaction-per-record", "after-an-abort", "out-of-order"])
def test_sql_returns_exactly_the_records_between_two_times(broker: EmbeddedBroker, ottla: Ottla, topic: str) -> None:
    query = f"""select _key from "{topic}" where _timestamp >= '{at(4)}' and _timestamp < '{at(8)}'"""
    ran = ottla("sql", query, "--format", "csv", "-b", broker.bootstrap_servers)
    assert sorted(re.findall(rb"minute-(\d)", ran.out)) == [b"4", b"5", b"6", b"7"], ran.err


@pytest.mark.parametrize(
    ("topic", "isolation", "minute", "offset"),
    [
        pytest.param("transaction-per-record", "read_committed", 4, 8, id="past-markers"),
        pytest.param("transaction-per-record", "read_committed", 10, 20, id="every-record-is-older"),
        pytest.param("after-an-abort", "read_committed", 4, 7, id="past-aborted-records"),
        pytest.param("after-an-abort", "read_uncommitted", 4, 0, id="to-an-aborted-record"),
        pytest.param("out-of-order", "read_committed", 4, 1, id="out-of-order"),
    ],
)
def test_a_consumer_seeks_to_the_first_record_of_a_time(
    broker: EmbeddedBroker, topic: str, isolation: str, minute: int, offset: int
) -> None:
    partition = TopicPartition(topic, 0)
    with Consumer({"bootstrap.servers": broker.bootstrap_servers, "isolation.level": isolation}) as consumer:
        consumer.assign([partition])
        consumer.seek_to_time(ms(minute))
        assert consumer.position(partition) == offset


def test_list_offsets_finds_a_marker_as_in_kafka(broker: EmbeddedBroker) -> None:
    partition = TopicPartition("transaction-per-record", 0)
    assert broker.admin.offsets.list_offsets({partition: ms(4)})[partition].offset == 1


@pytest.mark.parametrize(
    ("moment", "offset"),
    [pytest.param(at(4), 8, id="past-markers"), pytest.param(datetime(1960, 1, 1, tzinfo=UTC), 0, id="before-1970")],
)
def test_a_group_is_reset_to_the_first_record_of_a_time(
    broker: EmbeddedBroker, ottla: Ottla, moment: datetime, offset: int
) -> None:
    local = moment.astimezone().strftime("%Y-%m-%dT%H:%M:%S")
    words = f"groups reset-offsets g -t transaction-per-record --to-datetime {local} --json".split()
    ran = ottla(*words, "-b", broker.bootstrap_servers)
    assert re.findall(rb'"new_offset": ?(\d+)', ran.out) == [b"%d" % offset], ran.err


@pytest.fixture(scope="module")
def console(broker: EmbeddedBroker) -> Iterator[httpx.Client]:
    broker.admin.groups.set_offsets("readers", {TopicPartition("transaction-per-record", 0): OffsetAndMetadata(0)})
    with serving("console", "-b", broker.bootstrap_servers) as url, httpx.Client(base_url=url, timeout=60) as client:
        yield client


@pytest.mark.slow
@pytest.mark.parametrize("topic", ["transaction-per-record", "out-of-order"])
def test_the_console_shows_no_record_from_before_a_time(console: httpx.Client, topic: str) -> None:
    def shown() -> list[str]:
        page = console.get(f"/topics/{topic}/messages", params={"from": at(4).isoformat(), "committed": "on"})
        return re.findall(r">minute-(\d)<", page.text)

    assert sorted(map(int, wait_until(shown))) == [*range(4, 10)]


@pytest.mark.slow
def test_the_console_resets_a_group_to_the_first_record_of_a_time(console: httpx.Client) -> None:
    def preview() -> re.Match[str] | None:
        page = console.get("/groups/readers/offsets", params={"to": at(4).isoformat()}, headers={"hx-request": "true"})
        return re.search(r'name="offsets" value="(\S+)"', page.text)

    assert html.unescape(wait_until(preview)[1]) == "transaction-per-record:0:8"


def test_a_scan_of_files_does_not_skip_a_segment_by_an_incomplete_time_index(tmp_path: Path) -> None:
    """A crash, or a read just after the segment was rolled, finds only the first entries in the file."""
    with embedded(tmp_path) as broker, Producer(broker.bootstrap_servers) as producer:
        broker.create_topic("t", partitions=1, configs={"internal.segment.bytes": "1000", "index.interval.bytes": "1"})
        for minute in range(10):
            producer.send_and_wait("t", b"x" * 100, timestamp_ms=ms(minute))
    first, _ = sorted(tmp_path.glob("t-0/*.timeindex"))
    first.write_bytes(first.read_bytes()[:12])
    assert scan(tmp_path / "t", from_=at(4)).to_arrow()["offset"].to_pylist() == [*range(4, 10)]
