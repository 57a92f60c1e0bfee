"""Copying needs Alter on the cluster and Write on the topic, and is audited."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

from ottla._auth.acl import CLUSTER_NAME, Operation, ResourceType
from ottla._auth.jaas import PLAIN_MODULE
from ottla._protocol.messages.create_acls import AclCreation, CreateAclsRequest
from ottla._protocol.messages.describe_mirrors import DescribeMirrorsRequest
from ottla._protocol.messages.sasl_authenticate import SaslAuthenticateRequest
from ottla._protocol.messages.sasl_handshake import SaslHandshakeRequest
from ottla._protocol.versions import ApiKey
from ottla.errors import ErrorCode
from ottla.testing.broker import BrokerProcess
from tests.kit.mirroring import Copy, batch_at
from tests.kit.secure_cluster import ACLS
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire

ALTER = ResourceType.CLUSTER, CLUSTER_NAME, Operation.ALTER
WRITE = ResourceType.TOPIC, "orders", Operation.WRITE
GRANTS = {"admin": [], "operator": [ALTER], "writer": [WRITE], "copier": [ALTER, WRITE]}


def test_each_request_needs_both_permissions(tmp_path: Path) -> None:
    users = " ".join(f"user_{name}=x" for name in GRANTS)
    settings = ACLS | {
        "super.users": "User:admin",
        "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
        "security.inter.broker.protocol": "SASL_PLAINTEXT",
        "sasl.enabled.mechanisms": "PLAIN",
        "listener.name.sasl_plaintext.plain.sasl.jaas.config": f"{PLAIN_MODULE} required {users};",
    }
    with BrokerProcess(tmp_path / "data", settings=settings) as broker, ExitStack() as stack:
        wires = {name: stack.enter_context(Wire(broker.port)) for name in GRANTS}
        for name, wire in wires.items():
            wire.call(ApiKey.SASL_HANDSHAKE, 1, SaslHandshakeRequest(mechanism="PLAIN"))
            wire.call(ApiKey.SASL_AUTHENTICATE, 2, SaslAuthenticateRequest(auth_bytes=f"\0{name}\0x".encode()))
        creations = tuple(
            AclCreation(
                resource_type=kind,
                resource_name=resource,
                resource_pattern_type=3,
                principal=f"User:{name}",
                host="*",
                operation=operation,
                permission_type=3,
            )
            for name, grants in GRANTS.items()
            for kind, resource, operation in grants
        )
        wires["admin"].call(ApiKey.CREATE_ACLS, 3, CreateAclsRequest(creations=creations))
        other, copy = Copy(wires["admin"], "other").create(), Copy(wires["operator"], "orders")
        assert copy.try_create().error_code is ErrorCode.TOPIC_AUTHORIZATION_FAILED
        copy.wire = wires["copier"]
        copy.create()
        for name, code in (
            ("operator", ErrorCode.TOPIC_AUTHORIZATION_FAILED),
            ("writer", ErrorCode.CLUSTER_AUTHORIZATION_FAILED),
        ):
            copy.wire = wires[name]
            results = copy.try_create(partitions=2), copy.try_append(0, 1), copy.report(error="x"), copy.promote()
            assert [result.error_code for result in results] == [code] * 4
        assert copy.describe().error_code is ErrorCode.CLUSTER_AUTHORIZATION_FAILED  # the notes list ACLs
        listed = copy.wire.request(ApiKey.DESCRIBE_MIRRORS, 0, DescribeMirrorsRequest()).topics
        assert [topic.name for topic in listed] == ["orders"]

        copy.wire = wires["copier"]
        assert copy.promote(other).error_code is ErrorCode.OPERATION_NOT_ATTEMPTED
        for offset in range(10):
            copy.append(offset, offset + 1, batch_at(offset))
        assert copy.promote().error_code is ErrorCode.NONE
        wait_until(lambda: "api=PROMOTE_MIRROR_TOPICS names=orders" in broker.output_path.read_text())
    audited = [line for line in broker.output_path.read_text().splitlines() if "administered principal=User:c" in line]
    apis = [line.partition("api=")[2].split()[0] for line in audited]
    assert list(dict.fromkeys(apis)) == ["CREATE_MIRROR_TOPICS", "APPEND_MIRROR_BATCHES", "PROMOTE_MIRROR_TOPICS"]
    assert apis.count("APPEND_MIRROR_BATCHES") <= 2  # a period may end meanwhile
