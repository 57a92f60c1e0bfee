"""A restore with records that are invalid, or only resemble those of a registry."""

from __future__ import annotations

from pathlib import Path

import pytest

import ottla
from ottla._native import build_batch
from ottla.client.sync import Producer
from ottla.offline.restore import restore
from ottla.offline.restore_report import ServiceState
from tests.kit.buckets import DISKLESS, bucket_settings, newest_snapshot
from tests.kit.waiting import wait_until

SCHEMA_KEY = b'{"keytype":"SCHEMA","subject":"s","version":1,"magic":1}'


def test_a_restore_adds_no_record_to_a_topic_that_only_resembles_a_registrys(tmp_path: Path) -> None:
    bucket, keys = tmp_path / "bucket", [b'{"keytype":"rsa"}', b'["source",{"keytype":"SCHEMA"}]']
    with ottla.embedded(settings=bucket_settings(bucket)) as old, Producer(old.bootstrap_servers) as producer:
        old.create_topic("orders", configs=DISKLESS)
        old.create_topic("keys", configs={"ottla.backup.enable": "true"})
        for key in keys:
            producer.send_and_wait("keys", b'{"id":7}', key=key)
        wait_until(lambda: "keys" in newest_snapshot(bucket).topic_ids)
    assert restore(f"file://{bucket}", tmp_path / "new", at_ms=2**42).by_application == []
    with ottla.embedded(tmp_path / "new") as new:
        assert [record.key for record in new.records("keys")] == keys


@pytest.mark.parametrize("value", [b'{"id":1e999}', b'{"id":%d}' % 2**70, b"[" * 100_000, b"[]", None], ids=range(5))
def test_an_invalid_record_of_the_registry_does_not_stop_a_restore(value: bytes | None) -> None:
    state = ServiceState()
    state.note_schema_ids("_schemas", build_batch([(SCHEMA_KEY, each, 0, ()) for each in (b'{"id":7}', value)]))
    assert state.schema_ids == {"_schemas": 7}
