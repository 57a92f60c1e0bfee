"""The metadata records against a log that Apache Kafka 4.3.1 wrote."""

from __future__ import annotations

import uuid

import pytest

from ottla.broker.metadata.core.records import (
    RECORD_TYPES,
    BrokerRegistrationChangeRecord,
    ConfigRecord,
    MalformedRecord,
    NoOpRecord,
    PartitionRecord,
    TopicRecord,
    decode_record,
    encode_record,
)
from tests.kit.metadata_log import KAFKAS_LOG, KAFKAS_RECORDS, values_in

LEVELS = (33, 30, 29, 22, 16, 7)
"""Levels of metadata.version between which the record formats differ."""


def test_kafkas_own_metadata_log_is_read_and_written_back_to_the_same_bytes() -> None:
    kinds = set()
    for value in values_in(KAFKAS_LOG.read_bytes()):
        record = decode_record(value)
        kinds.add(type(record).__name__)
        assert encode_record(record) == value, record
    assert kinds >= {
        "RegisterBrokerRecord",
        "RegisterControllerRecord",
        "BrokerRegistrationChangeRecord",
        "TopicRecord",
        "PartitionRecord",
        "PartitionChangeRecord",
        "RemoveTopicRecord",
        "ConfigRecord",
        "FeatureLevelRecord",
        "ProducerIdsRecord",
        "BeginTransactionRecord",
        "EndTransactionRecord",
        "NoOpRecord",
    }


def test_the_values_of_kafkas_log_are_understood() -> None:
    records = [decode_record(value) for value in values_in(KAFKAS_LOG.read_bytes())]
    topics = [record.name for record in records if isinstance(record, TopicRecord)]
    assert topics == ["a", "orders", "manual", "orders2", "manual2"]
    configs = [record for record in records if isinstance(record, ConfigRecord)]
    assert ConfigRecord(resource_type=2, resource_name="orders", name="cleanup.policy", value="compact") in configs
    assert ConfigRecord(resource_type=2, resource_name="a", name="retention.ms", value=None) in configs


@pytest.mark.parametrize(("kind", "version", "value"), KAFKAS_RECORDS)
def test_every_version_is_read_and_written_back_at_its_level(kind: str, version: str, value: str) -> None:
    record = decode_record(bytes.fromhex(value))
    assert type(record).__name__ == kind
    written = {encode_record(record, level).hex() for level in LEVELS}
    # Kafka writes version 0 of RegisterBrokerRecord at no metadata version that it still supports.
    assert value in written or (kind, version) == ("RegisterBrokerRecord", "0")


def test_optional_fields_round_trip() -> None:
    partition = PartitionRecord(
        partition_id=3,
        topic_id=uuid.UUID(int=7),
        replicas=(1, 2, 3),
        isr=(1,),
        removing_replicas=(2,),
        adding_replicas=(3,),
        leader=1,
        leader_epoch=4,
        partition_epoch=9,
        directories=(None, uuid.UUID(int=1), uuid.UUID(int=2)),
        leader_recovery_state=1,
        eligible_leader_replicas=(2,),
        last_known_elr=(),
    )
    change = BrokerRegistrationChangeRecord(broker_id=1, broker_epoch=2, log_dirs=(uuid.UUID(int=9),))
    for record in (partition, change):
        assert decode_record(encode_record(record)) == record


def test_every_record_type_has_a_unique_key() -> None:
    assert all(cls.__api_key__ == key for key, cls in RECORD_TYPES.items())
    assert len(RECORD_TYPES) == 27


@pytest.mark.parametrize(
    "value",
    [
        b"",
        b"\x01",
        b"\x00\x14\x00\x00",
        b"\x01\x63\x00\x00",
        b"\x01\x14\x05\x00",
        b"\x01\x14\x00",
        b"\x01\x14\x00\x00\x00",
        b"\x01\x02\x00\xff\xff\xff\xff\xff\xff\xff",
        b"\x01\x80\x01\x00",
    ],
)
def test_invalid_bytes_are_rejected(value: bytes) -> None:
    with pytest.raises(MalformedRecord):
        decode_record(value)


def test_corruption_never_raises_another_error_type() -> None:
    for value in values_in(KAFKAS_LOG.read_bytes()):
        for cut in range(len(value)):
            with pytest.raises(MalformedRecord):
                decode_record(value[:cut])
    assert decode_record(encode_record(NoOpRecord())) == NoOpRecord()
