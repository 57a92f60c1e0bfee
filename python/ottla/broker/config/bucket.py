"""The rules for the settings of tiered and diskless topics. The responses are those of Kafka's tiered storage."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from ottla._common.topics import is_internal
from ottla._config.definition import InvalidConfig
from ottla.broker.config.effective import BrokerConfig, ResourceType
from ottla.broker.config.topic import TOPIC_KEYS

URL: Final = "ottla.remote.storage.url"
SYSTEM_ENABLE: Final = "remote.log.storage.system.enable"
STORAGE_DEFAULT: Final = "ottla.topic.storage.default"
TIERED: Final = "remote.storage.enable"
DISKLESS: Final = "diskless.enable"
UNCLEAN: Final = "unclean.leader.election.enable"
AS_TOTAL: Final = -2


def _is_set(name: str, overrides: Mapping[str, str]) -> bool:
    return name in overrides and bool(TOPIC_KEYS[name].parse(overrides[name]))


def is_diskless(overrides: Mapping[str, str]) -> bool:
    return _is_set(DISKLESS, overrides)


def is_in_bucket(overrides: Mapping[str, str]) -> bool:
    """Return whether the bucket may have the only copy of a topic's records."""
    return _is_set(TIERED, overrides) or is_diskless(overrides)


def accepts_loss(overrides: Mapping[str, str]) -> bool:
    """Return whether a topic may continue without records that the bucket has lost. No broker default allows that."""
    return _is_set(UNCLEAN, overrides)


def is_backed_up(topic: str) -> bool:
    """Return whether a topic is copied to the bucket without being tiered, because a restore needs it."""
    return is_internal(topic) or topic == "_schemas"


def native_settings(topic: str, overrides: Mapping[str, str], config: BrokerConfig) -> dict[str, str]:
    """Return what the data plane needs in addition to a topic's effective configuration."""
    if is_diskless(overrides):
        return {DISKLESS: "true"}
    return {TIERED: "true", "ottla.remote.keeps.local": "true"} if is_backed_up(topic) and config.text(URL) else {}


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
    if is_in_bucket(before) and not is_in_bucket(after) and not _is_set("remote.log.delete.on.disable", after):
        raise InvalidConfig(
            f"Turning {TIERED} off deletes the records in the bucket, and needs remote.log.delete.on.disable=true. To "
            "keep them readable, set remote.log.copy.disable=true instead."
        )
