"""Brokers that share an event loop."""

from __future__ import annotations

from pathlib import Path

import trio

from ottla.broker.node import Server
from tests.kit.wire import Wire


def test_two_brokers_in_one_event_loop_are_independent(tmp_path: Path) -> None:
    def settings(name: str) -> dict[str, str]:
        return {"log.dirs": str(tmp_path / name), "listeners": "PLAINTEXT://127.0.0.1:0"}

    def use(port: int, topic: str) -> None:
        with Wire(port) as wire:
            wire.create(topic)
            for number in range(20):
                wire.produce(topic, b"%d" % number)
            assert len(wire.values(topic)) == 20

    async def main() -> None:
        with trio.fail_after(60):
            async with trio.open_nursery() as nursery:
                one, other = Server(settings("one")), Server(settings("other"))
                ports = [(await nursery.start(server.run)).port for server in (one, other)]
                async with trio.open_nursery() as users:
                    for port, topic in zip(ports, ("of-one", "of-other"), strict=True):
                        users.start_soon(trio.to_thread.run_sync, use, port, topic)
                one.stop()
                await one.wait_stopped()
                await trio.to_thread.run_sync(use, ports[1], "afterwards")
                other.stop()

    trio.run(main)
