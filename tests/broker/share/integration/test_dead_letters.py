"""Records that a share group archives unprocessed reach its dead-letter topic, despite faults (KIP-1191)."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from ottla._native import build_batch, decode_batches
from ottla._protocol.messages.incremental_alter_configs import (
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
)
from ottla._protocol.versions import ApiKey
from ottla.client.sync import Admin
from ottla.errors import ErrorCode
from ottla.testing.broker import BrokerProcess
from tests.kit.sharer import ACCEPT, GROUP_CONFIGS, REJECT, Sharer, configure
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire

GROUP = "sharers"
SETTINGS = {"group.share.assignment.interval.ms": "0"}
Letter = tuple[bytes | None, bytes | None, dict[str, str]]


@pytest.fixture
def broker(tmp_path: Path) -> Iterator[BrokerProcess]:
    broker = BrokerProcess(tmp_path / "data", settings=SETTINGS).start()
    with Wire(broker.port) as wire:
        wire.create("t")
        wire.create_with("dlq.t", errors_deadletterqueue_group_enable="true")
        configure(wire, GROUP, share_auto_offset_reset="earliest", errors_deadletterqueue_topic_name="dlq.t")
        assert wire.produce("t", *(b"%d" % i for i in range(4))).error_code is ErrorCode.NONE
    yield broker
    broker.kill()


def letters(broker: BrokerProcess, count: int) -> list[Letter]:
    """Wait for the given number of dead letters."""
    deadline_s = time.monotonic() + 10
    found: list[Letter] = []
    with Wire(broker.port) as wire:
        while len(found) < count and time.monotonic() < deadline_s:
            batches = decode_batches(wire.fetch("dlq.t", len(found), max_wait_ms=500).records or b"")
            found += [
                (key, value, {name: (text or b"").decode() for name, text in headers})
                for batch in batches
                for offset, _, key, value, headers in batch.records
                if offset >= len(found)
            ]
    return found


def offsets(found: list[Letter]) -> list[int]:
    return [int(headers["__dlq.errors.offset"]) for _, _, headers in found]


def test_a_rejected_record_gets_a_dead_letter_as_kafka_writes_it(broker: BrokerProcess) -> None:
    with Sharer(broker, GROUP, "t") as member:
        assert member.fetch() == [(0, 3, 1)]
        assert member.acknowledge(1, 2, REJECT) is ErrorCode.NONE
        found = letters(broker, 2)
        assert offsets(found) == [1, 2]
        key, value, headers = found[0]
        assert (key, value) == (None, None)
        assert list(headers.items()) == [
            ("__dlq.errors.topic", "t"),
            ("__dlq.errors.partition", "0"),
            ("__dlq.errors.offset", "1"),
            ("__dlq.errors.group", GROUP),
            ("__dlq.errors.delivery.count", "1"),
            ("__dlq.errors.message", "Offset rejected by client."),
        ]
        with Wire(broker.port) as wire:
            configure(wire, GROUP, errors_deadletterqueue_copy_record_enable="true")
        assert member.acknowledge(3, 3, REJECT) is ErrorCode.NONE
        assert letters(broker, 3)[2][:2] == (None, b"3")


def test_records_that_expand_greatly_are_copied_in_several_writes(broker: BrokerProcess) -> None:
    batch = build_batch([(None, bytes(900_000), 0, ())] * 20, compression="zstd")
    with Wire(broker.port) as wire:
        configure(wire, GROUP, errors_deadletterqueue_copy_record_enable="true")
        assert wire.produce_batch("t", batch).error_code is ErrorCode.NONE
        with Sharer(broker, GROUP, "t") as member:
            assert member.fetch() == [(0, 23, 1)]
            assert member.acknowledge(4, 23, REJECT) is ErrorCode.NONE
            wait_until(lambda: wire.fetch("dlq.t").high_watermark >= 20)
    found = letters(broker, 20)
    assert (offsets(found), {len(value or b"") for _, value, _ in found}) == (list(range(4, 24)), {900_000})


def test_only_a_record_that_is_too_large_for_the_topic_loses_its_content(broker: BrokerProcess) -> None:
    with Wire(broker.port) as wire:
        wire.delete("dlq.t")
        wire.create_with("dlq.t", errors_deadletterqueue_group_enable="true", max_message_bytes="2000")
        configure(wire, GROUP, errors_deadletterqueue_copy_record_enable="true")
        assert wire.produce("t", bytes(3_000), b"after").error_code is ErrorCode.NONE
    with Sharer(broker, GROUP, "t") as member:
        assert member.fetch() == [(0, 5, 1)]
        assert member.acknowledge(3, 5, REJECT) is ErrorCode.NONE
    found = letters(broker, 3)
    assert (offsets(found), [value for _, value, _ in found]) == ([3, 4, 5], [b"3", None, b"after"])
    wait_until(lambda: "dead_letter_without_content" in broker.output_path.read_text())


def test_held_records_are_archived_once_the_group_has_no_dead_letter_topic(broker: BrokerProcess) -> None:
    with Wire(broker.port) as wire, Sharer(broker, GROUP, "t") as member:
        wire.delete("dlq.t")
        assert member.fetch() == [(0, 3, 1)]
        assert member.acknowledge(0, 3, REJECT) is ErrorCode.NONE
        wait_until(lambda: "dead_letters_not_written" in broker.output_path.read_text())
        configure(wire, GROUP, errors_deadletterqueue_topic_name="")
        with Admin(broker.bootstrap_servers) as admin:
            wait_until(lambda: list(admin.groups.share_offsets(GROUP).values()) == [4])
    wait_until(lambda: "share_records_discarded" in broker.output_path.read_text())


def test_a_record_is_held_until_its_dead_letter_is_written(broker: BrokerProcess) -> None:
    with Wire(broker.port) as wire:
        wire.delete("dlq.t")
        with Sharer(broker, GROUP, "t") as member:
            assert member.fetch() == [(0, 3, 1)]
            # The acknowledgement succeeds although the dead-letter topic is missing: the dead letter is written later.
            assert member.acknowledge(0, 0, REJECT) is ErrorCode.NONE
            assert member.acknowledge(1, 3, ACCEPT) is ErrorCode.NONE
        wait_until(lambda: "there is no topic dlq.t" in broker.output_path.read_text())
        broker.kill()
    broker.start()
    with Sharer(broker, GROUP, "t") as member:
        assert member.fetch(max_wait_ms=200) == []
        with Wire(broker.port) as wire:
            wire.create_with("dlq.t", errors_deadletterqueue_group_enable="true")
        found = letters(broker, 1)
        assert offsets(found) == [0]
        assert found[0][2]["__dlq.errors.message"] == "Offset rejected by client."


def test_an_unusable_topic_is_rejected(broker: BrokerProcess) -> None:
    with Wire(broker.port) as wire:
        wire.create_with("dlq.closed", errors_deadletterqueue_group_enable="false")
        wire.create("other")

        def outcome(topic: str) -> tuple[ErrorCode, str]:
            row = AlterableConfig(name="errors.deadletterqueue.topic.name", value=topic)
            resource = AlterConfigsResource(resource_type=GROUP_CONFIGS, resource_name=GROUP, configs=(row,))
            request = IncrementalAlterConfigsRequest(resources=(resource,))
            (found,) = wire.request(ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, request).responses
            return found.error_code, found.error_message or ""

        for topic, why in {
            "dlq.missing": "there is no topic dlq.missing",
            "dlq.closed": "errors.deadletterqueue.group.enable is not true",
            "other": "does not begin with 'dlq.'",
            "dlq.a b": "not legal",
            "__dlq": "internal",
        }.items():
            code, text = outcome(topic)
            assert code is ErrorCode.INVALID_CONFIG
            assert why in text
        assert outcome("") == (ErrorCode.NONE, "")
