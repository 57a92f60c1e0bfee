"""The rules for the settings of tiered and diskless topics. The responses are those of Kafka's tiered storage."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from ottla._common.topics import BACKUP, is_internal, is_service_topic
from ottla._config.definition import InvalidConfig
from ottla.broker.config.effective import BrokerConfig, ResourceType, topic_setting
from ottla.broker.config.mirror import BASE_EPOCH, PROMOTED_EPOCH
from ottla.broker.config.topic import TOPIC_KEYS

URL: Final = "ottla.remote.storage.url"
SYSTEM_ENABLE: Final = "remote.log.storage.system.enable"
STORAGE_DEFAULT: Final = "ottla.topic.storage.default"
TIERED: Final = "remote.storage.enable"
DISKLESS: Final = "diskless.enable"
UNCLEAN: Final = "unclean.leader.election.enable"
COPY_DISABLE: Final = "remote.log.copy.disable"
AS_TOTAL: Final = -2
TIERING_CHANGES: Final = "ottla.tiering.changes"
"""How often tiering was turned off, or on again."""
TIERING_EPOCH: Final = "ottla.tiering.epoch"
"""The change with which the current use of the bucket began, or the last one ended. Earlier manifests are void."""
TIERING_STATE: Final = (TIERING_CHANGES, TIERING_EPOCH)
"""The controller keeps these among a topic's settings. Clients neither see nor set them."""


def _is_set(name: str, overrides: Mapping[str, str]) -> bool:
    return name in overrides and bool(TOPIC_KEYS[name].parse(overrides[name]))


def is_diskless(overrides: Mapping[str, str]) -> bool:
    return _is_set(DISKLESS, overrides)


def tiering_changes(overrides: Mapping[str, str]) -> int:
    return int(overrides.get(TIERING_CHANGES, 0))


def tiering_epoch(overrides: Mapping[str, str]) -> int:
    return int(overrides.get(TIERING_EPOCH, 0))


def check_stored(overrides: Mapping[str, str]) -> None:
    """Raise `InvalidConfig` if a topic's settings from a bucket do not say how it is stored."""
    for name in (TIERED, DISKLESS, BACKUP):
        _is_set(name, overrides)
    for name in (*TIERING_STATE, BASE_EPOCH, PROMOTED_EPOCH):
        if not overrides.get(name, "0").isdecimal():
            raise InvalidConfig(f"{name} is {overrides[name][:100]!r}, which is not a number")


def is_leaving(overrides: Mapping[str, str]) -> bool:
    """Return whether tiering was turned off, and the replicas have not all confirmed that they can do without it."""
    return tiering_changes(overrides) > tiering_epoch(overrides) and not _is_set(TIERED, overrides)


def tiering_state_after(topic: str, before: Mapping[str, str], after: Mapping[str, str]) -> dict[str, str]:
    """Return the `TIERING_STATE` of a topic whose settings change."""
    state, changes = {name: before[name] for name in TIERING_STATE if name in before}, tiering_changes(before)
    is_on = _is_set(TIERED, after)
    if is_on == _is_set(TIERED, before) or (is_on and not changes) or is_backed_up(topic, before) or is_diskless(after):
        return state
    is_new_epoch = is_on and not is_leaving(before)
    return state | dict.fromkeys(TIERING_STATE if is_new_epoch else (TIERING_CHANGES,), str(changes + 1))


def is_in_bucket(overrides: Mapping[str, str]) -> bool:
    """Return whether the bucket may have the only copy of a topic's records."""
    return _is_set(TIERED, overrides) or is_diskless(overrides) or is_leaving(overrides)


def accepts_loss(overrides: Mapping[str, str]) -> bool:
    """Return whether a topic may continue without records that the bucket has lost. No broker default allows that."""
    return _is_set(UNCLEAN, overrides)


def is_backed_up(topic: str, overrides: Mapping[str, str]) -> bool:
    """Return whether a topic is copied to the bucket without being tiered, because a restore needs it."""
    return is_internal(topic) or is_service_topic(topic) or _is_set(BACKUP, overrides)


def keeps_local(topic: str, overrides: Mapping[str, str], config: BrokerConfig) -> bool:
    """Return whether a topic uses the bucket, but its replicas must hold its records themselves."""
    if is_diskless(overrides):
        return False
    is_read_only = _is_set(TIERED, overrides) and _is_set(COPY_DISABLE, overrides)
    if is_read_only and "compact" in topic_setting(TOPIC_KEYS["cleanup.policy"], overrides, config)[0]:
        return True  # only a whole log can be compacted locally
    return is_leaving(overrides) or (is_backed_up(topic, overrides) and bool(config.text(URL)))


def has_diskless_topic(configs: Mapping[Any, Mapping[str, str]]) -> bool:
    """Return whether any topic is diskless. `configs` is by (resource type, name)."""
    return any(kind == ResourceType.TOPIC and is_diskless(overrides) for (kind, _), overrides in configs.items())


def native_settings(
    topic: str, overrides: Mapping[str, str], config: BrokerConfig, *, has_diskless: bool
) -> dict[str, str]:
    """Return what the data plane needs in addition to a topic's effective configuration.

    With `has_diskless`, acknowledged records may depend on a backed-up topic, so that topic waits for the bucket too.
    """
    if is_diskless(overrides):
        return {DISKLESS: "true"}
    settings = {TIERING_EPOCH: overrides[TIERING_EPOCH]} if TIERING_EPOCH in overrides else {}
    settings |= {COPY_DISABLE: "true"} if is_leaving(overrides) else {}
    if keeps_local(topic, overrides, config):
        settings |= {TIERED: "true", "ottla.remote.keeps.local": "true"}
    if has_diskless and is_backed_up(topic, overrides):
        settings["ottla.remote.awaits.bucket"] = "true"
    return settings


def check_bucket_settings(config: BrokerConfig) -> None:
    """Raise `InvalidConfig` if a broker's settings need a bucket that it does not have."""
    default = config.text(STORAGE_DEFAULT)
    if default == "tiered" and not config.boolean(SYSTEM_ENABLE):
        raise InvalidConfig(f"{STORAGE_DEFAULT}=tiered needs {SYSTEM_ENABLE}=true.")
    if not config.text(URL) and (config.boolean(SYSTEM_ENABLE) or default == "diskless"):
        wanting = f"{SYSTEM_ENABLE}=true" if config.boolean(SYSTEM_ENABLE) else f"{STORAGE_DEFAULT}=diskless"
        raise InvalidConfig(f"{wanting} needs {URL}, such as s3://bucket/prefix or file:///directory.")


def check_needs_no_bucket(configs: Mapping[Any, Mapping[str, str]]) -> None:
    """Raise `InvalidConfig` if any topic is tiered or diskless. `configs` is by (resource type, name)."""
    for (kind, name), overrides in configs.items():
        if kind == ResourceType.TOPIC and is_in_bucket(overrides):
            raise InvalidConfig(f"The topic {name} has records in a bucket: set {URL}.")


def with_default_storage(overrides: dict[str, str], config: BrokerConfig) -> dict[str, str]:
    """Return a new topic's settings with the cluster's default kind of storage, unless they choose one."""
    name = {"tiered": TIERED, "diskless": DISKLESS}.get(config.text(STORAGE_DEFAULT) or "")
    return overrides if name is None or name in overrides or is_in_bucket(overrides) else overrides | {name: "true"}


def check_topic_storage(values: Mapping[str, Any], config: BrokerConfig) -> None:
    """Raise `InvalidConfig` if a topic's effective settings do not suit a tiered or diskless topic."""
    if values.get(DISKLESS):
        if not config.text(URL):
            raise InvalidConfig(f"{DISKLESS} cannot be true: the controller has no {URL}.")
        if values["remote.log.copy.disable"]:
            raise InvalidConfig("remote.log.copy.disable cannot be true for a diskless topic.")
    elif not values[TIERED]:
        return
    elif not config.boolean(SYSTEM_ENABLE):
        raise InvalidConfig(f"{TIERED} cannot be true: set {SYSTEM_ENABLE}=true and {URL} on all nodes.")
    for name in ("retention.ms", "retention.bytes"):
        local, total = values[f"local.{name}"], values[name]
        if local != AS_TOTAL and total >= 0 and not 0 <= local <= total:
            raise InvalidConfig(f"local.{name} ({local}) must not be unlimited or exceed {name} ({total}).")
        if values["remote.log.copy.disable"] and local not in (AS_TOTAL, total):
            raise InvalidConfig(f"With remote.log.copy.disable=true, local.{name} must be -2 or equal {name}.")


def check_storage_change(before: Mapping[str, str], after: Mapping[str, str]) -> None:
    """Raise `InvalidConfig` for a change of a topic's settings that would strand its records."""
    if is_diskless(before) != is_diskless(after):
        raise InvalidConfig(f"{DISKLESS} cannot be changed: create another topic, and copy the records.")
    if _is_set(BACKUP, before) and not _is_set(BACKUP, after):
        raise InvalidConfig(f"{BACKUP} cannot be turned off: create another topic, and copy the records.")
    if _is_set(TIERED, before) and not is_in_bucket(after) and not _is_set("remote.log.delete.on.disable", after):
        raise InvalidConfig(
            f"Turning {TIERED} off deletes the objects in the bucket, and needs remote.log.delete.on.disable=true. "
            "Unless the topic is compacted, the records that no disk has are lost. To keep them readable, set "
            "remote.log.copy.disable=true instead."
        )
