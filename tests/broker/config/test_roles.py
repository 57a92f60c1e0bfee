"""Unsupported role configurations are rejected, not reinterpreted."""

from __future__ import annotations

import pytest

from ottla.broker.config import BrokerConfig, InvalidConfig
from ottla.broker.config.endpoints import Endpoint
from ottla.broker.config.roles import advertised_listeners, client_listeners, membership

KAFKAS_QUICKSTART = {
    "process.roles": "broker,controller",
    "node.id": "1",
    "controller.quorum.voters": "1@localhost:9093",
    "listeners": "PLAINTEXT://:9092,CONTROLLER://:9093",
    "inter.broker.listener.name": "PLAINTEXT",
    "advertised.listeners": "PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093",
    "controller.listener.names": "CONTROLLER",
    "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT",
}


def config(**changes: str) -> BrokerConfig:
    return BrokerConfig.load({key.replace("_", "."): value for key, value in changes.items()})


def test_kafkas_single_node_config_creates_a_quorum_of_one_that_others_can_join() -> None:
    quickstart = BrokerConfig.load(KAFKAS_QUICKSTART)
    member = membership(quickstart, node_id=1)
    assert member is not None
    assert (member.is_broker, member.is_controller, member.voters) == (True, True, {1: ("localhost", 9093)})
    assert member.listener is not None
    assert member.listener.port == 9093
    assert [(e.name, e.port) for e in client_listeners(quickstart)] == [("PLAINTEXT", 9092)]


def test_listeners_may_have_custom_names() -> None:
    named = config(
        listeners="INSIDE://:1,OUTSIDE://:2", listener_security_protocol_map="INSIDE:PLAINTEXT,OUTSIDE:PLAINTEXT"
    )
    assert [e.name for e in client_listeners(named)] == ["INSIDE", "OUTSIDE"]


@pytest.mark.parametrize(
    ("changes", "error_text"),
    [
        ({"listeners": "SASL_PLAINTEXT://:1"}, "GSSAPI"),
        ({"listeners": "SASL_PLAINTEXT://:1", "sasl_enabled_mechanisms": "PLAIN"}, "has no login for PLAIN"),
        ({"listeners": "SASL_PLAINTEXT://:1", "sasl_enabled_mechanisms": ""}, "no SASL mechanism"),
        ({"listeners": "PLAINTEXT://:1", "ssl_client_auth": "required"}, "no listener uses TLS"),
        ({"listeners": "PLAINTEXT://:1", "security_inter_broker_protocol": "SSL"}, "no listener uses that protocol"),
        ({"listeners": "INSIDE://:1"}, "no protocol for listener INSIDE"),
        ({"listeners": "CONTROLLER://:1", "controller_listener_names": "CONTROLLER"}, "no listener for clients"),
    ],
)
def test_a_listener_that_cannot_be_served_as_configured_is_rejected(changes: dict[str, str], error_text: str) -> None:
    with pytest.raises(InvalidConfig, match=error_text):
        client_listeners(config(**changes))


def test_listeners_may_be_advertised_at_one_address() -> None:
    named = config(listeners="A://:1,B://:2,C://:3", advertised_listeners="A://proxy:9,B://proxy:9")
    advertised = advertised_listeners(named)
    assert {name: (e.host, e.port) for name, e in advertised.items()} == {"A": ("proxy", 9), "B": ("proxy", 9)}
    assert advertised_listeners(BrokerConfig.load(KAFKAS_QUICKSTART))["PLAINTEXT"].host == "localhost"


@pytest.mark.parametrize("text", ["OTHER://h:1", "PLAINTEXT://h:1,OTHER://h:2", "PLAINTEXT://0.0.0.0:1"])
def test_an_unreachable_address_is_not_advertised(text: str) -> None:
    with pytest.raises(InvalidConfig, match=r"advertised\.listeners"):
        advertised_listeners(config(listeners="PLAINTEXT://:1", advertised_listeners=text))


def test_voters_and_roles_determine_the_node_type() -> None:
    voters = "1@a:9093,2@[::1]:9093,3@c:9094"
    both = membership(config(controller_quorum_voters=voters), node_id=3)
    assert both is not None
    assert (both.is_broker, both.listener) == (True, Endpoint(name="CONTROLLER", host="", port=9094))
    assert both.voters[2] == ("::1", 9093)
    broker = membership(config(controller_quorum_voters=voters, process_roles="broker"), node_id=4)
    assert broker is not None
    assert (broker.is_broker, broker.is_controller, broker.listener) == (True, False, None)
    controller = membership(config(controller_quorum_voters=voters, process_roles="controller"), node_id=1)
    assert controller is not None
    assert (controller.is_broker, controller.is_controller) == (False, True)


def test_a_broker_without_quorum_settings_is_standalone() -> None:
    assert membership(config(), node_id=1) is None
    assert membership(config(controller_quorum_voters="1@a:9093"), node_id=1) is None


@pytest.mark.parametrize(
    ("changes", "error_text"),
    [
        ({"process_roles": "controller"}, r"controller\.quorum\.voters is missing"),
        ({"controller_quorum_voters": "2@b:9093"}, "process.roles of node 1 has the controller"),
        ({"controller_quorum_voters": "1@b:9093", "process_roles": "broker"}, "lacks the controller"),
        ({"controller_quorum_voters": "1@a"}, "'1@a', which is not id@host:port"),
        ({"controller_quorum_voters": "1@a:9093,1@b:9093"}, "node 1 more than once"),
    ],
)
def test_roles_that_contradict_the_voters_are_rejected(changes: dict[str, str], error_text: str) -> None:
    with pytest.raises(InvalidConfig, match=error_text):
        membership(config(**changes), node_id=1)
