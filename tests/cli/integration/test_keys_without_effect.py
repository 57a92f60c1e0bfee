"""Dynamic keys that are stored without effect are named by `ottla configs set` and in the broker's log."""

from __future__ import annotations

from pathlib import Path

from ottla.broker.config import BROKER_KEYS, UpdateMode
from ottla.testing.broker import BrokerProcess
from tests.kit.commands import Ottla, ottla
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire

__all__ = ["ottla"]


def test_each_key_is_named(ottla: Ottla, data_dir: Path) -> None:
    changes = [
        ("broker", "1", key.name, key.default or "x")
        for key in BROKER_KEYS.values()
        if not key.honoured and key.mode is not UpdateMode.READ_ONLY
    ]
    assert len(changes) > 30
    changes += [
        ("broker", "", "num.io.threads", "16"),
        ("broker", "1", "listener.name.plaintext.ssl.protocol", "TLSv1.3"),
        ("broker", "1", "log.retention.mss", "5"),
        ("topic", "topic", "preallocate", "true"),
    ]
    with BrokerProcess(data_dir) as broker, Wire(broker.port) as wire:
        wire.create("topic")
        for kind, name, key, value in changes:
            ran = ottla("configs", "set", kind, name, f"{key}={value}", "-b", broker.bootstrap_servers)
            assert (ran.status, ran.err) == (0, f"ottla: {key} is stored, but has no effect in Ottla\n")
        both = "log.retention.ms=5000", "background.threads=11"
        ran = ottla("configs", "set", "broker", "1", *both, "--json", "-b", broker.bootstrap_servers)
        assert ran.json["without_effect"] == ["background.threads"]
        assert not ottla("configs", "set", "broker", "1", "log.retention.ms=6000", "-b", broker.bootstrap_servers).err

        expected = [f"resource={kind}:{name or '<default>'} keys={key}" for kind, name, key, _ in changes]
        expected.append("resource=broker:1 keys=background.threads")

        def logged() -> list[str]:
            lines = broker.output_path.read_text().splitlines()
            return [rest for line in lines if (rest := line.partition("WARNING configurations_without_effect ")[2])]

        wait_until(lambda: logged() == expected, logged, timeout_s=10)
