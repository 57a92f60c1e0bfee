"""`--host` applies to every listener of a node."""

from __future__ import annotations

import pytest

from ottla.broker.command_line import parse
from ottla.broker.config import BrokerConfig
from ottla.broker.config.endpoints import parse_endpoints
from ottla.broker.config.roles import advertised_endpoint, membership

VOTERS = ["--quorum-voters", "1@localhost:19093,2@localhost:19094"]


@pytest.mark.parametrize("roles", ["broker,controller", "controller"])
@pytest.mark.parametrize(("options", "host"), [([], "127.0.0.1"), (["--host", "127.0.0.2"], "127.0.0.2")])
def test_the_controller_listens_on_the_host(roles: str, options: list[str], host: str) -> None:
    member = membership(BrokerConfig.load(parse([*VOTERS, "--roles", roles, *options])), node_id=1)
    assert member is not None
    assert member.listener is not None
    assert (member.listener.host, member.listener.port) == (host, 19093)


def test_listeners_without_a_host_get_it() -> None:
    others = ["--set", "listeners=A://:1,B://:2,CONTROLLER://0.0.0.0:3", "--set", "ottla.http.listeners=http://:4"]
    settings = parse(["--host", "127.0.0.1", *others])
    assert settings["listeners"] == "A://127.0.0.1:1,B://127.0.0.1:2,CONTROLLER://127.0.0.1:3"
    assert settings["ottla.http.listeners"] == "http://127.0.0.1:4"


def test_every_controller_listener_follows_the_host() -> None:
    names = ["--set", "controller.listener.names=C1,C2", "--set", "listeners=A://:1,C1://0.0.0.0:2,C2://[::]:3"]
    assert parse(["--host", "127.0.0.1", *names])["listeners"] == "A://127.0.0.1:1,C1://127.0.0.1:2,C2://127.0.0.1:3"


def test_the_metrics_port_follows_the_default_host() -> None:
    settings = parse(["--set", "ottla.http.listeners=HTTP://:4,HTTPS://0.0.0.0:5", "--set", "listeners=A://:1"])
    assert settings["ottla.http.listeners"] == "HTTP://127.0.0.1:4,HTTPS://0.0.0.0:5"
    assert settings["listeners"] == "A://:1"


@pytest.mark.parametrize(
    ("bound", "configured", "advertised"),
    [
        ("A://vm:1", "", "A://vm:1"),
        ("A://[::1]:1", "", "A://[::1]:1"),
        ("A://0.0.0.0:1", "", "A://:1"),
        ("A://[::]:1", "A://[::]:2", "A://:2"),
        ("A://vm:1", "A://:0", "A://vm:1"),
        ("A://vm:1", "A://proxy:2", "A://proxy:2"),
    ],
    ids=["name", "address", "wildcard", "advertised wildcard", "omitted parts", "advertised"],
)
def test_a_listener_advertises_its_configured_host(bound: str, configured: str, advertised: str) -> None:
    entry = next(iter(parse_endpoints(configured)), None)
    assert str(advertised_endpoint(parse_endpoints(bound)[0], entry)) == advertised
