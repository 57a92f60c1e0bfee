"""Every API, called by every kind of principal.

`python -m tests.golden.authorization.scenario HOST:PORT` records the responses of an Apache Kafka that runs with
`SETTINGS`. Each principal has a topic, a group and a transactional id prefixed with its name, and ACLs of its kind for
them. The additional argument `rejections` records the authorization errors instead, also on a fresh Kafka.
"""

from __future__ import annotations

import sys
import time
from pathlib import Path
from typing import Any, Final

from ottla._auth.acl import CLUSTER_NAME, Operation, PatternType, Permission, ResourceType
from ottla._protocol.codec import MalformedMessage
from ottla._protocol.messages import create_acls, create_topics, find_coordinator
from ottla._protocol.messages.sasl_authenticate import SaslAuthenticateRequest
from ottla._protocol.messages.sasl_handshake import SaslHandshakeRequest
from ottla._protocol.versions import ApiKey
from ottla.errors import ErrorCode
from tests.golden.authorization.filled import VERSIONS, filled, rejections
from tests.golden.authorization.requests import commit_of, requests
from tests.golden.recorded import write_cases
from tests.golden.wire import CLOSED, plain
from tests.kit.wire import ClosedByBroker, Connection

RECORDING: Final = Path(__file__).parent / "kafka-4.3.1.json"
REJECTIONS: Final = RECORDING.with_name("rejections-4.3.1.json")

TOPIC, GROUP, CLUSTER = ResourceType.TOPIC, ResourceType.GROUP, ResourceType.CLUSTER
TRANSACTION = ResourceType.TRANSACTIONAL_ID

_ALL: Final = [(Permission.ALLOW, Operation.ALL, kind) for kind in (TOPIC, GROUP, TRANSACTION)]
KINDS: Final[dict[str, list[tuple[Permission, Operation, ResourceType]]]] = {
    "admin": [],
    "nobody": [],
    "reader": [(Permission.ALLOW, Operation.READ, TOPIC), (Permission.ALLOW, Operation.READ, GROUP)],
    "writer": [(Permission.ALLOW, Operation.WRITE, TOPIC), (Permission.ALLOW, Operation.WRITE, TRANSACTION)],
    "owner": _ALL,
    "watcher": [(Permission.ALLOW, Operation.DESCRIBE, kind) for kind in (TOPIC, GROUP, TRANSACTION, CLUSTER)],
    "operator": [(Permission.ALLOW, Operation.ALL, CLUSTER)],
    "banned": [
        *_ALL,
        (Permission.DENY, Operation.READ, TOPIC),
        (Permission.DENY, Operation.DESCRIBE, GROUP),
        (Permission.DENY, Operation.WRITE, TRANSACTION),
    ],
}
"""The ACLs of each kind of principal; the first one is a super user."""

_USERS: Final = " ".join(f'user_{name}="{name}-secret"' for name in KINDS)
SETTINGS: Final = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:admin;User:ANONYMOUS",
    "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,LOGIN:SASL_PLAINTEXT",
    "listener.name.login.sasl.enabled.mechanisms": "PLAIN",
    "listener.name.login.plain.sasl.jaas.config": (
        f"org.apache.kafka.common.security.plain.PlainLoginModule required {_USERS};"
    ),
    "delegation.token.secret.key": "of the tests",
}
"""Broker settings. They assume a listener named LOGIN, where clients log in."""


def log_in(address: tuple[str, int], name: str) -> Connection:
    """A connection of one of `KINDS`."""
    connection = Connection(address)
    connection.call(ApiKey.SASL_HANDSHAKE, 1, SaslHandshakeRequest(mechanism="PLAIN"))
    token = f"\0{name}\0{name}-secret".encode()
    response = connection.call(ApiKey.SASL_AUTHENTICATE, 2, SaslAuthenticateRequest(auth_bytes=token))
    assert response.error_code is ErrorCode.NONE, response
    return connection


class World:
    """A broker with the principals' resources."""

    def __init__(self, address: tuple[str, int]) -> None:
        self.address = address
        self.admin = log_in(address, "admin")
        self.topic_ids: dict[str, Any] = {}
        for kind, acls in KINDS.items():
            self._make_acls(kind, acls)
            self._make_topic(f"{kind}-t")
        self._make_topic("other")
        self._wait_for_coordinators()
        for kind in KINDS:
            self._commit(f"{kind}-g", f"{kind}-t")

    def _make_acls(self, name: str, acls: list[tuple[Permission, Operation, ResourceType]]) -> None:
        creations = tuple(
            create_acls.AclCreation(
                resource_type=kind,
                resource_name=CLUSTER_NAME if kind is CLUSTER else f"{name}-",
                resource_pattern_type=PatternType.LITERAL if kind is CLUSTER else PatternType.PREFIXED,
                principal=f"User:{name}",
                host="*",
                operation=operation,
                permission_type=permission,
            )
            for permission, operation, kind in acls
        )
        response = self.admin.call(ApiKey.CREATE_ACLS, 3, create_acls.CreateAclsRequest(creations=creations))
        assert all(result.error_code is ErrorCode.NONE for result in response.results), response

    def close(self) -> None:
        self.admin.close()

    def _make_topic(self, name: str) -> None:
        topic = create_topics.CreatableTopic(name=name, num_partitions=1, replication_factor=1)
        response = self.admin.call(ApiKey.CREATE_TOPICS, 7, create_topics.CreateTopicsRequest(topics=(topic,)))
        assert response.topics[0].error_code is ErrorCode.NONE, response
        self.topic_ids[name] = response.topics[0].topic_id

    def _wait_for_coordinators(self) -> None:
        for key_type in (0, 1):
            request = find_coordinator.FindCoordinatorRequest(key_type=key_type, coordinator_keys=("admin-g",))
            for _ in range(300):
                response = self.admin.call(ApiKey.FIND_COORDINATOR, 6, request)
                if response.coordinators[0].error_code is ErrorCode.NONE:
                    break
                time.sleep(0.05)

    def _commit(self, group: str, topic: str) -> None:
        for _ in range(300):
            response = self.admin.call(ApiKey.OFFSET_COMMIT, 9, commit_of(group, topic))
            if response.topics[0].partitions[0].error_code is ErrorCode.NONE:
                return
            time.sleep(0.05)
        raise AssertionError(response)

    def responses(self, kind: str) -> dict[str, Any]:
        """Return a principal's response to each request, as plain values."""
        found: dict[str, Any] = {}
        connection = log_in(self.address, kind)
        for title, api, version, message in requests(kind, self.topic_ids):
            try:
                found[title] = plain(connection.call(api, version, message), run="no run")
            except ClosedByBroker:
                found[title] = CLOSED
                connection.close()
                connection = log_in(self.address, kind)
            except TimeoutError:
                found[title] = "no response"
                connection.close()
                connection = log_in(self.address, kind)
            except MalformedMessage as error:  # kio cannot decode the "no timestamp" value in some responses
                found[title] = str(error)
        connection.close()
        return found

    def rejections(self, kind: str) -> dict[str, list[str]]:
        """Return a principal's authorization errors from the APIs of `filled`, for its own topic and another."""
        found = {}
        with log_in(self.address, kind) as connection:
            for whose, topic in (("own", f"{kind}-t"), ("other", "other")):
                for api, version in VERSIONS.items():
                    request = filled(api, group=f"{kind}-{whose}", topic=topic, topic_id=self.topic_ids[topic])
                    found[f"{api.name} {whose}"] = rejections(connection.call(api, version, request))
        return found


def main(bootstrap: str, part: str = "responses") -> None:
    host, _, port = bootstrap.rpartition(":")
    world = World((host, int(port)))
    time.sleep(1)
    responses = {kind: getattr(world, part)(kind) for kind in KINDS}
    write_cases({"responses": RECORDING, "rejections": REJECTIONS}[part], responses, depth=2)
    print(f"{sum(map(len, responses.values()))} responses")


if __name__ == "__main__":
    main(*sys.argv[1:])
