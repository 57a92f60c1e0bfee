"""Clusters with TLS, SASL and ACLs between their nodes, and a check that every kind of link works."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import trio

from ottla.broker.config.protection import AUTHORIZER, STANDARD_AUTHORIZER
from ottla.client import Admin, Consumer, Producer
from ottla.client._admin.topics import NewTopic
from ottla.testing.cluster import LocalCluster
from tests.kit.certificates import Authority
from tests.kit.operating import may_be_repeated

PATIENCE_S: Final = 120
ACLS: Final = {AUTHORIZER: STANDARD_AUTHORIZER, "super.users": "User:node;User:admin"}


def secure_cluster(
    directory: Path, authority: Authority, protocol: str, settings: Mapping[str, str], *, controllers: int = 2
) -> LocalCluster:
    """Three brokers, not yet started. Clients use mutual TLS, and the nodes `protocol` on INSIDE and CONTROLLER."""
    common = {
        "listener.security.protocol.map": f"SSL:SSL,INSIDE:{protocol},CONTROLLER:{protocol}",
        "inter.broker.listener.name": "INSIDE",
        "ssl.client.auth": "required",
        "broker.session.timeout.ms": "60000",
        "transaction.state.log.num.partitions": "1",
    }
    cluster = LocalCluster(
        directory, controllers=controllers, settings={**common, **authority.node_settings(), **ACLS, **settings}
    )
    for node in cluster.nodes.values():
        node.settings["listeners"] = node.settings["listeners"].replace("PLAINTEXT", "SSL") + ",INSIDE://127.0.0.1:0"
    return cluster


def node_login(mechanism: str, login: str) -> dict[str, str]:
    """Return the settings for inter-node authentication. `login` is the value of `sasl.jaas.config`."""
    keys = ("sasl.enabled.mechanisms", "sasl.mechanism.inter.broker.protocol", "sasl.mechanism.controller.protocol")
    logins = {f"listener.name.{name}.{mechanism.lower()}.sasl.jaas.config": login for name in ("inside", "controller")}
    return dict.fromkeys(keys, mechanism) | logins


async def use_every_link(servers: str, client: Mapping[str, Any], topic: str) -> None:
    """Commit a transaction that needs the quorum, all followers, and markers from one broker to the others."""
    value = bytes(range(256)) * 2000
    with trio.fail_after(PATIENCE_S):
        async with Admin(servers, **client) as admin:
            new = NewTopic(name=topic, partitions=3, replication_factor=3, configs={"min.insync.replicas": "3"})
            with may_be_repeated():
                await admin.topics.create([new])
        async with Producer(servers, transactional_id=topic, **client) as producer, producer.transaction():
            for partition in range(3):
                await producer.send_and_wait(topic, value, partition=partition)
        async with Consumer(
            servers, auto_offset_reset="earliest", isolation_level="read_committed", **client
        ) as consumer:
            await consumer.assign([(topic, partition) for partition in range(3)])
            found: list[bytes | None] = []
            while len(found) < 3:
                found += [record.value for record in await consumer.poll(1_000)]
    assert found == [value] * 3


def log_of(cluster: LocalCluster) -> str:
    """The logs of all nodes."""
    return "".join(node.output_path.read_text() for node in cluster.nodes.values() if node.output_path.exists())
