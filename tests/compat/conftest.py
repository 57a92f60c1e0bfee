"""Fixtures for tests of third-party clients, and a record of what passed for docs/compatibility.md.

Every module tests one client and names it in `CLIENT` (name, version or a callable that returns it). The first line of
a test's docstring is its entry in the table of clients.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Iterator
from functools import cache
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

from ottla.testing.broker import BrokerProcess
from tests.compat import batteries
from tests.compat.tools import JavaTools
from tests.kit.buckets import storage_settings

HERE = Path(__file__).parent
TOOLS = HERE.parents[1] / ".tools"
RESULTS = TOOLS / "compat-results.json"

_found: dict[str, dict[str, Any]] = {}
"""By client: its version, and the outcome of every phrase of the table."""


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if item.path.is_relative_to(HERE):
            item.add_marker(pytest.mark.compat)
            item.add_marker(pytest.mark.filterwarnings("default"))  # ignore third-party deprecations


@cache
def version_of(client: tuple[str, str | Callable[[], str]]) -> str:
    _, version = client
    return version() if callable(version) else version


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> Iterator[None]:
    report = yield
    client = getattr(getattr(item, "module", None), "CLIENT", None)
    if client is not None and (report.when == "call" or report.outcome != "passed"):
        phrase = getattr(item, "callspec", None) and item.callspec.params.get("check")
        phrase = phrase or (item.function.__doc__ or item.name).strip().splitlines()[0].rstrip(".")
        report.user_properties.append(("client", [client[0], version_of(client), phrase]))
    return report


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    """Record an outcome. With xdist, the controller process receives the reports of all workers."""
    for key, value in report.user_properties:
        if key == "client":
            name, version, phrase = value
            outcomes = _found.setdefault(name, {"version": version, "outcomes": {}})["outcomes"]
            if outcomes.get(phrase) != "failed":  # variants of a test share one entry, and any failure wins
                outcomes[phrase] = report.outcome


def pytest_sessionfinish(session: pytest.Session) -> None:
    """Save the outcomes, including earlier ones of tests that did not run this time."""
    if os.environ.get("OTTLA_COMPAT_STORAGE"):
        return
    if not _found or hasattr(session.config, "workerinput") or os.environ.get("OTTLA_COMPAT_BOOTSTRAP"):
        return
    known = json.loads(RESULTS.read_text()) if RESULTS.exists() else {}
    for name, found in _found.items():
        before = known.get(name, {"outcomes": {}})["outcomes"]
        known[name] = found | {"outcomes": before | found["outcomes"]}
    RESULTS.parent.mkdir(exist_ok=True)
    RESULTS.write_text(json.dumps(known, indent=1) + "\n")


@pytest.fixture(scope="session")
def bootstrap(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Yield a broker for this process, or OTTLA_COMPAT_BOOTSTRAP (an Apache Kafka, to validate the tests)."""
    if named := os.environ.get("OTTLA_COMPAT_BOOTSTRAP"):
        yield named
        return
    directory = tmp_path_factory.mktemp("compat")
    with BrokerProcess(directory / "data", settings=storage_settings(directory)) as broker:
        yield broker.bootstrap_servers


@pytest.fixture
def mortal(tmp_path: Path) -> Iterator[BrokerProcess]:
    """A dedicated broker that the test may kill."""
    if os.environ.get("OTTLA_COMPAT_BOOTSTRAP"):
        pytest.skip("the named broker is not ours to kill")
    with BrokerProcess(tmp_path / "data", settings=storage_settings(tmp_path)) as broker:
        yield broker


@pytest.fixture
def unique() -> Callable[[str], str]:
    """A factory of names that no other test uses."""
    run = uuid4().hex[:8]
    return lambda stem: f"{stem}-{run}"


@pytest.fixture(scope="module")
def tools() -> Iterator[JavaTools]:
    with JavaTools() as running:
        yield running


@pytest.fixture(scope="module")
def outcomes(request: pytest.FixtureRequest, bootstrap: str) -> dict[str, str]:
    """The outcome of each check of the battery that the module's `COMMAND` runs."""
    return batteries.run(*request.module.COMMAND, bootstrap)
