"""Our records compared with those that Apache Kafka 4.3.1 wrote and decoded."""

from __future__ import annotations

import base64
import json
import uuid
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import Struct, structs

from ottla._protocol.messages.offset_commit import OffsetCommitRequestPartition, OffsetCommitRequestTopic
from ottla._protocol.schema import record_shape
from ottla.broker.coordinator.core.record_schema import MalformedRecord, RecordCodec, RecordKind
from ottla.broker.coordinator.core.shard import CoordinatorRecord
from ottla.broker.groups.classic.core.subscription import subscribed_topics
from ottla.broker.groups.consumer.core import records as consumer_records
from ottla.broker.groups.core import records
from ottla.broker.groups.core.records import GroupMetadataKey, GroupMetadataValue, OffsetCommitKey, OffsetCommitValue
from ottla.broker.groups.share.core import records as share_records
from tests.kit.groups.context import GroupContext

GOLDEN = json.loads((Path(__file__).parents[2] / "golden/consumer_offsets/kafka-4.3.1.json").read_text())
decode_group_metadata = partial(records.CODEC.decode_value, GroupMetadataKey)


def of_kind(*kinds: RecordKind) -> list[tuple[bytes, bytes | None, Any, Any]]:
    """Return (key, value, key decoded by Kafka, value decoded by Kafka) for records of these kinds."""
    found = []
    for record in GOLDEN:
        key = bytes.fromhex(record["key"])
        if int.from_bytes(key[:2], "big") in kinds:
            value = None if record["value"] is None else bytes.fromhex(record["value"])
            reading = None if value is None else json.loads(record["kafka_value"])
            found.append((key, value, json.loads(record["kafka_key"])["data"], reading))
    assert found
    return found


@pytest.mark.parametrize(("key", "value", "kafka_key", "kafka_value"), of_kind(RecordKind.OFFSET_COMMIT))
def test_offset_commits_match_kafka_byte_for_byte(
    key: bytes, value: bytes | None, kafka_key: Any, kafka_value: Any
) -> None:
    decoded_key = records.decode_key(key)
    assert isinstance(decoded_key, OffsetCommitKey)
    at = (decoded_key.group, decoded_key.topic, decoded_key.partition)
    assert at == (kafka_key["group"], kafka_key["topic"], kafka_key["partition"])
    if value is None:
        assert structs.astuple(records.offset_commit_tombstone(*at))[:2] == (key, None)
        return
    decoded = records.decode_offset_commit_value(value)
    assert structs.astuple(records.offset_commit(*at, decoded))[:2] == (key, value)
    data = kafka_value["data"]
    assert (decoded.offset, decoded.metadata, decoded.commit_timestamp_ms) == (
        data["offset"],
        data["metadata"],
        data["commitTimestamp"],
    )
    if kafka_value["version"] == "1":
        assert decoded.expire_timestamp_ms == data["expireTimestamp"]
    else:
        assert decoded.leader_epoch == data["leaderEpoch"]
        encoded = base64.urlsafe_b64encode(decoded.topic_id.bytes).decode().rstrip("=") if decoded.topic_id else None
        assert encoded == data.get("topicId")


@pytest.mark.parametrize(("key", "value", "kafka_key", "kafka_value"), of_kind(RecordKind.GROUP_METADATA))
def test_group_metadata_matches_kafka_byte_for_byte(
    key: bytes, value: bytes | None, kafka_key: Any, kafka_value: Any
) -> None:
    assert records.decode_key(key) == GroupMetadataKey(group=kafka_key["group"])
    if value is None:
        assert structs.astuple(records.group_metadata_tombstone(kafka_key["group"]))[:2] == (key, None)
        return
    decoded = decode_group_metadata(value)
    assert structs.astuple(records.group_metadata(kafka_key["group"], decoded))[:2] == (key, value)
    data = kafka_value["data"]
    assert (decoded.protocol_type, decoded.generation, decoded.protocol, decoded.leader) == (
        data["protocolType"],
        data["generation"],
        data["protocol"],
        data["leader"],
    )
    assert decoded.current_state_timestamp_ms == data["currentStateTimestamp"]
    for ours, kafkas in zip(decoded.members, data["members"], strict=True):
        assert (ours.member_id, ours.group_instance_id, ours.client_id, ours.client_host) == (
            kafkas["memberId"],
            kafkas["groupInstanceId"],
            kafkas["clientId"],
            kafkas["clientHost"],
        )
        assert (ours.rebalance_timeout_ms, ours.session_timeout_ms) == (
            kafkas["rebalanceTimeout"],
            kafkas["sessionTimeout"],
        )
        if isinstance(kafkas["subscription"], dict):
            assert subscribed_topics(ours.subscription) == set(kafkas["subscription"]["topics"])


@pytest.mark.parametrize("kind", range(-1, 30))
def test_only_records_of_unknown_kinds_stay_undecoded(kind: int) -> None:
    key = kind.to_bytes(2, "big", signed=True) + b"\0\1g\0\1m\0\0\0\0"
    assert isinstance(records.decode_key(key), int) == (kind not in list(RecordKind))


@pytest.mark.parametrize(
    ("codec", "key", "value", "kafka_key", "kafka_value"),
    [
        (codec, *record)
        for codec in (consumer_records.CODEC, share_records.CODEC)
        for record in of_kind(*(RecordKind(each.kind) for each in codec.types))
    ],
)
def test_consumer_and_share_group_records_match_kafka_byte_for_byte(
    codec: RecordCodec, key: bytes, value: bytes | None, kafka_key: Any, kafka_value: Any
) -> None:
    content = records.decode(key, value)
    assert not isinstance(content, int)
    assert structs.astuple(codec.record(content.key, content.value)) == (key, value, content)
    assert comparable(content.key) == list(kafka_key.values())
    if content.value is not None:
        assert comparable(content.value) == as_kafka_reads(kafka_value["data"])


def comparable(entity: Any) -> list[Any]:
    """Return an entity's values in field order, recursively. Omit tagged fields that have their default."""
    found, tagged = [], {f.name for f in record_shape(type(entity), 0, True).fields if f.tag is not None}
    for f in structs.fields(entity):
        value = getattr(entity, f.name)
        if isinstance(value, tuple):
            value = [comparable(item) if isinstance(item, Struct) else item for item in value]
        elif isinstance(value, Struct):
            value = comparable(value)
        elif isinstance(value, uuid.UUID):
            value = base64.urlsafe_b64encode(value.bytes).decode().rstrip("=")
        elif isinstance(value, bytes):
            value = base64.b64encode(value).decode()
        if f.name not in tagged or value != f.default:
            found.append(value)
    return found


def as_kafka_reads(data: Any) -> Any:
    if isinstance(data, dict):
        return [as_kafka_reads(value) for value in data.values()]
    return [as_kafka_reads(item) for item in data] if isinstance(data, list) else data


def test_values_of_older_kafka_versions_are_read() -> None:
    # Built by hand from the schemas, because Kafka 4.3 no longer writes these versions.
    legacy = b"\0\0" + (7).to_bytes(8, "big") + b"\0\1m" + (9).to_bytes(8, "big")
    assert records.decode_offset_commit_value(legacy) == OffsetCommitValue(7, -1, "m", 9)
    version_3 = b"\0\3" + (7).to_bytes(8, "big") + (2).to_bytes(4, "big") + b"\0\1m" + (9).to_bytes(8, "big")
    assert records.decode_offset_commit_value(version_3) == OffsetCommitValue(7, 2, "m", 9)
    member = b"\0\1m\0\1c\0\1h" + (10).to_bytes(4, "big") + b"\0\0\0\1s\0\0\0\1a"
    group_0 = b"\0\0\0\1t\0\0\0\5\0\1p\0\1m" + b"\0\0\0\1" + member
    decoded = decode_group_metadata(group_0)
    assert (decoded.generation, decoded.current_state_timestamp_ms) == (5, -1)
    assert (decoded.members[0].rebalance_timeout_ms, decoded.members[0].assignment) == (-1, b"a")


@pytest.mark.parametrize(
    ("value", "timestamp_ms", "instance_id"),
    [
        ("0001 000174 00000005 000170 ffff 00000001 00016d 000163 000168 00000009 0000000a" + "00" * 8, -1, None),
        ("0004 0274 00000005 0270 00 0000000000000007 02 026d 0269 0263 0268 00000009 0000000a 01 01 00 00", 7, "i"),
    ],
)
def test_group_metadata_has_the_fields_of_its_version(value: str, timestamp_ms: int, instance_id: str | None) -> None:
    decoded = decode_group_metadata(bytes.fromhex(value))
    (member,) = decoded.members
    assert (decoded.current_state_timestamp_ms, member.group_instance_id) == (timestamp_ms, instance_id)
    assert (member.client_host, member.rebalance_timeout_ms, member.session_timeout_ms) == ("h", 9, 10)


@given(
    st.text(max_size=20),
    st.text(max_size=20),
    st.integers(0, 2**31 - 1),
    st.builds(
        OffsetCommitValue,
        st.integers(-(2**63), 2**63 - 1),
        st.integers(-1, 2**31 - 1),
        st.text(max_size=300),
        st.integers(-1, 2**63 - 1),
        st.just(-1),
        st.none() | st.uuids().filter(lambda u: u != uuid.UUID(int=0)),
        st.just(-1),
    ),
)
def test_offset_commits_survive_the_round_trip(
    group: str, topic: str, partition: int, value: OffsetCommitValue
) -> None:
    record = records.offset_commit(group, topic, partition, value)
    assert records.decode_key(record.key) == OffsetCommitKey(group=group, topic=topic, partition=partition)
    assert record.value is not None
    assert records.decode_offset_commit_value(record.value) == value


@given(st.binary(max_size=80), st.sampled_from(GOLDEN), st.data())
def test_corrupt_bytes_raise_only_the_malformed_error(noise: bytes, golden: Any, data: st.DataObject) -> None:
    def attempt(key: bytes, value: bytes) -> None:
        for decode, given_bytes in (
            (lambda key: records.decode(key, value), key),
            (records.decode_key, key),
            (records.decode_offset_commit_value, value),
            (decode_group_metadata, value),
        ):
            try:
                decode(given_bytes)
            except MalformedRecord:
                continue

    attempt(noise, noise)
    key, value = bytes.fromhex(golden["key"]), bytes.fromhex(golden["value"] or "")
    attempt(key[: data.draw(st.integers(0, len(key)))], value[: data.draw(st.integers(0, len(value)))])


@given(st.binary(max_size=40))
def test_any_bytes_are_accepted_as_a_subscription(noise: bytes) -> None:
    subscribed_topics(noise)
    subscribed_topics(b"\0\0" + noise)


def test_a_truncated_subscription_is_parsed_as_none() -> None:
    assert subscribed_topics(b"\0\1\0\0\0\2\0\1a\0\1b") == {"a", "b"}
    assert subscribed_topics(b"\0\1\0\0\0\2\0\1a") is None
    assert subscribed_topics(b"\xff\xff\0\0\0\0") is None


def test_an_empty_group_has_no_protocol() -> None:
    value = records.empty_group_metadata("g", wall_ms=5).value
    assert value is not None
    assert decode_group_metadata(value) == GroupMetadataValue(
        protocol_type="", generation=0, protocol=None, leader=None, current_state_timestamp_ms=5, members=()
    )


def test_a_log_written_by_kafka_restores_its_groups() -> None:
    group = GroupContext(
        [
            CoordinatorRecord(bytes.fromhex(r["key"]), None if r["value"] is None else bytes.fromhex(r["value"]))
            for r in GOLDEN
        ]
    )
    assert set(group.list().values()) == {"Empty", "Stable"}
    assert group.machine.table.malformed_records == 0
    assert not group.machine.table.foreign_records
    group.advance(60_000)
    assert set(group.list().values()) == {"Empty"}
    assert group.restarted().durable() == group.durable()


COMMITTED_PARTITIONS = st.builds(
    OffsetCommitRequestPartition,
    partition_index=st.integers(0, 3),
    committed_offset=st.integers(-1, 2**63 - 1),
    committed_leader_epoch=st.integers(-1, 2**31 - 1),
    committed_metadata=st.none() | st.text(max_size=3),
)
COMMITTED_TOPICS = st.builds(
    OffsetCommitRequestTopic,
    name=st.sampled_from(["a", "b" * 200]),
    topic_id=st.just(uuid.UUID(int=0)) | st.uuids(),
    partitions=st.lists(COMMITTED_PARTITIONS, max_size=3).map(tuple),
)


@given(st.lists(COMMITTED_TOPICS, max_size=3))
def test_the_offsets_of_a_request_are_encoded_and_replayed_like_single_ones(
    topics: list[OffsetCommitRequestTopic],
) -> None:
    commits = records.OffsetCommits("group", topics, 1_000)
    partitions = [(topic, partition) for topic in topics for partition in topic.partitions]
    read = {}
    for offset, (record, (topic, p)) in enumerate(zip(commits.records(), partitions, strict=True), 7):
        metadata = p.committed_metadata or ""
        value = OffsetCommitValue(p.committed_offset, p.committed_leader_epoch, metadata, 1_000, -1, topic.topic_id)
        single = records.offset_commit("group", topic.name, p.partition_index, value)
        assert (record.key, record.value) == (single.key, single.value)
        read[topic.name, p.partition_index] = structs.replace(value, record_offset=offset)
    assert commits.values(7) == read
