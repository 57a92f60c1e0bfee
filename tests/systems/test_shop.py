"""examples/shop on a secured cluster: the revenue agrees to the cent through kills, power cuts and a restore."""

from __future__ import annotations

import os
import random
import signal
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from unittest.mock import patch

import pytest

from ottla.client import LATEST, TopicPartition
from ottla.client.sync import Admin
from ottla.errors import KafkaError
from tests.kit.power import Disk
from tests.kit.seeds import soak_seeds
from tests.kit.waiting import wait_until
from tests.systems.shop import PATIENCE_S, PROGRAMS, Shop, Traffic

pytestmark = pytest.mark.systems

ALL_PROGRAMS = "api", "mailer", "reports", "connect", "registry"
CUTS = 50
"""With the default `SOAK_SECONDS` of 300."""
MIGRATION = "alter table orders alter amount type numeric(14, 2), add channel text not null default 'web'"


def run_shop(folder: Path, *, orders: int, seed: int, is_restored: bool) -> None:
    draw = random.Random(seed)
    with ExitStack() as stack:
        shop = Shop(folder, stack, is_diskless=is_restored)
        shop.deploy()
        traffic = Traffic(shop.api_port, seed, customers=max(20, orders // 200))

        def crash(*names: str) -> None:
            shop.kill(*names)
            shop.start(*names)

        def crash_broker() -> None:
            node = draw.choice(list(shop.cluster.nodes.values()))
            node.kill()
            node.start()

        def play(numbers: range, events: list[Callable[[], object]]) -> None:
            """Spread the events evenly over the orders, and then compare."""
            started_s = time.monotonic()
            with traffic.placing(numbers, callers=min(256, orders // 100)):
                for index, event in enumerate(events, 1):
                    due = numbers.start + index * len(numbers) // (len(events) + 1)
                    wait_until(
                        lambda due=due: shop.supervise() or traffic.placed >= due, shop.logs, timeout_s=2 * PATIENCE_S
                    )
                    event()
            revenue = shop.verify(traffic)
            print(f"{numbers.stop} orders: {sum(revenue.values())} everywhere, {time.monotonic() - started_s:.0f} s")

        def crashes() -> list[Callable[[], object]]:
            return draw.sample([crash_broker, *(partial(crash, name) for name in ALL_PROGRAMS)], 6)

        half = orders // 2
        play(range(half), [*crashes(), partial(shop.sql, MIGRATION), partial(crash, "connect")])
        play(range(half, orders), [shop.restore, *crashes()] if is_restored else [crash_broker])
        print(f"ended by themselves: {dict(shop.restarts)}")


@pytest.mark.light
@pytest.mark.slow
def test_a_short_day(tmp_path: Path) -> None:
    run_shop(tmp_path, orders=2_000, seed=0, is_restored=True)


@pytest.mark.soak
@pytest.mark.parametrize("is_restored", [True, False], ids=["diskless_with_a_restore", "on_disks"])
def test_a_long_day(tmp_path: Path, is_restored: bool, fresh_seed: int) -> None:
    run_shop(tmp_path, orders=200_000, seed=fresh_seed, is_restored=is_restored)


class PowerCuts:
    """The shop with a real file system for each broker, and one for the programs. PostgreSQL keeps its power."""

    def __init__(self, folder: Path, stack: ExitStack, *, brokers: int, seed: int) -> None:
        self._random = random.Random(seed)
        self._programs_disk = stack.enter_context(Disk(folder / PROGRAMS))
        self._disks = [stack.enter_context(Disk(folder / f"disk-{index}")) for index in range(brokers)]
        self.shop = Shop(folder, stack, is_diskless=False, brokers=brokers)
        for node, disk in zip(self.shop.cluster.nodes.values(), self._disks, strict=True):
            node.data_dir = disk.path / "data"
            node.settings["ottla.sync.enable"] = "true"  # a test's brokers sync nothing unless they are configured to
        self.shop.deploy()
        self._programs_disk.sync()
        with patch.dict(os.environ, OTTLA_CLIENT_CONFIG=str(self.shop.folder / "admin.properties")):
            self._admin = stack.enter_context(Admin())

    def _progress(self) -> tuple[int, int] | None:
        """Count the receipts, which the jobs write, and the updates of the revenue, which come through Streams."""
        self.shop.supervise()
        ends = {TopicPartition("revenue", index): LATEST for index in range(3)}
        with suppress(KafkaError, TimeoutError):
            updates = sum(end.offset for end in self._admin.offsets.list_offsets(ends, read_committed=True).values())
            return self.shop.sql("select count(*) from sent_receipts")[0][0], updates
        return None

    def wait_until_busy(self) -> None:
        """Wait until orders pass through all parts again, so that a cut finds work in flight in each."""
        receipts, updates = wait_until(self._progress, self.shop.logs, timeout_s=PATIENCE_S)

        def has_advanced() -> bool:
            progress = self._progress()
            return progress is not None and progress[0] > receipts and progress[1] > updates

        wait_until(has_advanced, self.shop.logs, timeout_s=PATIENCE_S, pause_s=0.2)

    def cut(self, programs: Sequence[str]) -> bool:
        """Cut the power of all brokers and of these programs at once. Return whether each disk lost its witness."""
        disks = [*self._disks, self._programs_disk] if programs else self._disks
        for disk in disks:
            disk.place_witness()
        time.sleep(self._random.uniform(0, 0.5))
        for node in self.shop.cluster.nodes.values():
            node.send_signal(signal.SIGKILL)
        self.shop.kill(*programs)
        for node in self.shop.cluster.nodes.values():
            node.kill()
        for disk in disks:
            disk.write_back(self._random)
        were_lost = [disk.cut() for disk in disks]
        self.shop.cluster.start()
        self.shop.start(*programs)
        return all(were_lost)


@pytest.mark.soak
@pytest.mark.parametrize("brokers", [1, 3], ids=["one_node", "three_nodes"])
def test_power_cuts_lose_no_order(tmp_path: Path, brokers: int, fresh_seed: int) -> None:
    """Every fifth cut also takes the programs, which need much longer to start than a broker."""
    wanted, cuts = len(soak_seeds(0, CUTS)), 0
    with ExitStack() as stack:
        power = PowerCuts(tmp_path, stack, brokers=brokers, seed=fresh_seed)
        traffic = Traffic(power.shop.api_port, fresh_seed, customers=20)
        started_s = time.monotonic()
        with traffic.placing(range(1 << 30), callers=4, pause_s=0.03):
            for attempt in range(2 * wanted):
                power.wait_until_busy()
                cuts += power.cut(ALL_PROGRAMS if attempt % 5 == 1 else ())
                print(f"{cuts} cuts, {traffic.placed} orders, {time.monotonic() - started_s:.0f} s", flush=True)
                if cuts == wanted:
                    break
            traffic.close()
        assert cuts == wanted, "another program keeps syncing the disks"
        power.shop.verify(traffic)
        print(f"ended by themselves: {dict(power.shop.restarts)}")
