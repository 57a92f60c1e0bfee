"""Which topics and transactions the data plane is told to sync."""

from __future__ import annotations

import pytest

from ottla._common.topics import SYNC_ENABLE, SYNC_REQUIRED_BY
from ottla.broker.config import BrokerConfig
from ottla.broker.config.mirror import BASE_EPOCH, PROMOTED_EPOCH, SOURCE_CLUSTER
from ottla.broker.config.sync import SKIP_SYNCS, SYNC_TRANSACTIONS, native_sync_settings, sync_required_by
from ottla.testing.syncs import without_syncs

ON, OFF = {SYNC_ENABLE: "true"}, {SYNC_ENABLE: "false"}
COPY = {SOURCE_CLUSTER: "old", BASE_EPOCH: "7"}
DISKLESS = {"diskless.enable": "true"}


@pytest.mark.parametrize(
    ("broker", "topic", "state", "expected"),
    [
        pytest.param({}, {}, {}, ("true", "true"), id="defaults"),
        pytest.param({}, OFF, {}, ("false", "true"), id="unsynced topic"),
        pytest.param(OFF, {}, {}, ("false", "false"), id="unsynced broker"),
        pytest.param(OFF, ON, {}, ("true", "false"), id="synced topic on an unsynced broker"),
        pytest.param(OFF, {}, ON, ("false", "true"), id="synced transaction state"),
        pytest.param(OFF, {}, DISKLESS, ("false", "true"), id="diskless transaction state"),
        pytest.param(OFF, COPY, {}, ("true", "false"), id="read-only copy"),
        pytest.param(OFF, COPY | {PROMOTED_EPOCH: "8"}, {}, ("false", "false"), id="promoted copy"),
        pytest.param({}, ON | DISKLESS, {}, ("false", "false"), id="diskless topic"),
        pytest.param({SKIP_SYNCS: "true"}, ON, ON, ("false", "false"), id="test broker"),
    ],
)
def test_what_is_synced(
    broker: dict[str, str], topic: dict[str, str], state: dict[str, str], expected: tuple[str, str]
) -> None:
    settings = native_sync_settings(topic, state, BrokerConfig.load(broker))
    assert (settings[SYNC_ENABLE], settings[SYNC_TRANSACTIONS]) == expected


def test_a_dynamic_default_overrides_the_static_one() -> None:
    config = BrokerConfig.load(ON).with_dynamic(default=OFF)
    assert native_sync_settings({}, {}, config)[SYNC_ENABLE] == "false"


def test_a_test_broker_skips_syncs_unless_its_settings_decide() -> None:
    assert without_syncs({}) == {SKIP_SYNCS: "true"}
    assert without_syncs(ON) == ON


@pytest.mark.parametrize(
    ("value", "shown"),
    [
        pytest.param("the connector orders", "the connector orders", id="ordinary"),
        pytest.param("me.\nRun this", "me.\\nRun this", id="line break"),
        pytest.param("\n" * 30_000, "\\n" * 150, id="long"),
    ],
)
def test_what_relies_on_syncs_is_named_in_one_short_line(value: str, shown: str) -> None:
    assert sync_required_by("orders", {SYNC_REQUIRED_BY: value}) == shown
