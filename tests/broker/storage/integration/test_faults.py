"""Full disks, directories corrupted while the broker was down, and kills under load."""

from __future__ import annotations

import contextlib
import os
import random
import resource
import shutil
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from ottla._protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from ottla._protocol.messages.find_coordinator import FindCoordinatorRequest
from ottla._protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from ottla._protocol.versions import ApiKey
from ottla.errors import ErrorCode
from ottla.testing.broker import BrokerFailed, BrokerProcess
from tests.kit.corruption import WITHOUT_SCRUB
from tests.kit.innocent import Repeating
from tests.kit.operating import OTTLA
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire

SEGMENT_BYTES = 1 << 20
VALUES = [b"%04d" % n + b"z" * 40_000 for n in range(80)]
"""Three segments and the beginning of a fourth."""


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """Mount a file system of 40 MiB, of which the broker reserves 16 MiB."""
    path = tmp_path / "disk"
    path.mkdir()
    mounted = subprocess.run(
        ["mount", "-t", "tmpfs", "-o", "size=40m", "tmpfs", path], check=False, capture_output=True
    )
    if mounted.returncode != 0:
        pytest.skip("mounting a tmpfs takes rights that this user does not have")
    yield path
    subprocess.run(["umount", path], check=True)


def test_a_full_disk_rejects_records_and_recovers_without_a_restart(small_disk: Path) -> None:
    broker = BrokerProcess(small_disk / "data")
    broker.output_path = small_disk.parent / "broker.log"
    hog = small_disk / "hog"
    acknowledged: list[bytes] = []

    def produce(wire: Wire, count: int) -> set[ErrorCode]:
        codes = set()
        for _ in range(count):
            value = b"%06d" % len(acknowledged) + os.urandom(100_000)
            response = wire.produce("full", value)
            codes.add(response.error_code)
            if response.error_code is ErrorCode.NONE:
                assert response.base_offset == len(acknowledged)
                acknowledged.append(value)
        return codes

    with broker, Wire(broker.port) as wire:
        wire.create("full")
        assert produce(wire, 5) == {ErrorCode.NONE}
        hog.write_bytes(bytes(20 << 20))
        assert produce(wire, 60) <= {ErrorCode.NONE, ErrorCode.KAFKA_STORAGE_ERROR}
        assert produce(wire, 1) == {ErrorCode.KAFKA_STORAGE_ERROR}
        assert wire.values("full") == acknowledged
        wire.create("made-while-full")
        hog.unlink()
        wait_until(
            lambda: produce(wire, 1) == {ErrorCode.NONE}, "writes fail although there is free space", timeout_s=5
        )
        assert wire.values("full") == acknowledged
        time.sleep(1.2)
        broker.kill()
        broker.start()
        with Wire(broker.port) as again:
            assert again.values("full") == acknowledged
    output = broker.output_path.read_text()
    assert output.count("records are rejected until space is freed") == 1
    assert "has free space again" in output


def test_a_full_disk_recovers_while_groups_keep_committing(small_disk: Path) -> None:
    broker = BrokerProcess(small_disk / "data", settings={"offsets.topic.num.partitions": "1"})
    broker.output_path = small_disk.parent / "broker.log"
    hog = small_disk / "hog"

    def commit(wire: Wire, number: int) -> None:
        assert commit_offset(wire, number) is ErrorCode.NONE

    with broker, Wire(broker.port) as wire:
        wire.create("topic")
        wire.request(ApiKey.FIND_COORDINATOR, 4, FindCoordinatorRequest(coordinator_keys=("group",)))
        committing = Repeating(broker, commit)
        committing.start()
        hog.write_bytes(bytes(20 << 20))
        wait_until(lambda: wire.produce("topic", bytes(100_000)).error_code is ErrorCode.KAFKA_STORAGE_ERROR)
        hog.unlink()
        wait_until(lambda: wire.produce("topic", b"more").error_code is ErrorCode.NONE)
        committing.stop()


@pytest.mark.slow
def test_a_broker_starts_on_a_full_disk_and_serves_its_data(small_disk: Path) -> None:
    """Other processes filled the disk while the broker was down, or crashed the broker by doing so."""
    broker = BrokerProcess(small_disk / "data")
    broker.output_path = small_disk.parent / "broker.log"
    values = [b"%d" % n for n in range(50)]
    topics = [f"topic-{n}" for n in range(30)]
    with broker, Wire(broker.port) as wire:
        for topic in topics:
            wire.create(topic)
            for value in values:
                assert wire.produce(topic, value).error_code is ErrorCode.NONE
        wait_until((small_disk / "data" / ".ballast").exists)
        broker.kill()
        hog = small_disk / "hog"
        with contextlib.suppress(OSError), hog.open("wb", buffering=0) as file:
            while file.write(bytes(4096)):
                pass
        for _ in range(2):  # the second startup has only the disk space that the first one left
            broker.start()
            with Wire(broker.port) as again:
                for topic in topics:
                    assert again.values(topic) == values
                assert again.produce("topic-0", b"more").error_code is ErrorCode.KAFKA_STORAGE_ERROR
            broker.kill()
        broker.start()
        hog.unlink()
        with Wire(broker.port) as again:
            wait_until(lambda: again.produce("topic-0", b"more").error_code is ErrorCode.NONE)
            again.create("new")
            assert again.values("topic-0") == [*values, b"more"]
        wait_until((small_disk / "data" / ".ballast").exists)


def test_connections_do_not_exhaust_the_descriptors_that_logs_need(tmp_path: Path) -> None:
    settings = {"log.segment.bytes": str(SEGMENT_BYTES)}
    with BrokerProcess(tmp_path / "data", settings=settings) as broker, Wire(broker.port) as wire:
        wire.create("before")
        resource.prlimit(broker.pid, resource.RLIMIT_NOFILE, (80, 80))
        with contextlib.ExitStack() as stack:
            for _ in range(120):
                stack.enter_context(socket.create_connection(("127.0.0.1", broker.port)))
            for value in VALUES:  # three new segments
                assert wire.produce("before", value).error_code is ErrorCode.NONE
            wire.create("beside")
            assert wire.produce("beside", b"x").error_code is ErrorCode.NONE
            assert wire.values("before") == VALUES
    assert 'limit="open files"' in broker.output_path.read_text()


@pytest.mark.slow
def test_a_fetch_of_more_partitions_than_descriptors_reads_them_all_without_an_error(tmp_path: Path) -> None:
    count = 1000
    with BrokerProcess(tmp_path / "data") as broker, Wire(broker.port) as wire:
        wire.socket.settimeout(120)
        wire.create_with("wide", partitions=count)
        for partition in range(count):
            assert wire.produce("wide", b"x", partition=partition).error_code is ErrorCode.NONE
        resource.prlimit(broker.pid, resource.RLIMIT_NOFILE, (900, 900))
        # The offsets do not advance, so the partitions that come first always have records.
        wanted = tuple(FetchPartition(partition=p, fetch_offset=0, partition_max_bytes=1000) for p in range(count))
        request = FetchRequest(max_wait_ms=500, min_bytes=1, topics=(FetchTopic(topic="wide", partitions=wanted),))
        unread = set(range(count))
        for _ in range(200):
            (topic,) = wire.request(ApiKey.FETCH, 12, request).responses
            assert {partition.error_code for partition in topic.partitions} == {ErrorCode.NONE}
            read = {partition.partition_index for partition in topic.partitions if partition.records}
            assert len(read) <= 2 * 256, "the cached files, and those that this fetch may open"
            unread -= read
            if not unread:
                break
        assert not unread


@pytest.mark.slow
def test_consumers_that_do_not_read_their_responses_leave_descriptors_for_the_others(tmp_path: Path) -> None:
    count, limit = 600, 2400
    with BrokerProcess(tmp_path / "data") as broker, Wire(broker.port) as wire, contextlib.ExitStack() as stalled:
        wire.socket.settimeout(120)
        wire.create_with("wide", partitions=count)
        for partition in range(count):
            assert wire.produce("wide", b"x" * 50_000, partition=partition).error_code is ErrorCode.NONE
        resource.prlimit(broker.pid, resource.RLIMIT_NOFILE, (limit, limit))
        for number in range(24):
            first = number % 3 * 200  # each fetch evicts the files that an earlier one holds
            wanted = (FetchPartition(partition=first + p, partition_max_bytes=60_000) for p in range(200))
            topic = FetchTopic(topic="wide", partitions=tuple(wanted))
            consumer = stalled.enter_context(Wire(broker.port))
            consumer.socket.settimeout(120)
            consumer.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            consumer.send(ApiKey.FETCH, 12, FetchRequest(max_wait_ms=500, min_bytes=1, topics=(topic,)))
            assert consumer.socket.recv(1, socket.MSG_PEEK)
        assert len(list(Path(f"/proc/{broker.pid}/fd").iterdir())) < limit * 3 // 4
        for partition in (0, 300):
            assert wire.produce("wide", b"x", partition=partition).error_code is ErrorCode.NONE
            only = FetchTopic(topic="wide", partitions=(FetchPartition(partition=partition, partition_max_bytes=1),))
            request = FetchRequest(max_wait_ms=30_000, min_bytes=1, topics=(only,))
            assert wire.request(ApiKey.FETCH, 12, request).responses[0].partitions[0].records


@pytest.fixture(scope="module")
def whole(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directory of a broker that was killed."""
    data_dir = tmp_path_factory.mktemp("whole") / "data"
    broker = BrokerProcess(data_dir, settings={"log.segment.bytes": str(SEGMENT_BYTES)}).start()
    with Wire(broker.port) as wire:
        wire.create("topic")
        for value in VALUES:
            assert wire.produce("topic", value).error_code is ErrorCode.NONE
    broker.kill()
    return data_dir


def garbage(pattern: str) -> Callable[[Path], None]:
    def spoil(data_dir: Path) -> None:
        for path in data_dir.glob(pattern):
            path.write_bytes(random.Random(path.name).randbytes(77))

    return spoil


def without(pattern: str) -> Callable[[Path], None]:
    def spoil(data_dir: Path) -> None:
        for path in data_dir.glob(pattern):
            path.unlink()

    return spoil


def with_tail(tail: bytes) -> Callable[[Path], None]:
    def spoil(data_dir: Path) -> None:
        with max(data_dir.glob("topic-0/*.log")).open("ab") as file:
            file.write(tail)

    return spoil


def with_leftovers(data_dir: Path) -> None:
    segment = min(data_dir.glob("topic-0/*.log"))
    for suffix in (".cleaned", ".deleted"):
        segment.with_name(segment.name + suffix).write_bytes(b"left over")
    shutil.copy(segment, segment.with_name(segment.name + ".swap"))


def with_foreign_files(data_dir: Path) -> None:
    (data_dir / "topic-0" / "notes.txt").write_text("mine")
    for name in ("not a topic", "unknown-0", "topic-9", "topic-0.0123456789abcdef0123456789abcdef-delete"):
        (data_dir / name).mkdir()


@pytest.mark.slow
@pytest.mark.parametrize(
    "spoil",
    [
        pytest.param(garbage("topic-0/*index"), id="garbage in indexes"),
        pytest.param(without("topic-0/*index"), id="no indexes"),
        pytest.param(garbage("topic-0/*.snapshot"), id="garbage in producer snapshots"),
        pytest.param(without("topic-0/*.snapshot"), id="no producer snapshots"),
        pytest.param(garbage("*checkpoint"), id="garbage in checkpoints"),
        pytest.param(without("*checkpoint"), id="no checkpoints"),
        pytest.param(garbage("topic-0/leader-epoch-checkpoint"), id="garbage in leader epochs"),
        pytest.param(with_tail(bytes(5000)), id="zeros after the end"),
        pytest.param(with_tail(random.Random(1).randbytes(333)), id="garbage after the end"),
        pytest.param(with_leftovers, id="left over by a cleaner"),
        pytest.param(with_foreign_files, id="foreign files"),
    ],
)
def test_rebuildable_files_are_rebuilt(whole: Path, tmp_path: Path, spoil: Callable[[Path], None]) -> None:
    data_dir = tmp_path / "data"
    shutil.copytree(whole, data_dir)
    spoil(data_dir)
    settings = {"log.segment.bytes": str(SEGMENT_BYTES)} | WITHOUT_SCRUB
    with BrokerProcess(data_dir, settings=settings) as broker, Wire(broker.port) as wire:
        assert wire.values("topic") == VALUES
        assert wire.produce("topic", b"next").base_offset == len(VALUES)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("end", "reported"), [("terminate", "ERROR partition_recreated_empty"), ("kill", "WARNING partition_not_found")]
)
def test_a_partition_missing_at_the_first_start_after_its_creation_is_reported(
    tmp_path: Path, end: str, reported: str
) -> None:
    """The manifest has no entry for an empty log. After a kill, the broker cannot tell whether it was ever created."""
    broker = BrokerProcess(tmp_path / "data").start()
    with Wire(broker.port) as wire:
        wire.create("topic")
    getattr(broker, end)()
    shutil.rmtree(tmp_path / "data" / "topic-0")
    with broker, Wire(broker.port) as wire:
        assert wire.values("topic") == []
    assert broker.output_path.read_text().count(f"{reported} topic=topic partition=0") == 1


def test_a_partition_of_a_later_format_is_taken_offline_and_reported(whole: Path, tmp_path: Path) -> None:
    data_dir = tmp_path / "data"
    shutil.copytree(whole, data_dir)
    segment = max((data_dir / "topic-0").glob("*.log"))
    later = len(VALUES).to_bytes(8, "big") + (100).to_bytes(4, "big") + bytes(4) + b"\x03" + bytes(95)
    content = segment.read_bytes() + later
    segment.write_bytes(content)
    settings = {"log.segment.bytes": str(SEGMENT_BYTES)}
    with BrokerProcess(data_dir, settings=settings) as broker, Wire(broker.port) as wire:
        assert wire.produce("topic", b"more").error_code is ErrorCode.KAFKA_STORAGE_ERROR
        wire.create("other")
        assert wire.produce("other", b"more").error_code is ErrorCode.NONE
        for command in (
            ["topics", "describe", "topic"],
            ["consume", "topic", "--from-beginning", "--timeout", "1000ms"],
        ):
            began = time.monotonic()
            done = subprocess.run(
                [*OTTLA, *command,
                 "--bootstrap-server", f"127.0.0.1:{broker.port}"],
                check=False, capture_output=True, text=True, timeout=60,
            )  # fmt: skip
            assert "KAFKA_STORAGE_ERROR" in done.stdout + done.stderr, command
            assert (done.returncode == 0) == (command[0] == "topics"), command
            assert time.monotonic() - began < 15, command
    assert segment.name in broker.output_path.read_text()
    assert segment.read_bytes() == content


def commit_offset(wire: Wire, offset: int) -> ErrorCode:
    """Commit an offset for a group without members."""
    wanted = OffsetCommitRequestPartition(partition_index=0, committed_offset=offset)
    commit = OffsetCommitRequest(
        group_id="group", topics=(OffsetCommitRequestTopic(name="topic", partitions=(wanted,)),)
    )
    found = wire.request(ApiKey.OFFSET_COMMIT, 7, commit).topics[0].partitions[0].error_code
    assert isinstance(found, ErrorCode)
    return found


@pytest.mark.parametrize("at", [0, 7, 70], ids=["offset far below", "offset far above", "value"])
@pytest.mark.slow
def test_a_corrupt_coordinator_log_is_reported_with_the_position(tmp_path: Path, at: int) -> None:
    data_dir = tmp_path / "data"
    broker = BrokerProcess(data_dir, settings={"offsets.topic.num.partitions": "1"})
    with broker, Wire(broker.port) as wire:
        wire.create("topic")
        wire.request(ApiKey.FIND_COORDINATOR, 4, FindCoordinatorRequest(coordinator_keys=("group",)))
        for offset in range(50):
            assert commit_offset(wire, offset) is ErrorCode.NONE
    (segment,) = (data_dir / "__consumer_offsets-0").glob("*.log")
    content = bytearray(segment.read_bytes())
    # base offset 25, then the first two bytes of the batch length
    batch = content.index((25).to_bytes(8, "big") + bytes(2))
    content[batch + at] ^= 0xFF
    segment.write_bytes(content)
    with broker, Wire(broker.port) as wire:
        # The salvage of the segment restarts the load once.
        wait_until(lambda: commit_offset(wire, 50) is ErrorCode.COORDINATOR_NOT_AVAILABLE)
        assert wire.produce("topic", b"value").error_code is ErrorCode.NONE
    failed = next(line for line in broker.output_path.read_text().splitlines() if "coordinator_load_failed" in line)
    assert "topic=__consumer_offsets partition=0 read_to=" in failed
    assert "offsets 25 to 25 of __consumer_offsets-0 are corrupt" in failed
    checked = subprocess.run(
        [*OTTLA, "check", str(data_dir)],
        check=False, capture_output=True, text=True, timeout=60,
    )  # fmt: skip
    assert checked.returncode == 1
    assert segment.name in checked.stdout
    assert [path.read_bytes() for path in segment.parent.glob("corrupt/*")] == [content]


@pytest.mark.parametrize(
    "pattern", ["meta.properties", "__cluster_metadata-0/quorum-state", "__cluster_metadata-0/*.log"]
)
def test_unrecoverable_corruption_is_reported_in_one_line(whole: Path, tmp_path: Path, pattern: str) -> None:
    data_dir = tmp_path / "data"
    shutil.copytree(whole, data_dir)
    path = next(data_dir.glob(pattern))
    content = bytearray(path.read_bytes())
    content[len(content) // 3] ^= 0xFF
    path.write_bytes(content)
    broker = BrokerProcess(data_dir)
    with pytest.raises(BrokerFailed, match="cannot start: "):
        broker.start()
    output = broker.output_path.read_text()
    assert "Traceback" not in output
    assert path.name in output
