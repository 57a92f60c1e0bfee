"""The registry's settings file."""

from __future__ import annotations

from pathlib import Path

import pytest

from ottla._config.definition import InvalidConfig
from ottla.connect.runtime.ports import RestPorts
from ottla.connect.worker_config import Worker
from ottla.registry import changes
from ottla.registry.errors import RegistryError
from ottla.registry.settings import Settings
from ottla.registry.subjects import Subjects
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


@pytest.mark.parametrize(
    "setting",
    [
        "authentication.roles=admin",
        "authentication.methods=BASIC",
        "ottla.passwords.file=f",
        "ottla.passwordfile=f",
        "ottla.bearer.token=",
        "oauthbearer.expected.audiences=a",
        "ssl.cipher.suites=TLS_AES_256_GCM_SHA384",
        "ssl.keystore.location=f",
        "listeners.https.ssl.keystore.location=f",
        "listener.name.https.ssl.client.authentication=REQUIRED",
        "confluent.schema.registry.authorizer.class=a.Authorizer",
        "admin.listeners=",
        "response.http.headers.config=add X-Frame-Options: DENY",
        "CLIENT.ssl.enabled.protocols=TLSv1.3",
        "CLIENT.ssl.crl.location=f",
    ],
)
def test_the_registry_and_a_worker_reject_what_they_would_not_enforce(setting: str) -> None:
    harmless = {"listeners": "http://localhost:1", "ssl.keystore.type": "JKS", "hsts.header.enable": "false"}
    for prefix, start in (
        ("kafkastore", lambda texts: Settings(texts, None, None)),
        ("producer", lambda texts: RestPorts(Worker(texts))),
    ):
        for versions in ("TLSv1.2,TLSv1.3", "TLSv1.2,TLSv1.1,TLSv1"):
            start(harmless | {f"{prefix}.ssl.enabled.protocols": versions})
        name, _, text = setting.replace("CLIENT", prefix).partition("=")
        with pytest.raises(InvalidConfig, match=f"{name} would not be enforced"):
            start(harmless | {name: text})


@pytest.mark.parametrize(
    "texts",
    [
        {"schema.compatibility.level": "full"},
        {"avro.compatibility.level": "FULL"},
        {"schema.compatibility.level": "full", "avro.compatibility.level": "none"},
    ],
)
def test_the_configured_level_applies_until_a_request_sets_one(texts: dict[str, str]) -> None:
    state = Subjects(Settings(texts, None, None).defaults)
    levels = [state.config("a")["compatibilityLevel"]]
    for change in (
        lambda: changes.set_config(state, None, {"compatibility": "NONE"}),
        lambda: changes.delete_config(state, None),
    ):
        state.replay(*change().records[0])
        levels.append(state.config("a")["compatibilityLevel"])
    assert levels == ["FULL", "NONE", "FULL"]


@pytest.mark.parametrize("setting", ["schema.compatibility.level=fully", "leader.eligibility=false"])
def test_an_unusable_value_is_rejected(ottla: Ottla, setting: str) -> None:
    ran = ottla("registry", "--set", setting)
    assert (ran.status, setting.partition("=")[0] in ran.err) == (2, True)


def test_modes_can_be_immutable() -> None:
    state = Subjects(Settings({"mode.mutability": "false"}, None, None).defaults)
    for change in (lambda: changes.set_mode(state, "a", {"mode": "IMPORT"}), lambda: changes.delete_mode(state, None)):
        with pytest.raises(RegistryError, match="mutability"):
            change()


def test_kafkastore_settings_reach_the_clients() -> None:
    store = {"bootstrap.servers": "SSL://a:1,SSL://b:1", "security.protocol": "SSL", "topic": "t", "timeout.ms": "1"}
    settings = Settings({f"kafkastore.{name}": text for name, text in store.items()}, None, 0)
    assert (settings.topic, settings.client) == ("t", {"bootstrap.servers": "a:1,b:1", "security.protocol": "SSL"})


def test_a_secured_address_is_not_used_in_plaintext(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(InvalidConfig, match=r"set kafkastore\.security\.protocol=SASL_SSL"):
        Settings({"kafkastore.bootstrap.servers": "SASL_SSL://a:1"}, None, None)
    (file := tmp_path / "client.properties").write_text("bootstrap.servers=a:1\nsecurity.protocol=SSL")
    monkeypatch.setenv("OTTLA_CLIENT_CONFIG", str(file))
    Settings({"kafkastore.bootstrap.servers": "SSL://a:1"}, None, None)


def test_the_extension_in_confluents_sample_file_only_gets_a_warning(caplog: pytest.LogCaptureFixture) -> None:
    extension = "io.confluent.dekregistry.DekRegistryResourceExtension"
    Settings({"resource.extension.class": extension}, None, None)
    assert "no effect: resource.extension.class" in caplog.text
    with pytest.raises(InvalidConfig, match="needs a JVM"):
        Settings({"resource.extension.class": f"a.SecurityExtension,{extension}"}, None, None)
