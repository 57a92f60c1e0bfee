"""examples/shop on a secured cluster: the revenue agrees to the cent through kills, a migration and a restore."""

from __future__ import annotations

import random
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest

from tests.kit.waiting import wait_until
from tests.systems.shop import PATIENCE_S, Shop, Traffic

pytestmark = pytest.mark.systems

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
            programs = ("api", "mailer", "reports", "connect", "registry")
            return draw.sample([crash_broker, *(partial(crash, name) for name in programs)], 6)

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
