"""The data plane's side of granted offset commits, stepped on a simulated disk: waiting, failures and replay."""

from __future__ import annotations

import errno
import socket
import struct
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from ottla._common.topics import CONSUMER_OFFSETS
from ottla._native import CommitGate, DataPlane, SimulatedDisk, build_batch, decode_batches
from ottla._protocol.codec import decode_response, encode_request, encode_response, is_flexible
from ottla._protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from ottla._protocol.versions import API_VERSIONS, ApiKey
from ottla.broker.groups.core import records
from ottla.broker.groups.core.offsets import commit_error
from ottla.broker.network.metrics import network_families
from ottla.broker.observability.metrics import LATENCY_BUCKETS_US, Metrics
from ottla.broker.storage.data_dirs import open_data_dirs
from ottla.errors import ErrorCode

TOPIC_ID = uuid.UUID(int=7)
WALL_MS = 1_750_000_000_000
TIMEOUT_MS = 5_000
PARTITIONS = 5_000
LOWEST, HIGHEST = API_VERSIONS[ApiKey.OFFSET_COMMIT]


def commit(offset: int, *indexes: int, metadata: str | None = None) -> OffsetCommitRequest:
    partitions = tuple(
        OffsetCommitRequestPartition(partition_index=index, committed_offset=offset, committed_metadata=metadata)
        for index in indexes or (0,)
    )
    topic = OffsetCommitRequestTopic(name="topic", topic_id=TOPIC_ID, partitions=partitions)
    return OffsetCommitRequest(group_id="group", generation_id_or_member_epoch=3, member_id="member", topics=(topic,))


class Lab:
    """One connection with a grant, on an open gate."""

    def __init__(self, directory: Path, threads: int) -> None:
        open_data_dirs([str(directory)], node_id=1)
        self.disk = SimulatedDisk(0)
        self.disk.write_file(f"{directory}/.lock", b"")
        self.disk.write_file(f"{directory}/meta.properties", (directory / "meta.properties").read_bytes())
        options = {"num.network.threads": str(threads)}
        self.plane = DataPlane(broker_id=1, log_dirs=[str(directory)], options=options, disk=self.disk)
        self.partition = self.plane.create_partition(
            CONSUMER_OFFSETS, 0, topic_id=uuid.UUID(int=9).bytes, config={}, leader_epoch=0, wall_ms=WALL_MS
        )
        self.partition.watch()
        self.client, server = socket.socketpair()
        self.client.setblocking(False)
        self.session_id = self.plane.open_session(server.detach())
        self.now_ms = 1_000
        self.moved: list[int] = []
        """The high watermarks that were reported to Python."""
        self.forwarded = 0
        """The number of requests that went to Python, which sends no response."""
        self.gate = CommitGate(self.partition, leader_epoch=0, compression="none")
        self.grant(9)
        self.gate.resume(0, is_waiting=False)

    def grant(self, version: int) -> None:
        self.version = version
        self.handle = self.gate.grant(
            self.session_id,
            (version, "group", 3, "member", None),
            [("topic", TOPIC_ID.bytes, PARTITIONS)],
            metadata_bytes_max=200,
            timeout_ms=TIMEOUT_MS,
        )

    def run(self, *, writes: bool = True) -> None:
        for _ in range(4):
            self.plane.step(self.now_ms, WALL_MS)
            while writes and self.plane.step_disks():
                pass
            moved, _, requests, *_ = self.plane.take()
            self.moved += [high_watermark for _, _, high_watermark in moved]
            for session_id, request in requests:
                self.forwarded += 1
                self.plane.reply(session_id, request[0], None)

    def send(self, request: OffsetCommitRequest | bytes, *, writes: bool = True) -> None:
        body = request if isinstance(request, bytes) else encode_request(ApiKey.OFFSET_COMMIT, self.version, request)
        frame = struct.pack(">hhih", ApiKey.OFFSET_COMMIT, self.version, 5, -1) + self.tagged_fields + body
        self.client.sendall(struct.pack(">i", len(frame)) + frame)
        self.run(writes=writes)

    @property
    def tagged_fields(self) -> bytes:
        return b"\0" * is_flexible(ApiKey.OFFSET_COMMIT, self.version)

    def response(self) -> bytes | None:
        try:
            frame = self.client.recv(1 << 16)
        except BlockingIOError:
            return None
        header = struct.pack(">ii", len(frame) - 4, 5) + self.tagged_fields
        assert frame.startswith(header)
        return frame[len(header) :]

    def errors(self) -> set[ErrorCode]:
        """Return the error codes of the response; none if there is no response."""
        body = self.response()
        topics = () if body is None else decode_response(ApiKey.OFFSET_COMMIT, self.version, body).topics
        return {partition.error_code for topic in topics for partition in topic.partitions}

    def take(self, *, suspends: bool = False) -> tuple[list[tuple[int, int]], int, int]:
        """Like `CommitGate.take`, with the log offset and the committed offset of each record."""
        found, end_offset, high_watermark = self.gate.take(suspends=suspends)
        return [(at, records.decode_offset_commit_value(v).offset) for at, _, v in found], end_offset, high_watermark

    def lead(self, *isr: int, partition_epoch: int = 1) -> None:
        epochs = {"leader_epoch": 0, "partition_epoch": partition_epoch}
        self.plane.lead(CONSUMER_OFFSETS, [0], **epochs, replicas=[1, 2], isr=isr, now_ms=self.now_ms, wall_ms=WALL_MS)
        self.run()


@pytest.fixture(params=[1, 4], ids=["1 thread", "4 threads"])
def lab(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Lab]:
    lab = Lab(tmp_path / "data", request.param)
    with lab.client:
        yield lab
    lab.plane.stop()


@pytest.mark.parametrize("version", range(LOWEST, HIGHEST + 1))
@pytest.mark.parametrize("metadata", [None, "", "é" * 100])
def test_records_and_responses_are_those_of_the_state_machine(lab: Lab, version: int, metadata: str | None) -> None:
    lab.grant(version)
    (topic,) = commit(2**40, 4, 1, 4, metadata=metadata).topics
    if version >= 6:
        topic = replace(topic, partitions=tuple(replace(p, committed_leader_epoch=11) for p in topic.partitions))
    lab.send(replace(commit(0), topics=(topic, topic)))
    expected = commit_error((topic, topic), ErrorCode.NONE)
    assert lab.response() == encode_response(ApiKey.OFFSET_COMMIT, version, expected)
    (batch,) = decode_batches(lab.partition.read_records(0, max_bytes=1 << 20))
    written = records.OffsetCommits("group", (topic, topic), WALL_MS).records()
    assert [record[1:4] for record in batch.records] == [(WALL_MS, each.key, each.value) for each in written]


@pytest.mark.parametrize(
    ("version", "changed"),
    [
        (9, replace(commit(1), group_id="other")),
        (9, replace(commit(1), member_id="other")),
        (9, replace(commit(1), group_instance_id="other")),
        (9, replace(commit(1), generation_id_or_member_epoch=2)),
        (4, replace(commit(1), retention_time_ms=1_000)),
        (9, replace(commit(1), topics=())),
        (9, replace(commit(1), topics=(replace(commit(1).topics[0], partitions=()),))),
        (9, replace(commit(1), topics=(*commit(1).topics, replace(commit(1).topics[0], name="other")))),
        (10, replace(commit(1), topics=(replace(commit(1).topics[0], topic_id=uuid.UUID(int=8)),))),
        (9, commit(1, 0, PARTITIONS)),
        (9, commit(1, -1)),
        (9, commit(1, metadata="m" * 201)),
        (9, commit(1, *range(3_000))),
    ],
)
def test_a_commit_outside_the_grant_goes_to_python(lab: Lab, version: int, changed: OffsetCommitRequest) -> None:
    lab.grant(version)
    lab.send(changed)
    assert (lab.forwarded, lab.partition.offsets().log_end_offset) == (1, 0)


def test_another_version_and_a_malformed_request_go_to_python(lab: Lab) -> None:
    body = encode_request(ApiKey.OFFSET_COMMIT, 9, commit(1))
    malformed = [*(body[:size] for size in range(len(body))), body + b"\0", body[:-1] + b"\1\0\0"]
    for each in malformed:
        lab.send(each)
    lab.version = 8
    lab.send(body)
    assert (lab.forwarded, lab.partition.offsets().log_end_offset) == (len(malformed) + 1, 0)


def test_only_committed_records_replace_earlier_ones(lab: Lab) -> None:
    for request in (commit(10, 0, 1), commit(11, 0)):
        lab.send(request)
        assert lab.errors() == {ErrorCode.NONE}
    lab.send(commit(12, 0), writes=False)
    assert not lab.errors()
    assert lab.take() == ([(1, 10), (2, 11), (3, 12)], 4, 3)
    lab.run()
    assert lab.errors() == {ErrorCode.NONE}
    assert lab.take() == ([], 4, 4)


def test_unreplayed_records_are_bounded(lab: Lab) -> None:
    for offset in range(40):
        lab.send(commit(offset, *range(100)))
        assert lab.errors() == {ErrorCode.NONE}
    for first in range(100, 3_000, 100):
        lab.send(commit(1, *range(first, first + 100)))
        lab.response()
    assert lab.forwarded
    assert 1_500 < len(lab.take()[0]) < 2_500
    lab.send(commit(2, *range(100)))
    assert lab.errors() == {ErrorCode.NONE}


def test_the_high_watermark_is_reported_only_if_python_needs_it(lab: Lab) -> None:
    lab.send(commit(1))
    assert not lab.moved
    lab.partition.watch()
    lab.send(commit(2))
    lab.partition.watch(False)
    lab.send(commit(3))
    lab.send(commit(4), writes=False)
    lab.take(suspends=True)
    lab.run()
    lab.gate.resume(4, is_waiting=True)
    lab.send(commit(5))
    assert set(lab.moved) == {2, 4, 5}


def test_a_commit_waits_for_the_coordinator_and_follows_its_records(lab: Lab) -> None:
    lab.take(suspends=True)
    lab.send(commit(1))
    assert (lab.errors(), lab.forwarded) == (set(), 0)
    lab.partition.append_batch(build_batch([(b"key", b"value", WALL_MS, ())]), wall_ms=WALL_MS, expected=(0, 0))
    lab.gate.resume(1, is_waiting=False)
    lab.run()
    assert lab.errors() == {ErrorCode.NONE}
    assert lab.take() == ([(1, 1)], 2, 2)


@pytest.mark.parametrize("event", ["withdrawn", "closed", "suspended again", "another writer"])
def test_a_waiting_commit_goes_to_python_if_it_cannot_be_appended(lab: Lab, event: str) -> None:
    lab.take(suspends=True)
    lab.send(commit(1))
    if event == "withdrawn":
        lab.handle.withdraw()
    if event == "closed":
        lab.gate.close()
    lab.gate.resume(int(event == "another writer"), is_waiting=False)
    if event == "suspended again":
        lab.take(suspends=True)
    lab.run()
    assert (lab.forwarded, lab.partition.offsets().log_end_offset) == (1, 0)


def test_a_lost_write_fails_and_stops_appends_until_the_coordinator_knows(lab: Lab) -> None:
    lab.send(commit(1))
    lab.response()
    lab.disk.fail("write", path_suffix=".log", times=1, errno=errno.ENOSPC)
    lab.send(commit(2))
    assert lab.errors() == {ErrorCode.NOT_COORDINATOR}
    assert lab.moved
    lab.send(commit(3))
    assert lab.forwarded == 1
    assert lab.take(suspends=True) == ([(0, 1), (1, 2)], 2, 1)
    assert lab.partition.take_lost_tail() == (1, False)
    lab.gate.resume(1, is_waiting=False)
    lab.send(commit(4))
    assert lab.errors() == {ErrorCode.NONE}
    assert lab.take() == ([(1, 4)], 2, 2)


def test_a_commit_waits_for_the_isr_until_its_timeout(lab: Lab) -> None:
    lab.lead(1, 2)
    lab.send(commit(1, 0, 1))
    assert not lab.errors()
    lab.now_ms += TIMEOUT_MS
    lab.run()
    assert lab.errors() == {ErrorCode.COORDINATOR_NOT_AVAILABLE}
    assert lab.plane.metrics()["offset_commit"]["error_codes"] == {ErrorCode.COORDINATOR_NOT_AVAILABLE: 2}
    lab.send(commit(2))
    assert not lab.errors()
    lab.lead(1, partition_epoch=2)
    assert lab.errors() == {ErrorCode.NONE}
    assert lab.take() == ([(1, 1), (2, 2)], 3, 3)


def test_a_deposed_leader_fails_its_commits_and_appends_no_more(lab: Lab) -> None:
    lab.send(commit(1))
    lab.response()
    lab.lead(1, 2)
    lab.send(commit(2))
    epochs = {"leader_epoch": 1, "partition_epoch": 2}
    lab.plane.follow(CONSUMER_OFFSETS, [0], leader_id=-1, **epochs, now_ms=lab.now_ms, wall_ms=WALL_MS)
    lab.run()
    assert lab.errors() == {ErrorCode.NOT_COORDINATOR}
    lab.send(commit(3))
    assert lab.forwarded == 1
    assert lab.take() == ([(0, 1), (1, 2)], 2, 1)


def test_the_request_metrics_include_granted_commits(lab: Lab) -> None:
    assert lab.plane.metrics()["latency_buckets_us"] == list(LATENCY_BUCKETS_US)
    metrics = Metrics()
    metrics.on_request(ApiKey.OFFSET_COMMIT, duration_us=100, failed=False)
    lab.send(commit(1))
    families = {each.name: each for each in network_families(metrics, lab.plane.metrics(), connections=1)}
    assert ("", {"api": "OFFSET_COMMIT"}, 2) in families["ottla_requests_total"].samples
    assert ("_count", {"api": "OFFSET_COMMIT"}, 2) in families["ottla_request_duration_seconds"].samples
