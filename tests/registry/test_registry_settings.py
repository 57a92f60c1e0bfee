"""The registry's settings file."""

from __future__ import annotations

import pytest

from ottla._config.definition import InvalidConfig
from ottla.registry.settings import Settings
from tests.kit.commands import Ottla, ottla

__all__ = ["ottla"]


def test_other_hosts_need_a_login_or_insecure(ottla: Ottla) -> None:
    ran = ottla("registry", "--host", "0.0.0.0")
    assert (ran.status, "--insecure" in ran.err) == (2, True)
    assert Settings({"listeners": "http://:1", "ottla.insecure": "true"}, None, None).host == "0.0.0.0"


@pytest.mark.parametrize("name", ["schema.registry.resource.extension.class", "rest.servlet.initializor.classes"])
def test_a_protection_that_needs_a_jvm_is_rejected(name: str) -> None:
    with pytest.raises(InvalidConfig, match="needs a JVM"):
        Settings({name: "io.confluent.AuthenticationHandler"}, None, None)


def test_kafkastore_settings_reach_the_clients() -> None:
    store = {"bootstrap.servers": "SSL://a:1,SSL://b:1", "security.protocol": "SSL", "topic": "t", "timeout.ms": "1"}
    settings = Settings({f"kafkastore.{name}": text for name, text in store.items()}, None, 0)
    assert (settings.topic, settings.client) == ("t", {"bootstrap.servers": "a:1,b:1", "security.protocol": "SSL"})
