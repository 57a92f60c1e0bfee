"""The built site in a browser: search, the layout at two widths, and no request to another host (`make test-site`)."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from typing import Final
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import Page

from scripts.docs.pages import ROOT
from tests.kit.browser import chromium
from tests.kit.waiting import wait_until

SITE: Final = ROOT / "target/docs/site"
TASKS: Final = {
    "backup": "backup.html",
    "kubernetes helm": "deployment.html",
    "enable TLS": "security.html",
    "prometheus metrics": "monitoring.html",
    "pytest fixture": "testing.html",
    "migrate from kafka": "migrate.html",
    "retention.ms": "reference/settings/topic.html",
    "disk full": "troubleshooting.html",
    "what is a consumer group": "concepts/consumer-groups.html",
    "rolling upgrade": "upgrades.html",
    "send_and_wait": "reference/python/producer.html",
    "reset offsets": "reference/commands/groups.html",
    "delete old messages": "concepts/topics.html",
    "read from the beginning again": "concepts/consumer-groups.html",
    "send json": "client.html",
    "connection refused": "troubleshooting.html",
    "change port": "operations.html",
    "password": "how-to.html",
    "add a user": "how-to.html",
    "duplicate messages": "how-to.html",
    "message too large": "troubleshooting.html",
    "CommitFailedException": "troubleshooting.html",
    "ottla why group": "reference/commands/why.html",
    "retriable": "reference/python/errors.html",
}
"""What a reader types, and the page that must be among the first three results."""
SAMPLES: Final = (
    "index.html",
    "start/tutorial.html",
    "concepts/replication.html",
    "security.html",
    "reference/python/producer.html",
    "reference/commands/topics.html",
    "reference/settings/broker.html",
    "reference/metrics.html",
)


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    assert SITE.exists(), "build the site first: python -m scripts.docs"
    command = [sys.executable, "-u", "-m", "http.server", "--bind", "127.0.0.1", "--directory", str(SITE), "0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as server:
        assert server.stdout is not None
        yield server.stdout.readline().partition("(")[2].partition(")")[0]
        server.terminate()


@pytest.fixture(scope="module")
def page(url: str) -> Iterator[Page]:
    faults: list[str] = []
    with chromium() as browser:
        one = browser.new_page(viewport={"width": 1400, "height": 900})
        one.set_default_timeout(120_000)
        one.on(
            "request", lambda request: None if request.url.startswith((url, "data:")) else faults.append(request.url)
        )
        one.on("pageerror", lambda error: faults.append(str(error)))
        yield one
    assert faults == []


def search(page: Page, query: str) -> list[str]:
    """Return the page of each result."""
    box, links = page.get_by_role("combobox"), page.get_by_role("option")
    box.fill("")
    wait_until(lambda: links.count() == 0)
    box.fill(query)
    found = wait_until(lambda: links.evaluate_all("links => links.map(link => link.href)"), query)
    return [urlsplit(link).path[1:] for link in found]


def test_search_finds_the_page_for_each_task(page: Page, url: str) -> None:
    page.goto(url)
    page.locator(".md-search__button").click()
    found = {query: search(page, query)[:3] for query in TASKS}
    print(*found.items(), sep="\n")
    assert {query: pages for query, pages in found.items() if TASKS[query] not in pages} == {}


@pytest.mark.parametrize(
    ("query", "plain"),
    [
        ("How do I purge a topic in Kafka?", "purge topic"),
        ("increasing partitions", "increase partition"),
        ("missing messages", "missing records"),
    ],
)
def test_search_ignores_the_wording(page: Page, url: str, query: str, plain: str) -> None:
    page.goto(url)
    page.locator(".md-search__button").click()
    assert search(page, query) == search(page, plain)


def test_a_result_highlights_the_query(page: Page, url: str) -> None:
    page.goto(url + "how-to.html?h=how+to+purge")
    assert page.locator("h3 mark").first.inner_text().lower().startswith("purg")


@pytest.mark.parametrize("width", [1400, 390])
def test_no_page_is_wider_than_the_window(page: Page, url: str, width: int) -> None:
    page.set_viewport_size({"width": width, "height": 900})
    for path in SAMPLES:
        page.goto(url + path)
        assert page.evaluate("document.documentElement.scrollWidth") <= width, path
