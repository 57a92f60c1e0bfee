"""A worker process whose jobs say what to do: `python -m tests.kit.queue_worker SERVERS QUEUE LOG`.

A job is `NUMBER KIND`. The log gets a line `EVENT NUMBER ATTEMPT UNIX_MS` when an attempt starts, and when it is done.
"""

from __future__ import annotations

import os
import signal
import sys
import time

from ottla.client import ConsumerRecord
from ottla.client.sync import ShareConsumer

CONCURRENCY = 8
LOCK_S = 10
SLEEPS_S = {"slow": 0.3, "long": 2.5 * LOCK_S}


def main(servers: str, queue: str, path: str) -> None:
    log = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT)

    def handle(record: ConsumerRecord) -> None:
        number, kind = (record.value or b"").decode().split()
        attempt = consumer.delivery_count(record)
        os.write(log, f"start {number} {attempt} {time.time_ns() // 1_000_000}\n".encode())
        if kind == "killing":
            os.kill(os.getpid(), signal.SIGKILL)
        if kind == "failing" or (kind == "flaky" and attempt < 3):
            raise RuntimeError(f"job {number} fails")
        time.sleep(SLEEPS_S.get(kind, 0))
        os.write(log, f"done {number} {attempt} {time.time_ns() // 1_000_000}\n".encode())

    with ShareConsumer(servers, group_id=queue) as consumer:
        consumer.subscribe(queue)
        consumer.run(handle, concurrency=CONCURRENCY)


if __name__ == "__main__":
    main(*sys.argv[1:])
