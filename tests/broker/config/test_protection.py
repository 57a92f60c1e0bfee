"""A broker never serves clients without the security that its configuration requires."""

from __future__ import annotations

import pytest

from ottla.broker.config import BrokerConfig, InvalidConfig
from ottla.broker.config.protection import STANDARD_AUTHORIZER, ZOOKEEPER_AUTHORIZERS, check_misplaced, check_protection


@pytest.mark.parametrize(
    ("key", "value", "missing"),
    [
        ("authorizer.class.name", "com.example.Authorizer", "StandardAuthorizer is supported"),
        ("allow.everyone.if.no.acl.found", "false", "an authorizer"),
        ("super.users", "User:admin", "an authorizer"),
        ("client.quota.callback.class", "com.example.Quotas", "client quotas"),
        ("create.topic.policy.class.name", "com.example.Policy", "policies"),
        ("listener.name.a.plain.sasl.server.callback.handler.class", "com.example.Ldap", "callback handlers"),
        ("listener.name.a.sasl.oauthbearer.jwt.validator.class", "com.example.Roles", "token validators"),
        ("ssl.engine.factory.class", "com.example.Engine", "TLS engines"),
        ("security.providers", "com.example.Fips", "security providers"),
    ],
)
def test_an_unsupported_security_setting_fails_startup(key: str, value: str, missing: str) -> None:
    with pytest.raises(InvalidConfig, match=missing) as rejected:
        check_protection({key: value})
    assert key in str(rejected.value)
    assert value in str(rejected.value)


def test_security_settings_that_enable_nothing_are_accepted() -> None:
    check_protection(
        {
            "authorizer.class.name": " ",
            "allow.everyone.if.no.acl.found": "true",
            "super.users": "",
            "ssl.client.auth": "none",
            "listener.name.a.oauthbearer.sasl.server.callback.handler.class": (
                "org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler"
            ),
            "ssl.keystore.location": "/etc/keys",
        }
    )


@pytest.mark.parametrize(
    "key",
    [
        "authorizer.class",
        "authoriser.class.name",
        "ssl.client_auth",
        "listener.name.SSL.ssl.client.auth",
        "listener.name.typo.ssl.client.auth",
        "ottla.http.passwords.file",
    ],
)
def test_a_misspelt_restriction_fails_startup(key: str) -> None:
    check_misplaced(BrokerConfig(static={"listener.name.ssl.ssl.client.auth": "required", "zookeeper.connect": "a"}))
    with pytest.raises(InvalidConfig, match=f"{key} .*would not be enforced"):
        check_misplaced(BrokerConfig(static={key: "required"}))


@pytest.mark.parametrize("name", [STANDARD_AUTHORIZER, *ZOOKEEPER_AUTHORIZERS])
def test_an_authorizer_adds_its_own_keys(name: str) -> None:
    check_protection(
        {
            "authorizer.class.name": name,
            "super.users": "User:a",
            "allow.everyone.if.no.acl.found": "false",
        }
    )
