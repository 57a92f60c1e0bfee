"""The workers of `bench.jobs`. Each completed job appends one byte to the file `$DONE`.

`python -m bench.workers ottla|redis PORT QUEUE` takes one job at a time.
"""

from __future__ import annotations

import json
import os
import sys
from dataclasses import dataclass
from typing import Any

import redis

from ottla.client import Topic
from ottla.client.sync import ShareConsumer


@dataclass
class Email:
    to: str
    template: str


def complete(_: object) -> None:
    with open(os.environ["DONE"], "ab", buffering=0) as done:
        done.write(b"x")


def ottla_worker(port: int, queue: str) -> None:
    with ShareConsumer(f"127.0.0.1:{port}", topic=Topic(queue, Email, format="json")) as worker:
        worker.run(lambda job: complete(job.value), concurrency=1)


def redis_worker(port: int, queue: str) -> None:
    client, name = redis.Redis(port=port), str(os.getpid())
    while True:
        streams: Any = client.xreadgroup(queue, name, {queue: ">"}, count=1, block=500)
        for _, ((job_id, fields),) in streams:
            complete(Email(**json.loads(fields[b"job"])))
            client.xack(queue, queue, job_id)


if __name__ == "__main__":
    {"ottla": ottla_worker, "redis": redis_worker}[sys.argv[1]](int(sys.argv[2]), sys.argv[3])
