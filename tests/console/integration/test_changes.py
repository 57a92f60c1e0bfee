"""The console's forms that reset offsets, and delete groups and topics."""

from __future__ import annotations

import html
import re

import httpx
import pytest

import ottla
from tests.kit.console import fill, serving
from tests.kit.waiting import wait_until


@pytest.mark.slow
def test_a_reset_sets_what_its_preview_shows_and_deletions_take_only_what_they_name() -> None:
    def preview(to: str) -> str:
        def offsets() -> re.Match[str] | None:
            page = console.get("/groups/billing/offsets", params={"to": to}).text
            return re.search(r'name="offsets" value="(\S+ \S+)"', page)

        return html.unescape(wait_until(offsets)[1])  # until the console has polled both partitions

    def committed() -> list[int]:
        return [each.offset for _, each in sorted(broker.admin.offsets.committed("billing").items())]

    with ottla.embedded() as broker:
        fill(broker.bootstrap_servers)
        with (
            serving("console", "-b", broker.bootstrap_servers) as url,
            httpx.Client(base_url=url, timeout=60, headers={"hx-request": "true"}) as console,
        ):
            for to, offset in ("earliest", 0), ("latest", 60), ("-3", 7), ("999", 60), ("-2h", 0), ("-1m", 60):
                assert sorted(preview(to).split()) == [f"orders:0:{offset}", f"orders:1:{offset}"], to
            assert console.post("/groups/billing/offsets", data={"offsets": "orders:0:1 orders:1"}).is_error
            assert committed() == [10, 10]
            form = {"offsets": preview("+5")}
            wait_until(lambda: console.post("/groups/billing/offsets", data=form).is_success)
            assert committed() == [15, 15]
            # A post is repeated, because the console times out on a busy host.
            wait_until(lambda: console.post("/groups/billing/delete") and not broker.admin.groups.list_groups())
            wait_until(lambda: console.post("/topics/odd/delete") and len(broker.admin.topics.list_topics()) < 3)
            assert {view.name for view in broker.admin.topics.list_topics()} == {"orders", "payments"}
