"""What all tests share: their environment, their distribution over processes, and the settings of hypothesis."""

from __future__ import annotations

import os
import signal
from typing import Final

import pytest
from hypothesis import HealthCheck, settings
from xdist.remote import Producer
from xdist.scheduler import LoadScopeScheduling

# Both would measure what else the machine is doing.
settings.register_profile("beside others", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("beside others")

ORDER: Final = ("systems", "compat", "wheel", "integration", "sim", "property", "golden", "streams", "arch", "unit")
"""What takes long begins early; what is short fills the gaps at the end."""

TERMINAL_VARIABLES: Final = ("COLUMNS", "LINES", "FORCE_COLOR", "NO_COLOR", "PY_COLORS", "GITHUB_ACTIONS")
"""They change what Rich and Typer print."""

APART: Final = "golden"
"""Each process has a broker of its own for these, and none of them needs another."""


def pytest_configure() -> None:
    """Undo what the tests and their child processes would inherit from whatever started them."""
    for name in ("OTTLA_BOOTSTRAP_SERVER", "OTTLA_CLIENT_CONFIG", *TERMINAL_VARIABLES):
        os.environ.pop(name, None)
    # A script's `&` ignores SIGINT and SIGQUIT, and nohup SIGHUP. A child inherits that, but not a handler.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    for number in (signal.SIGHUP, signal.SIGQUIT, signal.SIGTERM):
        if signal.getsignal(number) is signal.SIG_IGN:
            signal.signal(number, lambda *_: None)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())


def directory(nodeid: str) -> str:
    return nodeid.split("/")[1]


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    items.sort(key=lambda item: ORDER.index(directory(item.nodeid)))


class ByModule(LoadScopeScheduling):
    """Tests of a module stay together, as they share what is dear to make.

    xdist's own `--dist loadgroup` leaves every test alone: it writes groups into a field that pytest 9.2 has no more.
    """

    def _split_scope(self, nodeid: str) -> str:
        if directory(nodeid) == "wheel":  # by environment, which is the first parameter
            return nodeid.partition("[")[2].rstrip("]").partition("-")[0]
        return nodeid if directory(nodeid) == APART else nodeid.partition("::")[0]


@pytest.hookimpl(tryfirst=True, optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Producer) -> ByModule:
    config.option.loadscopereorder = False  # the modules have their order
    return ByModule(config, log)
