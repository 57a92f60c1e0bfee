"""The console, the CLI and the metrics show a read-only copy's lag, and never take a dead command for lag 0."""

from __future__ import annotations

import re
import urllib.request
from collections.abc import Iterator

import pytest

from ottla._common import mirrors
from ottla.testing.broker import EmbeddedBroker
from ottla.testing.cluster import free_ports
from tests.kit.commands import Ottla
from tests.kit.commands import ottla as command  # noqa: F401
from tests.kit.console import serving
from tests.kit.mirroring import Copy
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire


@pytest.fixture(scope="module")
def port() -> int:
    return free_ports(1)[0]


@pytest.fixture(scope="module")
def broker(port: int) -> Iterator[EmbeddedBroker]:
    with EmbeddedBroker(settings={"ottla.http.listeners": f"http://127.0.0.1:{port}"}) as running:
        yield running


def read(url: str) -> str:
    with urllib.request.urlopen(url, timeout=60) as page:
        return str(page.read().decode())


@pytest.mark.slow
def test_the_lag_is_shown_with_its_age(
    broker: EmbeddedBroker,
    wire: Wire,
    port: int,
    command: Ottla,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def findings(*words: str) -> list[tuple[str, str]]:
        return [(each["severity"], each["what"]) for each in command("why", *words, "--sample=0", "--json", *at).json]

    def metrics() -> dict[str, list[float]]:
        page = read(f"http://127.0.0.1:{port}/metrics")
        return {name: [float(value)] for name, value in re.findall(r"^ottla_mirror_(\w+)\S* (\S+)$", page, re.M)}

    copy, at = Copy(wire, "orders").create(), ("-b", broker.bootstrap_servers)
    assert findings("topic", "orders") == [("warning", "orders is a read-only copy: lag unknown, not reported yet")]
    assert metrics() == {"stalled_partitions": [1]}

    copy.report(source_end_offset=1500, copied_offset=300)
    assert findings("cluster") == []
    assert b"1,200 offsets behind, reported" in command("topics", "list", *at).out
    described = command("topics", "describe", "orders", "--json", *at)
    assert (described.json[0]["lag"], "orders is a read-only copy" in described.err) == (1200, True)
    assert (metrics()["lag_offsets"], metrics()["stalled_partitions"]) == ([1200], [0])
    with serving("console", *at) as url:
        wait_until(lambda: "read-only · lag 1,200" in read(f"{url}/topics"))
        assert "1,200 offsets behind, reported" in read(f"{url}/topics/orders")

    copy.report(source_end_offset=1500, copied_offset=1500)
    monkeypatch.setattr(mirrors, "REPORT_AGE_MAX_MS", -1)
    assert findings("cluster") == [("warning", "No migration reports on 1 read-only topic")]
    assert command("topics", "describe", "orders", "--json", *at).json[0]["lag"] is None
    assert metrics().keys() == {"report_age_seconds", "stalled_partitions"}
    copy.report(error="the source was truncated")
    assert findings("topic", "orders:0")[0] == ("bad", "The copy of orders-0 has stopped")

    copy.promote()
    assert (findings("cluster"), metrics()) == ([], {"stalled_partitions": [0]})
    assert "lag" not in command("topics", "describe", "orders", "--json", *at).json[0]
