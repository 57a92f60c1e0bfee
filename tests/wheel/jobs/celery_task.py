"""Send a task to the broker of the first argument, and get its result from a worker."""

import subprocess
import sys

from celery import Celery

app = Celery("celery_task", backend="rpc://")


@app.task(name="add", acks_late=True)
def add(first: int, second: int) -> int:
    return first + second


if __name__ == "__main__":
    app.conf.broker_url = url = f"ottla://{sys.argv[1]}"
    options = ["--pool=solo", "--without-mingle", "--without-gossip"]
    with subprocess.Popen(
        ["celery", f"--workdir={sys.path[0]}", "-A", "celery_task", "-b", url, "worker", *options]
    ) as worker:
        try:
            assert add.delay(2, 3).get(timeout=120) == 5
        finally:
            worker.terminate()
