"""`--host` applies to every listener of a node."""

from __future__ import annotations

import pytest

from ottla.broker.command_line import parse
from ottla.broker.config import BrokerConfig
from ottla.broker.config.endpoints import parse_endpoints
from ottla.broker.config.roles import membership, tls_host_names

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


def test_a_tls_listener_advertises_its_dns_name() -> None:
    listeners = {one.name: one for one in parse_endpoints("A://vm:1,B://10.0.0.1:2,C://[::1]:3,D://:4,E://vm:5")}
    protocols = dict.fromkeys("ABCD", "SASL_SSL") | {"E": "PLAINTEXT"}
    assert list(tls_host_names(listeners, protocols)) == ["A"]
