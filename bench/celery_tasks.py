"""Empty Celery tasks per second, on Ottla and on Redis (`redis-server`). `python -m bench.celery_tasks`.

One worker with default settings and two processes. In `backlog`, it completes tasks that were sent before. In `live`,
one process sends while it runs. The sides alternate, and medians are compared.
"""

from __future__ import annotations

import argparse
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from contextlib import ExitStack
from pathlib import Path
from statistics import median

import psutil
from celery import Celery

from bench.queues import Redis
from bench.servers import Ottla, Server, process_cpu_seconds

WORKER = """
import os, celery
app = celery.Celery(broker=os.environ["URL"])
app.conf.task_acks_late = bool(os.environ["ACKS_LATE"])
done = os.open(os.environ["DONE"], os.O_WRONLY | os.O_APPEND)
@app.task(name="empty")
def empty():
    os.write(done, b"x")
"""


class Side:
    def __init__(self, stack: ExitStack, server: Server, options: argparse.Namespace) -> None:
        self.server, url = stack.enter_context(server), f"{server.name.lower()}://{server.bootstrap}"
        self._done = server.directory / "done"
        self._done.touch()
        (server.directory / "tasks.py").write_text(WORKER)
        self._app = Celery(broker=url, set_as_current=False)
        command = [sys.executable, "-m", "celery", "-q", "-A", "tasks", "worker", "-c", "2", "-P", options.pool]
        environment = os.environ | {"URL": url, "DONE": str(self._done), "ACKS_LATE": "1" * options.acks_late}
        self._worker = subprocess.Popen(command, cwd=server.directory, env=environment, start_new_session=True)
        stack.callback(self._worker.wait)
        stack.callback(os.killpg, self._worker.pid, signal.SIGKILL)
        self.figures: dict[tuple[str, str], list[float]] = defaultdict(list)

    def _cpu_s(self) -> dict[str, float]:
        workers = [self._worker.pid, *(child.pid for child in psutil.Process(self._worker.pid).children())]
        parts = {"server": [self.server.process.pid], "sender": [os.getpid()], "worker": workers}
        return {part: sum(map(process_cpu_seconds, pids)) for part, pids in parts.items()}

    def run(self, case: str, count: int) -> None:
        target, before = self._done.stat().st_size + count, self._cpu_s()
        if case == "backlog":
            os.killpg(self._worker.pid, signal.SIGSTOP)
        began_s = time.monotonic()
        for _ in range(count):
            self._app.send_task("empty")
        if case == "backlog":
            os.killpg(self._worker.pid, signal.SIGCONT)
            began_s = time.monotonic()
        while self._done.stat().st_size < target:
            if time.monotonic() > began_s + 60 + count / 20:
                raise RuntimeError(f"{self.server.name}: the tasks were not all completed")
            time.sleep(0.01)
        self.figures[case, "tasks/s"].append(count / (time.monotonic() - began_s))
        for part, spent_s in self._cpu_s().items():
            self.figures[case, f"{part} µs"].append((spent_s - before[part]) / count * 1e6)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--count", type=int, default=2000, help="Tasks per round.")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--pool", default="prefork")
    parser.add_argument("--acks-late", action="store_true")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="ottla-bench-") as directory, ExitStack() as stack:
        sides = [Side(stack, kind(Path(directory, kind.name)), options) for kind in (Ottla, Redis)]
        for side in sides:
            side.run("warming", 200)
        for case in "backlog", "live":
            for _ in range(options.rounds):
                for side in sides:
                    side.run(case, options.count)
            for side in sides:
                row = (f"{name} {median(runs):5.0f}" for (of, name), runs in side.figures.items() if of == case)
                print(f"{case:8} {side.server.name:6}", *row, sep="  ")
            ours, theirs = (median(side.figures[case, "tasks/s"]) for side in sides)
            print(f"{case:8} Ottla / Redis: {ours / theirs:.2f} (goal 1)", flush=True)
    print(f"load average {os.getloadavg()[0]:.1f}")


if __name__ == "__main__":
    main()
