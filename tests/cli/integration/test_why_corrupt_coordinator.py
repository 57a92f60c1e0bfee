"""`ottla why` while a group coordinator cannot load its partition."""

from __future__ import annotations

import time
from collections.abc import Iterator

import pytest

from ottla.client import TopicPartition
from ottla.client.sync import Consumer
from ottla.testing.broker import BrokerProcess
from tests.kit.commands import Ottla, ottla  # noqa: F401
from tests.kit.wire import Wire


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    data_dir = tmp_path_factory.mktemp("damaged") / "data"
    settings = {"offsets.topic.num.partitions": "1"}
    with BrokerProcess(data_dir, settings=settings) as broker, Wire(broker.port) as wire:
        wire.create("t")
        with Consumer(broker.bootstrap_servers, group_id="g") as consumer:
            consumer.commit({TopicPartition("t", 0): 0})
    (segment,) = data_dir.glob("__consumer_offsets-0/*.log")
    segment.write_bytes(b"")
    with BrokerProcess(data_dir, settings=settings) as broker:
        yield broker.bootstrap_servers


@pytest.mark.slow
@pytest.mark.parametrize("subject", ["cluster", "group g"])
def test_why_names_the_corrupt_offsets_without_waiting_for_the_coordinator(
    ottla: Ottla,  # noqa: F811
    servers: str,
    subject: str,
) -> None:
    began_s = time.monotonic()
    ran = ottla("why", *subject.split(), "-b", servers, "--sample", "0s")
    assert time.monotonic() - began_s < 20  # a request to the coordinator is retried for 30 s
    assert ran.status == 1
    assert b"__consumer_offsets-0, offsets 0 to " in ran.out
    assert b"Put the segment back" in ran.out
