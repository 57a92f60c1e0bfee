"""The broker's configuration under Kafka's key names: definitions, validation and effective values."""

from ottla._config.definition import ConfigKey, ConfigType, InvalidConfig, UpdateMode
from ottla.broker.config.effective import (
    AUTHORIZER_KEYS,
    BrokerConfig,
    ConfigSource,
    LogConfig,
    ResourceType,
    Setting,
    check_broker_config,
    topic_setting,
)
from ottla.broker.config.group import CLIENT_METRICS_KEYS, GROUP_KEYS, parse_configs
from ottla.broker.config.keys import BROKER_KEYS, DEVIATIONS, SETTABLE_BROKER_KEYS, Deviation
from ottla.broker.config.topic import DESCRIBED_TOPIC_KEYS, TOPIC_KEYS, validate_topic_configs
from ottla.broker.config.without_effect import dynamic_keys_without_effect

__all__ = [
    "AUTHORIZER_KEYS",
    "BROKER_KEYS",
    "CLIENT_METRICS_KEYS",
    "DESCRIBED_TOPIC_KEYS",
    "DEVIATIONS",
    "GROUP_KEYS",
    "SETTABLE_BROKER_KEYS",
    "TOPIC_KEYS",
    "BrokerConfig",
    "ConfigKey",
    "ConfigSource",
    "ConfigType",
    "Deviation",
    "InvalidConfig",
    "LogConfig",
    "ResourceType",
    "Setting",
    "UpdateMode",
    "check_broker_config",
    "dynamic_keys_without_effect",
    "parse_configs",
    "topic_setting",
    "validate_topic_configs",
]
