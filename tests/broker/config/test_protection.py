"""A broker never serves clients without the security that its configuration requires."""

from __future__ import annotations

import pytest

from ottla.broker.config import InvalidConfig
from ottla.broker.config.protection import STANDARD_AUTHORIZER, check_protection


@pytest.mark.parametrize(
    ("key", "value", "missing"),
    [
        ("authorizer.class.name", "com.example.Authorizer", "StandardAuthorizer is supported"),
        ("allow.everyone.if.no.acl.found", "false", "an authorizer"),
        ("super.users", "User:admin", "an authorizer"),
        ("client.quota.callback.class", "com.example.Quotas", "client quotas"),
        ("create.topic.policy.class.name", "com.example.Policy", "policies"),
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
            "ssl.keystore.location": "/etc/keys",
        }
    )


def test_an_authorizer_adds_its_own_keys() -> None:
    check_protection(
        {
            "authorizer.class.name": STANDARD_AUTHORIZER,
            "super.users": "User:a",
            "allow.everyone.if.no.acl.found": "false",
        }
    )
