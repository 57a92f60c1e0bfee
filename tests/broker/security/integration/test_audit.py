"""`administered` has no rate limit, so only an allowed change may cause it."""

from __future__ import annotations

from pathlib import Path

from ottla._auth.jaas import PLAIN_MODULE
from ottla._protocol.messages.create_delegation_token import CreateDelegationTokenRequest
from ottla._protocol.messages.create_topics import CreateTopicsRequest
from ottla._protocol.messages.delete_groups import DeleteGroupsRequest
from ottla._protocol.messages.expire_delegation_token import ExpireDelegationTokenRequest
from ottla._protocol.messages.renew_delegation_token import RenewDelegationTokenRequest
from ottla._protocol.messages.sasl_authenticate import SaslAuthenticateRequest
from ottla._protocol.messages.sasl_handshake import SaslHandshakeRequest
from ottla._protocol.versions import ApiKey
from ottla.errors import ErrorCode
from ottla.testing.broker import BrokerProcess
from tests.kit.secure_cluster import ACLS
from tests.kit.waiting import wait_until
from tests.kit.wire import Connection


def test_a_user_without_acls_is_audited_only_for_a_token_that_was_created(tmp_path: Path) -> None:
    settings = ACLS | {
        "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
        "security.inter.broker.protocol": "SASL_PLAINTEXT",
        "sasl.enabled.mechanisms": "PLAIN",
        "listener.name.sasl_plaintext.plain.sasl.jaas.config": f"{PLAIN_MODULE} required user_eve=x;",
        "delegation.token.secret.key": "secret of the tests",
    }
    with BrokerProcess(tmp_path / "data", settings=settings) as broker, Connection(("127.0.0.1", broker.port)) as eve:
        eve.call(ApiKey.SASL_HANDSHAKE, 1, SaslHandshakeRequest(mechanism="PLAIN"))
        eve.call(ApiKey.SASL_AUTHENTICATE, 2, SaslAuthenticateRequest(auth_bytes=b"\0eve\0x"))
        eve.call(ApiKey.RENEW_DELEGATION_TOKEN, 2, RenewDelegationTokenRequest(hmac=b"unknown"))
        eve.call(ApiKey.EXPIRE_DELEGATION_TOKEN, 2, ExpireDelegationTokenRequest(hmac=b"unknown"))
        for_ann = CreateDelegationTokenRequest(owner_principal_type="User", owner_principal_name="ann")
        eve.call(ApiKey.CREATE_DELEGATION_TOKEN, 3, for_ann)
        eve.call(ApiKey.CREATE_TOPICS, 7, CreateTopicsRequest(topics=()))
        eve.call(ApiKey.DELETE_GROUPS, 2, DeleteGroupsRequest(groups_names=()))
        token = eve.call(ApiKey.CREATE_DELEGATION_TOKEN, 3, CreateDelegationTokenRequest(max_lifetime_ms=-1))
        assert token.error_code is ErrorCode.NONE
        wait_until(lambda: token.token_id in broker.output_path.read_text())
    lines = broker.output_path.read_text().splitlines()
    (audited,) = (line for line in lines if " administered " in line)
    assert f"api=CREATE_DELEGATION_TOKEN names=User:eve,{token.token_id}" in audited
    assert any("denied principal=User:eve" in line and "api=RENEW_DELEGATION_TOKEN" in line for line in lines)
