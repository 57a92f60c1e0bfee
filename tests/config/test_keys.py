"""All products define their settings with the one `ConfigKey`, so a reference can be generated from the tables."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any

import pytest

from ottla._config.definition import INT, LIST, PASSWORD, ConfigError, ConfigKey, InvalidConfig, at_least, by_name
from ottla._config.reader import read
from ottla.broker.config import CLIENT_METRICS_KEYS, GROUP_KEYS, SETTABLE_BROKER_KEYS, TOPIC_KEYS
from ottla.client import Admin, Consumer, Producer, ShareConsumer
from ottla.client._configuration import ADMIN, CONSUMER, PRODUCER, SHARE_CONSUMER, _hints
from ottla.connect.connector_config import connector_keys
from ottla.connect.settings import keys_of
from ottla.connect.worker_config import WorkerConfig
from ottla.streams.runtime.settings import KEYS as STREAMS_KEYS

CLIENTS: dict[Any, Any] = {Admin: ADMIN, Producer: PRODUCER, Consumer: CONSUMER, ShareConsumer: SHARE_CONSUMER}
TABLES: dict[str, Iterable[ConfigKey]] = {
    "broker": SETTABLE_BROKER_KEYS.values(),
    "topic": TOPIC_KEYS.values(),
    "group": GROUP_KEYS.values(),
    "client metrics": CLIENT_METRICS_KEYS.values(),
    **{client.__name__: table.values() for client, table in CLIENTS.items()},
    "Streams": STREAMS_KEYS.values(),
    "Connect worker": keys_of(WorkerConfig),
    "source connector": connector_keys("source"),
    "sink connector": connector_keys("sink"),
}
KEYS = by_name(
    [
        ConfigKey("size", INT, required=True, aliases=("old.size",), field="size_bytes", valid=at_least(1)),
        ConfigKey("names", LIST),
        ConfigKey("pin", PASSWORD, parser=lambda _: int("x")),
    ]
)


@pytest.mark.parametrize("table", TABLES)
def test_every_key_is_documented_and_accepts_its_default(table: str) -> None:
    assert TABLES[table]
    for key in TABLES[table]:
        assert type(key) is ConfigKey
        assert key.internal or key.documentation.endswith("."), key.name
        assert key.is_sensitive or not re.search(r"\.(password|secret)$", key.name), key.name
        if key.default is not None:
            assert key.is_default(key.default), key.name


@pytest.mark.parametrize("client", CLIENTS)
def test_every_client_key_sets_a_keyword_of_its_client(client: Any) -> None:
    assert {key.field for key in CLIENTS[client].values() if key.field} <= _hints(client.__init__).keys()


def test_values_are_returned_by_field_and_the_last_alias_wins() -> None:
    given = {"size": 1, "old.size": " 2 ", "names": "a, b,a", "other": ""}
    assert read(KEYS, given) == {"size_bytes": 2, "names": ("a", "b")}


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ({"sise": 1}, "a test has no setting 'sise': did you mean 'size'?"),
        ({"old.size": "0"}, "Invalid value 0 for configuration old.size: Value must be at least 1"),
        ({"size": 2**31}, "Invalid value 2147483648 for configuration size: Not a number of type INT"),
        ({}, 'Missing required configuration "size" which has no default value.'),
    ],
)
def test_the_first_error_is_raised(given: dict[str, object], message: str) -> None:
    with pytest.raises(InvalidConfig) as raised:
        read(KEYS, given, owner="a test")
    assert str(raised.value) == message


def test_all_errors_can_be_collected_and_hide_secrets() -> None:
    errors: list[ConfigError] = []
    assert read(KEYS, {"pin": "hunter2", "names": ""}, errors=errors) == {"names": ()}
    assert [error.name for error in errors] == ["size", "pin"]
    assert "hunter2" not in errors[1].message
