"""Downloads for readers yield to the threads that serve clients."""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from contextlib import suppress
from pathlib import Path

import pytest
import trio

from ottla._common.platform import IS_PLAIN
from ottla._objects.directory import DirectoryStore
from ottla._objects.store import ObjectMissing
from ottla.broker import threads
from ottla.broker.remote.bucket import LOW_PRIORITY_BYTES, Bucket
from tests.kit.waiting import wait_until

NORMAL = os.nice(0)
LOW = NORMAL if IS_PLAIN else min(NORMAL + 10, 19)


def test_only_long_ranges_are_read_at_low_priority(tmp_path: Path) -> None:
    store, long = DirectoryStore(tmp_path), (0, LOW_PRIORITY_BYTES)
    store.put("object", bytes(LOW_PRIORITY_BYTES))

    async def main() -> list[int]:
        downloads = Bucket(store, attempts=1, yields=True)
        reads = (downloads, long), (downloads, (0, 100)), (downloads, None), (Bucket(store), long)
        with trio.fail_after(60):
            with pytest.raises(ObjectMissing, match="other"):
                await downloads.get("other", len, long)
            return [await bucket.get("object", lambda _: os.nice(0), span) for bucket, span in reads]

    assert trio.run(main) == [LOW, NORMAL, NORMAL, NORMAL]


def test_the_threads_are_limited_and_end_when_idle(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(threads, "IDLE_S", 0.01)
    pool, release = threads.LowPriorityThreads(2), threading.Event()
    used: list[threading.Thread] = []

    def hang() -> None:
        used.append(threading.current_thread())
        release.wait(60)

    async def main() -> None:
        with trio.fail_after(60):
            async with trio.open_nursery() as nursery:
                for _ in range(5):
                    nursery.start_soon(pool.run, hang)
                await trio.to_thread.run_sync(wait_until, lambda: len(used) >= 2)
                nursery.cancel_scope.cancel()
            release.set()
            await trio.to_thread.run_sync(wait_until, lambda: not any(each.is_alive() for each in used))
            assert await pool.run(lambda: 7) == 7

    trio.run(main)
    assert len(used) == len(set(used)) == 2  # the cancelled calls that had not started never run


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has a nice value for each thread")
def test_a_broker_lowers_only_the_threads_of_obstore(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "ottla", "serve", "--host=127.0.0.1", "--port=0", f"--data-dir={tmp_path}/data"]
    command += ["--set=ottla.remote.storage.url=s3://lake/cluster"]
    environment = os.environ | {"AWS_ENDPOINT_URL": "http://127.0.0.1:1", "AWS_SKIP_SIGNATURE": "true"}
    log = tmp_path / "output"
    found: set[tuple[bool, int]] = set()
    with log.open("w") as output, subprocess.Popen(command, env=environment, stdout=output, stderr=output) as broker:
        try:
            wait_until(lambda: "bucket_unavailable" in log.read_text(), log.read_text)
            for thread in Path(f"/proc/{broker.pid}/task").iterdir():
                with suppress(OSError):  # an idle worker thread has ended
                    name = (thread / "comm").read_text()
                    if name.startswith(("tokio", "log-writer")) or int(thread.name) == broker.pid:
                        found.add((name.startswith("tokio"), os.getpriority(os.PRIO_PROCESS, int(thread.name))))
        finally:
            broker.kill()
    assert found == {(True, LOW), (False, NORMAL)}
