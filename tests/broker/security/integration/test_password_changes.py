"""A new password ends the old one for every SCRAM mechanism."""

from __future__ import annotations

import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import pytest

from ottla._auth.scram import MECHANISMS, salted_password
from ottla._config.client_file import CONFIG_VARIABLE, password_login, write_client_config
from ottla._protocol.messages.alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    ScramCredentialUpsertion,
)
from ottla._protocol.versions import ApiKey
from ottla.client import AccessClient
from ottla.client.lowlevel import Network
from ottla.client.sync import Admin
from ottla.errors import AuthenticationError, ErrorCode, KafkaError
from ottla.testing.embedded import EmbeddedBroker
from tests.kit.commands import Ottla, ottla
from tests.kit.projects import Apply, apply, changes
from tests.kit.wire import Wire

__all__ = ["apply", "ottla"]

SHA_256, SHA_512 = "SCRAM-SHA-256", "SCRAM-SHA-512"
SETTINGS: Final = {
    "listeners": "PLAINTEXT://127.0.0.1:0,BOTH://127.0.0.1:0,ONE://127.0.0.1:0",
    "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,BOTH:SASL_PLAINTEXT,ONE:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
    "sasl.enabled.mechanisms": f"{SHA_512},{SHA_256}",
    "listener.name.one.sasl.enabled.mechanisms": SHA_512,
    "connection.failed.authentication.delay.ms": "0",
}
DIRECTIONS: Final = [pytest.param(SHA_256, SHA_512, id="256-to-512"), pytest.param(SHA_512, SHA_256, id="512-to-256")]
PROJECT: Final = '[users.{}]\npassword = "${{env:PASSWORD}}"\nmechanism = "{}"\n'


class User:
    """A user with a unique name."""

    def __init__(self, broker: EmbeddedBroker, file: Path) -> None:
        self.name, self._broker, self._file = f"u{uuid.uuid4().hex}", broker, file

    def store(self, mechanism: str, password: str) -> None:
        """Set one credential, as Kafka's tools do."""
        salted = salted_password(mechanism, password, b"salt", 4096)
        new = ScramCredentialUpsertion(
            name=self.name, mechanism=MECHANISMS[mechanism], iterations=4096, salt=b"salt", salted_password=salted
        )
        with Wire(self._broker.port) as wire:
            wire.call(ApiKey.ALTER_USER_SCRAM_CREDENTIALS, 0, AlterUserScramCredentialsRequest(upsertions=(new,)))

    def connection_file(self, mechanism: str, password: str, listener: str = "BOTH") -> Path:
        address = f"127.0.0.1:{self._broker.ready.listeners[listener].port}"
        login = password_login(self.name, password, mechanism)
        write_client_config(self._file, {"bootstrap.servers": address, "security.protocol": "SASL_PLAINTEXT", **login})
        return self._file

    def mechanisms_of(self, password: str) -> list[str]:
        """Return the mechanisms by which a password logs in."""
        return [mechanism for mechanism in (SHA_256, SHA_512) if self._logs_in(mechanism, password)]

    def _logs_in(self, mechanism: str, password: str) -> bool:
        try:
            with Admin(client_config=self.connection_file(mechanism, password)) as admin:
                return bool(admin.describe_cluster())
        except AuthenticationError:
            return False


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EmbeddedBroker]:
    with EmbeddedBroker(tmp_path_factory.mktemp("passwords"), settings=SETTINGS) as broker:
        yield broker


@pytest.fixture
def user(broker: EmbeddedBroker, tmp_path: Path) -> User:
    return User(broker, tmp_path / "user.properties")


@pytest.fixture
def operator(broker: EmbeddedBroker, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> User:
    """The user that commands log in as. A project's password is `new`."""
    operator = User(broker, tmp_path / "operator.properties")
    operator.store(SHA_512, "secret")
    monkeypatch.setenv(CONFIG_VARIABLE, str(operator.connection_file(SHA_512, "secret")))
    monkeypatch.setenv("PASSWORD", "new")
    return operator


def test_the_request_changes_only_one_mechanism_as_in_kafka(user: User) -> None:
    user.store(SHA_256, "old")
    user.store(SHA_512, "new")
    assert user.mechanisms_of("old") == [SHA_256]


@pytest.mark.parametrize(("before", "after"), DIRECTIONS)
def test_users_set_replaces_all_passwords(operator: User, user: User, ottla: Ottla, before: str, after: str) -> None:
    user.store(before, "old")
    assert ottla("users", "set", user.name, "--mechanism", after, stdin=b"new\n").status == 0
    assert (user.mechanisms_of("old"), user.mechanisms_of("new")) == ([], [SHA_256, SHA_512])


def test_a_new_user_gets_only_the_chosen_mechanism(broker: EmbeddedBroker, user: User) -> None:
    broker.admin.access.set_password(user.name, "new", mechanism=SHA_256)
    assert user.mechanisms_of("new") == [SHA_256]


def test_a_credential_that_the_broker_does_not_list_yet_is_replaced(
    broker: EmbeddedBroker, user: User, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def lagging(*_: object) -> None:
        raise KafkaError(ErrorCode.RESOURCE_NOT_FOUND)

    user.store(SHA_256, "old")
    monkeypatch.setattr(AccessClient, "users", lagging)
    broker.admin.access.set_password(user.name, "new")
    assert (user.mechanisms_of("old"), user.mechanisms_of("new")) == ([], [SHA_256, SHA_512])


@pytest.mark.parametrize(("own", "other"), DIRECTIONS)
def test_a_user_can_repeat_a_change_of_its_own_password_that_failed_halfway(
    user: User, ottla: Ottla, monkeypatch: pytest.MonkeyPatch, own: str, other: str
) -> None:
    send_any, requests = Network.send_any, list[object]()

    async def failing_second(network: Network, api: ApiKey, request: object) -> Any:
        if api is ApiKey.ALTER_USER_SCRAM_CREDENTIALS:
            requests.append(request)
            if len(requests) == 2:
                raise KafkaError(ErrorCode.NOT_CONTROLLER)
        return await send_any(network, api, request)

    user.store(own, "old")
    user.store(other, "old")
    monkeypatch.setattr(Network, "send_any", failing_second)
    command = "users", "set", user.name, "--client-config", user.connection_file(own, "old")
    failed = ottla(*command, stdin=b"new\n")
    assert (failed.status, f"the old one may still log in by {own}" in failed.err) == (1, True), failed.err
    assert ottla(*command, stdin=b"new\n").status == 0
    assert (user.mechanisms_of("old"), user.mechanisms_of("new")) == ([], [SHA_256, SHA_512])


@pytest.mark.parametrize("stored", [[SHA_256], [SHA_512], [SHA_256, SHA_512]], ids=["256", "512", "both"])
def test_the_client_deletes_a_user_with_all_mechanisms(broker: EmbeddedBroker, user: User, stored: list[str]) -> None:
    for mechanism in stored:
        user.store(mechanism, "old")
    broker.admin.access.delete_user(user.name)
    assert user.mechanisms_of("old") == []


def test_the_client_deletes_only_a_named_mechanism(broker: EmbeddedBroker, user: User) -> None:
    user.store(SHA_256, "old")
    user.store(SHA_512, "old")
    broker.admin.access.delete_user(user.name, mechanism=SHA_256)
    assert user.mechanisms_of("old") == [SHA_512]


@pytest.mark.parametrize("has_declared", [False, True], ids=["declared-is-missing", "declared-is-current"])
@pytest.mark.parametrize(("before", "declared"), DIRECTIONS)
def test_apply_replaces_all_passwords(
    operator: User, user: User, apply: Apply, before: str, declared: str, has_declared: bool
) -> None:
    user.store(before, "old")
    if has_declared:
        user.store(declared, "new")
    assert changes(apply(PROJECT.format(user.name, declared), "--json")) == [f"update user {user.name}"]
    assert (user.mechanisms_of("old"), user.mechanisms_of("new")) == ([], [SHA_256, SHA_512])
    assert changes(apply(PROJECT.format(user.name, declared), "--json")) == []


def test_apply_replaces_a_password_that_it_cannot_compare_and_then_reports_it(
    operator: User, user: User, apply: Apply
) -> None:
    operator.connection_file(SHA_512, "secret", listener="ONE")
    user.store(SHA_256, "old")
    assert changes(apply(PROJECT.format(user.name, SHA_512), "--json")) == [f"update user {user.name}"]
    assert user.mechanisms_of("old") == []
    again = apply(PROJECT.format(user.name, SHA_512), "--json")
    assert (changes(again), "cannot be compared" in again.json["notes"][0]) == ([], True)


def test_apply_does_not_replace_its_own_password_through_another_mechanism(operator: User, apply: Apply) -> None:
    assert "a change would lock the command out" in apply(PROJECT.format(operator.name, SHA_256)).err
    assert operator.mechanisms_of("secret") == [SHA_512]


def test_apply_replaces_an_earlier_password_of_its_own_user(
    operator: User, apply: Apply, monkeypatch: pytest.MonkeyPatch
) -> None:
    operator.store(SHA_256, "old")
    monkeypatch.setenv("PASSWORD", "secret")
    assert changes(apply(PROJECT.format(operator.name, SHA_512), "--json")) == [f"update user {operator.name}"]
    assert operator.mechanisms_of("old") == []
