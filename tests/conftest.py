"""Shared test setup: environment, distribution over worker processes, and Hypothesis settings."""

from __future__ import annotations

import gc
import logging
import os
import secrets
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Final

import pytest
from hypothesis import HealthCheck, settings
from xdist.remote import Producer
from xdist.scheduler import LoadScopeScheduling

from tests.kit.thresholds import Limits

if TYPE_CHECKING:  # tests/wheel runs without Ottla in its own environment
    from ottla.testing.broker import EmbeddedBroker
    from tests.kit.wire import Wire

# Disable Hypothesis's deadline and its too_slow health check, because both depend on the load of the host.
# On GitHub, it would try the same examples in every run.
settings.register_profile("shared", deadline=None, derandomize=False, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("shared")

ORDER: Final = ("systems", "compat", "wheel", "integration", "simulation", "properties", "golden", "streams", "arch")
"""Kinds of tests, longest first. Unit tests come last and fill the gaps."""

TERMINAL_VARIABLES: Final = ("COLUMNS", "LINES", "FORCE_COLOR", "NO_COLOR", "PY_COLORS", "GITHUB_ACTIONS")
"""Environment variables that change the output of Rich and Typer."""

APART: Final = "golden"
"""These tests are independent of each other, and each worker has a dedicated broker for them."""


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    """Seed Hypothesis, and reset the state that tests and their subprocesses would inherit from the parent process."""
    config.option.hypothesis_seed = config.getoption("hypothesis_seed", None) or os.environ.get("SOAK_SEED")
    for name in ("OTTLA_BOOTSTRAP_SERVER", "OTTLA_CLIENT_CONFIG", "OTTLA_REGISTRY_URL", *TERMINAL_VARIABLES):
        os.environ.pop(name, None)
    os.environ.setdefault("TEST_OTTLA_SKIP_SYNCS", "1")
    # A script's `&` ignores SIGINT and SIGQUIT, and nohup ignores SIGHUP. A child process inherits ignored signals, but
    # not handlers.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    for number in (signal.SIGHUP, signal.SIGQUIT, signal.SIGTERM):
        if signal.getsignal(number) is signal.SIG_IGN:
            signal.signal(number, lambda *_: None)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())


@pytest.fixture(autouse=True)
def _own_logging() -> Iterator[None]:
    """Undo the logging setup of a command that a test has run in this process."""
    levels = {logger: logger.level for logger in map(logging.getLogger, (None, "ottla", "httpx", "httpcore", "hpack"))}
    yield
    logging.root.handlers[:] = [one for one in logging.root.handlers if type(one).__module__ != "ottla._common.logs"]
    for logger, level in levels.items():
        logger.setLevel(level)


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EmbeddedBroker]:
    """A broker with default settings, shared by the tests of a module."""
    from ottla.testing.broker import EmbeddedBroker

    with EmbeddedBroker(tmp_path_factory.mktemp("data") / "d") as running:
        yield running


@pytest.fixture
def wire(broker: EmbeddedBroker) -> Iterator[Wire]:
    """A connection to `broker`."""
    from tests.kit.wire import Wire

    with Wire(broker.port) as connected:
        yield connected


@pytest.fixture
def data_dir(tmp_path: Path) -> Path:
    return tmp_path / "data"


@pytest.fixture(params=["lowered", pytest.param("real", marks=pytest.mark.soak)])
def limits(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Limits:
    """Runs a test with lowered constants, and in `make soak` with the real ones."""
    return Limits(monkeypatch, is_real=request.param == "real")


@pytest.fixture
def fresh_seed(request: pytest.FixtureRequest, capsys: pytest.CaptureFixture[str]) -> int:
    """A new seed for a soak test, printed even if the test passes or hangs. `SOAK_SEED` repeats one."""
    seed = int(os.environ.get("SOAK_SEED") or secrets.randbelow(1 << 30))
    with capsys.disabled():
        print(f"\nSOAK_SEED={seed} {request.node.nodeid}", flush=True)
    return seed


def kind(nodeid: str) -> str:
    """The entry of `ORDER` that a test belongs to, or "unit"."""
    _, top, *rest = nodeid.partition("::")[0].split("/")
    if "integration" in rest:
        return "integration"
    if rest[-1].endswith("_properties.py"):
        return "properties"
    return top if top in ORDER else "unit"


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Iterator[None]:
    """Skip garbage collection during the imports, which create little garbage, and exempt their objects from it."""
    gc.disable()
    try:
        return (yield)
    finally:
        # A full collection of all tests and libraries takes half a second of CPU. It stops an embedded broker too,
        # for longer than the session timeouts that tests use.
        gc.freeze()
        gc.enable()


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Start the long modules first, so that no worker is left with one at the end."""
    slow = {item.path for item in items if item.get_closest_marker("slow")}
    items.sort(key=lambda item: ((*ORDER, "unit").index(kind(item.nodeid)), item.path not in slow))


class ByModule(LoadScopeScheduling):
    """Scheduler that keeps the tests of a module together, because they share expensive fixtures.

    xdist's `--dist loadgroup` groups nothing: it writes groups to a field that pytest 9.2 has removed.
    """

    def _split_scope(self, nodeid: str) -> str:
        if kind(nodeid) == "wheel":  # group wheel tests by environment, which is their first parameter
            return nodeid.partition("[")[2].rstrip("]").partition("-")[0]
        return nodeid if kind(nodeid) == APART else nodeid.partition("::")[0]


@pytest.hookimpl(tryfirst=True, optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Producer) -> ByModule:
    config.option.loadscopereorder = False  # the modules are already ordered
    return ByModule(config, log)
