"""The deletion of write-ahead logs."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from ottla._objects.directory import DirectoryStore
from ottla.broker.metadata.core.image import EMPTY_IMAGE
from ottla.broker.remote import janitor
from ottla.broker.remote.bucket import Bucket
from ottla.broker.remote.core.layout import wal_key
from ottla.broker.remote.core.wal import encode_directory


def test_a_brokers_closed_log_is_deleted_although_it_has_no_new_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(janitor, "SWEEP_PAUSE_S", 0.01)
    store = DirectoryStore(tmp_path)
    metadata: Any = SimpleNamespace(node_id=1, image=EMPTY_IMAGE)

    async def wait_for_logs(*names: str) -> None:
        while [found.key for found in store.list("wal")] != [wal_key(name, 0) for name in names]:  # noqa: ASYNC110
            await trio.sleep(0.01)

    async def main() -> None:
        cleaner = janitor.Janitor(Bucket(store), metadata, delete_delay_ms=0)
        cleaner.own_wal = "1-current"
        for name in ("1-current", "1-earlier"):
            store.put(wal_key(name, 0), encode_directory([]))
        with trio.fail_after(20):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(cleaner.run)
                await wait_for_logs("1-current")
                cleaner.collect_later("1-current")
                await wait_for_logs()
                nursery.cancel_scope.cancel()

    trio.run(main)
