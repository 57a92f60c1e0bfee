"""No credential in the metadata replaces or impersonates a user that the configuration defines."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import trio

from ottla._auth.jaas import PLAIN_MODULE, SCRAM_MODULE
from ottla.client.sync import Admin
from ottla.errors import AuthenticationError, ErrorCode, KafkaError
from ottla.testing.broker import EmbeddedBroker
from tests.kit.certificates import Authority
from tests.kit.commands import Ottla, ottla
from tests.kit.secure_cluster import ACLS, node_login, secure_cluster, use_every_link

__all__ = ["ottla"]
SCRAM = "SCRAM-SHA-512"
OPEN = {
    "listeners": "PLAINTEXT://127.0.0.1:0,CLIENT://127.0.0.1:0,INSIDE://127.0.0.1:0",
    "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CLIENT:SASL_PLAINTEXT,INSIDE:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",  # noqa: E501
    "sasl.enabled.mechanisms": f"{SCRAM},SCRAM-SHA-256",
    "delegation.token.secret.key": "key",
    "connection.failed.authentication.delay.ms": "0",
}
CONFIGURED = {
    **ACLS,
    "super.users": "User:node;User:root;User:CN=peer;User:ANONYMOUS",
    "inter.broker.listener.name": "INSIDE",
    "sasl.mechanism.inter.broker.protocol": SCRAM,
    "listener.name.inside.scram-sha-512.sasl.jaas.config": (
        f"{SCRAM_MODULE} required username=node password=own ottla_user_node=next;"
    ),
    "listener.name.client.scram-sha-512.sasl.jaas.config": f"{SCRAM_MODULE} required ottla_user_first=own;",
    "listener.name.client.plain.sasl.jaas.config": f"{PLAIN_MODULE} required user_root=own user_ann=own;",
}
old_token: dict[str, Any] = {}


def client(broker: EmbeddedBroker, listener: str, user: str, password: str, **more: Any) -> Admin:
    login = {"sasl_mechanism": SCRAM, "sasl_username": user, "sasl_password": password} | more
    return Admin(f"127.0.0.1:{broker.ready.listeners[listener].port}", security_protocol="SASL_PLAINTEXT", **login)


def logs_in(*login: Any, **more: Any) -> bool:
    try:
        with client(*login, **more) as admin:
            return bool(admin.describe_cluster())
    except AuthenticationError:
        return False


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EmbeddedBroker]:
    """A broker whose metadata is older than its configured users, as after a restore."""
    directory = tmp_path_factory.mktemp("users")
    with EmbeddedBroker(directory, settings=OPEN) as before, Admin(before.bootstrap_servers) as admin:
        for name in ("node", "first", "mallory"):
            admin.access.set_password(name, "stored")
        admin.access.set_password("node", "stored", mechanism="SCRAM-SHA-256")
        with client(before, "CLIENT", "mallory", "stored") as mallory:
            token = mallory.tokens.create(owner="User:node")
        old_token.update(user=token.token_id, password=token.password, sasl_is_delegation_token=True)
    with EmbeddedBroker(directory, settings=OPEN | CONFIGURED) as broker:
        yield broker


def test_existing_credentials_neither_replace_nor_impersonate_a_user(broker: EmbeddedBroker) -> None:
    assert [logs_in(broker, "INSIDE", "node", text) for text in ("own", "next", "stored")] == [True, True, False]
    assert [logs_in(broker, "CLIENT", "first", text) for text in ("own", "stored")] == [True, False]
    assert not logs_in(broker, "CLIENT", "node", "stored")
    assert not logs_in(broker, "INSIDE", "node", "stored", sasl_mechanism="SCRAM-SHA-256")
    assert not logs_in(broker, "CLIENT", **old_token)
    assert logs_in(broker, "CLIENT", "mallory", "stored")


@pytest.mark.parametrize("name", ["node", "first", "root", "CN=peer", "ANONYMOUS"])
def test_a_configured_name_is_rejected(broker: EmbeddedBroker, ottla: Ottla, name: str) -> None:
    ran = ottla("users", "set", name, "-b", broker.bootstrap_servers, stdin=b"other\n")
    assert (ran.status, f"The user {name} is reserved" in ran.err) == (1, True)


def test_kafkas_ways_to_manage_users_still_work(broker: EmbeddedBroker) -> None:
    with Admin(broker.bootstrap_servers) as admin:
        admin.access.set_password("ann", "moves from PLAIN")
        admin.access.set_password("root", "own")
        assert logs_in(broker, "CLIENT", "root", "own")
        admin.access.delete_user("first")
    assert logs_in(broker, "CLIENT", "first", "own")


def test_no_other_user_gets_a_token_of_a_node(broker: EmbeddedBroker) -> None:
    with Admin(broker.bootstrap_servers) as admin:
        admin.access.set_password("root", "own")
    with client(broker, "CLIENT", "root", "own") as root:
        assert root.tokens.create(owner="User:first").owner == "User:first"
        with pytest.raises(KafkaError) as rejected:
            root.tokens.create(owner="User:node")
    assert rejected.value.code is ErrorCode.DELEGATION_TOKEN_AUTHORIZATION_FAILED


@pytest.mark.soak
def test_the_nodes_password_is_rotated_by_rolling_restarts(tmp_path: Path) -> None:
    def login(options: str) -> dict[str, str]:
        return node_login(SCRAM, f"{SCRAM_MODULE} required username=node {options};")

    authority = Authority(tmp_path)
    admin_login = authority.client_settings("admin")
    with secure_cluster(tmp_path, authority, "SASL_PLAINTEXT", login("password=old"), controllers=3) as cluster:
        with Admin(cluster.bootstrap_servers, **admin_login) as admin, pytest.raises(KafkaError, match="reserved"):
            admin.access.set_password("node", "other")
        steps = "password=old ottla_user_node=new", "password=new ottla_user_node=old", "password=new"
        for step, options in enumerate(steps):
            for number, node in cluster.nodes.items():
                node.terminate()
                node.settings |= login(options)
                node.start()
                if number == 1:
                    trio.run(use_every_link, cluster.bootstrap_servers, admin_login, f"step-{step}")
