"""Console responsiveness: `python -m bench.console`. Needs `make compat-tools` and an idle host."""

from __future__ import annotations

import subprocess
import tempfile
import time
from pathlib import Path
from statistics import median

import psutil
from playwright.sync_api import Page

from ottla.client import NewTopic
from ottla.client.sync import Admin
from ottla.testing.broker import BrokerProcess
from tests.kit.browser import chromium
from tests.kit.console import serving
from tests.kit.operating import OTTLA

RUNS = 5
TOPICS = 5000
WATCHED_S = 20
FIRST_PAINT = """new Promise((resolve) => new PerformanceObserver((list) => {
  for (const entry of list.getEntriesByName("first-contentful-paint")) resolve(entry.startTime);
}).observe({ type: "paint", buffered: true }))"""
LONG_TASKS = """window.long = [];
new PerformanceObserver((list) => long.push(...list.getEntries().map((e) => e.duration)))
  .observe({ type: "longtask" })"""


def first_paint_ms(page: Page, url: str) -> float:
    page.goto(url)
    return float(page.evaluate(FIRST_PAINT))


def cpu_s(*processes: psutil.Process) -> float:
    return sum(sum(process.cpu_times()[:2]) for process in processes)


def dev_start(page: Page) -> tuple[float, float]:
    """Seconds from the start of `ottla dev` to the first paint, and CPU seconds until it names the console."""
    began_s = time.time()
    with subprocess.Popen([*OTTLA, "dev", "--port", "0"], stdout=subprocess.PIPE, text=True) as dev:
        assert dev.stdout is not None
        try:
            url = next(line for line in dev.stdout if line.startswith("console")).split()[-1]
            used_s = cpu_s(psutil.Process(dev.pid), *psutil.Process(dev.pid).children())
            return (first_paint_ms(page, url) + page.evaluate("performance.timeOrigin")) / 1000 - began_s, used_s
        finally:
            page.goto("about:blank")
            dev.terminate()
            dev.communicate()


def many_topics(page: Page, broker: BrokerProcess) -> None:
    with Admin(broker.bootstrap_servers) as admin:
        for first in range(0, TOPICS, 250):
            admin.topics.create([NewTopic(name=f"topic-{n:04}", partitions=1) for n in range(first, first + 250)])
    print(f"With {TOPICS} topics:")
    with serving("console", "-b", broker.bootstrap_servers) as url:
        (console,) = (child for child in psutil.Process().children() if "console" in child.cmdline())
        page.goto(f"{url}/topics")
        page.get_by_text("0 B", exact=True).first.wait_for()
        for path in ("/", "/topics", "/topics?sort=-size"):
            paints, costs = [], []
            for _ in range(RUNS):
                before_s = cpu_s(console)
                paints.append(first_paint_ms(page, url + path))
                costs.append((cpu_s(console) - before_s) * 1000)
            print(f"{path}: first paint {median(paints):.0f} ms (goal 300), console CPU {median(costs):.0f} ms")
        page.wait_for_timeout(500)
        page.evaluate(LONG_TASKS)
        processes = {"broker": psutil.Process(broker.pid), "console": console}
        before, began_s = {name: cpu_s(process) for name, process in processes.items()}, time.monotonic()
        page.wait_for_timeout(WATCHED_S * 1000)
        for name, process in processes.items():
            share = (cpu_s(process) - before[name]) / (time.monotonic() - began_s)
            print(f"with the list open, the {name} takes {share:.1%} of a core")
        page.keyboard.type("/topic-4999", delay=100)
        page.get_by_role("link", name="topic-4999").wait_for()
        print(f"browser tasks over 50 ms while it refreshed and filtered: {page.evaluate('long')}")


def main() -> None:
    with chromium() as browser, tempfile.TemporaryDirectory() as directory:
        page = browser.new_page(viewport={"width": 1200, "height": 800})
        seconds, used = zip(*(dev_start(page) for _ in range(RUNS)), strict=True)
        print(f"ottla dev to the first paint: {median(seconds):.2f} s (goal 2), CPU {median(used):.2f} s", flush=True)
        with BrokerProcess(Path(directory) / "data") as broker:
            many_topics(page, broker)
    print(f"load average: {psutil.getloadavg()[0]:.1f}")


if __name__ == "__main__":
    main()
