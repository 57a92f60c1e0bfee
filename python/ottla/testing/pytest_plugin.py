"""Fixtures for tests of programs that use Kafka: `ottla_broker`, a broker in the test's process, and `ottla_topic`.

All tests of a process share one broker, and each has a topic of its own, which takes hardly any time. With
`ottla_broker_scope = function` in pytest's configuration each test has its own broker. Processes of pytest-xdist never
share one.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Literal, cast

import pytest

if TYPE_CHECKING:
    from ottla.testing.embedded import EmbeddedBroker

Scope = Literal["function", "class", "module", "package", "session"]
DEFAULTS = {"ottla_broker": "session", "ottla_topic": "function"}
SCOPES = ("function", "class", "module", "package", "session")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini("ottla_broker_scope", "Who shares the fixture ottla_broker: function, ..., session (default).")
    parser.addini("ottla_topic_scope", "Who shares the fixture ottla_topic: function (default), ..., session.")
    parser.addini("ottla_broker_faults", "Whether ottla_broker.faults works.", type="bool", default=False)
    parser.addini("ottla_broker_settings", "Of the fixture ottla_broker, as in server.properties.", type="linelist")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "ottla(partitions=1, configs={}): of the topic that ottla_topic creates.")


def _scope(fixture_name: str, config: pytest.Config) -> Scope:
    scope = config.getini(f"{fixture_name}_scope") or DEFAULTS[fixture_name]
    if scope not in SCOPES:
        raise pytest.UsageError(f"{fixture_name}_scope is {scope!r}, not one of {', '.join(SCOPES)}")
    return cast("Scope", scope)


@pytest.fixture(scope=_scope)
def ottla_broker(request: pytest.FixtureRequest) -> Iterator[EmbeddedBroker]:
    """A broker in this process, with its data in memory: `Producer(ottla_broker.bootstrap_servers)`."""
    from ottla.testing.embedded import embedded

    settings = {}
    for line in request.config.getini("ottla_broker_settings"):
        key, _, value = line.partition("=")
        settings[key.strip()] = value.strip()
    with embedded(settings=settings, faults=request.config.getini("ottla_broker_faults")) as broker:
        yield broker


@pytest.fixture(scope=_scope)
def ottla_topic(request: pytest.FixtureRequest, ottla_broker: EmbeddedBroker) -> str:
    """The name of a new topic at `ottla_broker`."""
    marker = request.node.get_closest_marker("ottla")
    return ottla_broker.create_topic(**(marker.kwargs if marker else {}))
