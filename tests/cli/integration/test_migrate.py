"""`ottla migrate` between two brokers. tests/systems/test_apache_kafka.py adds a real Kafka, and kills."""

from __future__ import annotations

from pathlib import Path

import pytest

import ottla
from ottla.client import ResourceType
from ottla.client.sync import Admin, Producer
from tests.kit.migration import fill, migrate, unread, write
from tests.kit.waiting import wait_until


def test_a_record_that_fits_its_topic_only_when_compressed(tmp_path: Path) -> None:
    with ottla.embedded() as one, ottla.embedded() as two:
        with Producer(one.bootstrap_servers, compression_type="gzip") as producer:
            producer.send_and_wait("large", bytes(2_000_000))
        assert "--to-config" in migrate(one.bootstrap_servers, two.bootstrap_servers)
        (file := tmp_path / "target.properties").write_text("compression.type=gzip")
        assert migrate(one.bootstrap_servers, two.bootstrap_servers, "--to-config", str(file))["records"] == 1


@pytest.mark.slow
def test_records_settings_and_groups_move_and_a_second_run_resumes() -> None:
    with ottla.embedded() as one, ottla.embedded() as two, Admin(two.bootstrap_servers) as admin:
        fill(old := one.bootstrap_servers)
        new = two.bootstrap_servers
        assert migrate(old, new, "--dry-run")["topics"] == ["orders"]
        assert admin.topics.list_topics() == []
        assert migrate(old, new) == {"records": 57, "topics": ["orders"], "groups": ["billing"], "active_groups": []}
        write(old, range(60, 90))
        assert migrate(old, new)["records"] == 30
        wait_until(lambda: len(unread(new)) >= 87, "the last commit's markers are not written")
        assert unread(new) == unread(old) != unread(old, "billing") == unread(new, "billing")
        assert admin.configs.describe(ResourceType.TOPIC, "orders", keys=["retention.ms"])[0].value == "-1"
        assert "already has records in orders" in migrate(new, old)
        assert "the same cluster" in migrate(old, old)
        admin.topics.delete("orders")
        wait_until(lambda: "orders" not in [view.name for view in admin.topics.list_topics()], "it is still there")
        assert migrate(old, new)["records"] == 87
