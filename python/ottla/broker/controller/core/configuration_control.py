"""Configuration of topics, brokers, groups and client metrics subscriptions.

The checks and their error codes follow recorded responses of Apache Kafka 4.3.1 (tests/golden/admin).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from enum import IntEnum
from typing import Any, Final

from ottla._auth.jaas import SASL_MECHANISMS, parse_login
from ottla._auth.principals import parse_kerberos_rules
from ottla._common.queues import dead_letter_topic, delay_topic
from ottla._common.topics import BACKUP, check_topic_name
from ottla._protocol.messages import alter_configs, incremental_alter_configs
from ottla._protocol.messages.create_topics import CreatableTopicConfigs
from ottla.broker.config import (
    BROKER_KEYS,
    CLIENT_METRICS_KEYS,
    DESCRIBED_TOPIC_KEYS,
    GROUP_KEYS,
    SETTABLE_BROKER_KEYS,
    TOPIC_KEYS,
    BrokerConfig,
    ConfigKey,
    ConfigType,
    InvalidConfig,
    ResourceType,
    UpdateMode,
    check_broker_config,
    parse_configs,
    topic_setting,
    validate_topic_configs,
)
from ottla.broker.config.bucket import (
    DISKLESS,
    TIERING_STATE,
    check_storage_change,
    check_topic_storage,
    is_backed_up,
    tiering_state_after,
    with_default_storage,
)
from ottla.broker.config.dead_letters import dead_letter_fault
from ottla.broker.config.effective import listener_key
from ottla.broker.config.group import (
    DEAD_LETTER_TOPIC,
    InvalidSubscription,
    check_group_bounds,
    parse_client_metrics,
)
from ottla.broker.config.mirror import MIRROR_STATE, mirror_state
from ottla.broker.config.protection import check_protection
from ottla.broker.config.queues import (
    QUEUE_KEYS,
    changed_queue_settings,
    check_queue_settings,
    has_delay_topic,
    holds_jobs,
    min_isr_settings,
    needs_backup,
    new_queue_settings,
)
from ottla.broker.config.topic import MIN_ISR
from ottla.broker.controller.core.result import RECORDS_MAX, ControllerResult, Rejected
from ottla.broker.metadata.core.delta import MetadataDelta
from ottla.broker.metadata.core.features import ELR_VERSION_FEATURE, SHARE_VERSION_FEATURE
from ottla.broker.metadata.core.image import ConfigResource
from ottla.broker.metadata.core.records import NO_LEADER, ConfigRecord, MetadataRecord, PartitionChangeRecord
from ottla.errors import ErrorCode, KafkaError

CLUSTER_BROKERS: Final = ConfigResource(ResourceType.BROKER, "")
"""The resource that holds the cluster-wide broker defaults."""
_STORE_PREFIXES: Final = ("ssl.key.", "ssl.keystore.", "ssl.truststore.")
"""Prefixes of the key store and trust store settings (Kafka's `SslConfigs.RECONFIGURABLE_CONFIGS`)."""
_STARTUP_ONLY: Final = ("listeners", "num.network.threads")
"""Settings that are dynamic in Kafka, but read only at startup here. A value that Kafka stored can be deleted."""


class Operation(IntEnum):
    """An operation of IncrementalAlterConfigs (KIP-339)."""

    SET = 0
    DELETE = 1
    APPEND = 2
    SUBTRACT = 3


_KEYS: Final[Mapping[int, Mapping[str, ConfigKey]]] = {
    ResourceType.TOPIC: TOPIC_KEYS,
    ResourceType.BROKER: BROKER_KEYS,
    ResourceType.CLIENT_METRICS: CLIENT_METRICS_KEYS,
    ResourceType.GROUP: GROUP_KEYS,
}


class ConfigurationControl:
    """Handler of configuration changes, and source of the configuration of new topics."""

    def __init__(self, metadata: MetadataDelta, config: BrokerConfig, *, node_id: int) -> None:
        self._metadata = metadata
        self._config = config
        self._node_id = node_id
        self._defaults: tuple[BrokerConfig, dict[str, Any]] | None = None
        """The values that a topic without overrides has under a configuration."""

    def effective_config(self) -> BrokerConfig:
        """Return this node's configuration with the dynamic settings applied."""
        return self._config.with_dynamic(
            default=self._metadata.config(*CLUSTER_BROKERS),
            broker=self._metadata.config(ResourceType.BROKER, str(self._node_id)),
        )

    def new_topic_configs(self, pairs: Iterable[tuple[str, str | None]]) -> dict[str, str]:
        """Validate the configuration of a new topic, or raise `Rejected`. If a key is repeated, the last value wins."""
        configs: dict[str, str] = {}
        for name, value in pairs:
            if value is None:
                raise Rejected(ErrorCode.INVALID_CONFIG, f"{name} has no value.")
            configs[name] = value
        configs = with_default_storage(configs, self._config)
        if configs:
            self._check_topic_configs(configs)
        return configs

    def topic_overrides(self, topic: str) -> Mapping[str, str]:
        return self._metadata.config(ResourceType.TOPIC, topic)

    def new_queue_configs(
        self, topic: str, configs: Mapping[str, str], partitions: int, replicas: int
    ) -> dict[str, str]:
        """Return the settings that a new topic of a queue gets in addition, or raise `Rejected`."""
        try:
            added = new_queue_settings(topic, configs, partitions, self.topic_overrides)
        except InvalidConfig as wrong:
            raise Rejected(ErrorCode.INVALID_CONFIG, str(wrong)) from wrong
        return added | self._queue_min_isr(configs, replicas)

    def _queue_min_isr(self, configs: Mapping[str, str], replicas: int) -> dict[str, str]:
        if not holds_jobs(configs):
            return {}
        return min_isr_settings(configs, replicas=replicas, default=self.effective_config().integer(MIN_ISR))

    def described_topic_configs(self, overrides: Mapping[str, str]) -> tuple[CreatableTopicConfigs, ...]:
        """Return the effective configuration of a new topic for the CreateTopics response."""
        config = self.effective_config()
        keys = [*DESCRIBED_TOPIC_KEYS, *(TOPIC_KEYS[name] for name in overrides if TOPIC_KEYS[name].internal)]
        described = []
        for key in keys:
            value, source = topic_setting(key, overrides, config)
            text = overrides.get(key.name, key.format(value))
            described.append(CreatableTopicConfigs(name=key.name, value=text, config_source=source))
        return tuple(described)

    def incremental_alter_configs(
        self, request: incremental_alter_configs.IncrementalAlterConfigsRequest
    ) -> ControllerResult[incremental_alter_configs.IncrementalAlterConfigsResponse]:
        counts = Counter((resource.resource_type, resource.resource_name) for resource in request.resources)
        records: list[ConfigRecord] = []
        responses: list[incremental_alter_configs.AlterConfigsResourceResponse] = []
        for wanted in request.resources:
            resource = ConfigResource(wanted.resource_type, wanted.resource_name)
            code, text = ErrorCode.NONE, None
            try:
                _check_place(len(responses))
                changes = [(c.name, _operation(c.config_operation), c.value) for c in wanted.configs]
                _check_values(changes)
                self._check_resource(resource, count=counts[resource.type, resource.name])
                records += self._altered(resource, changes, records_left=RECORDS_MAX - len(records))
            except KafkaError as rejected:
                code, text = rejected.code, rejected.message
            responses.append(
                incremental_alter_configs.AlterConfigsResourceResponse(
                    error_code=code, error_message=text, resource_type=resource.type, resource_name=resource.name
                )
            )
        response = incremental_alter_configs.IncrementalAlterConfigsResponse(responses=tuple(responses))
        return ControllerResult(
            response=response, records=() if request.validate_only else self._with_elr_resets(records)
        )

    def legacy_alter_configs(
        self, request: alter_configs.AlterConfigsRequest
    ) -> ControllerResult[alter_configs.AlterConfigsResponse]:
        """Replace a resource's whole configuration: keys that are not in the request are removed."""
        counts = Counter((resource.resource_type, resource.resource_name) for resource in request.resources)
        records: list[ConfigRecord] = []
        responses: list[alter_configs.AlterConfigsResourceResponse] = []
        for wanted in request.resources:
            resource = ConfigResource(wanted.resource_type, wanted.resource_name)
            code, text = ErrorCode.NONE, None
            try:
                _check_place(len(responses))
                changes: list[tuple[str, Operation, str | None]] = [
                    (config.name, Operation.SET, config.value) for config in wanted.configs
                ]
                _check_values(changes)
                self._check_resource(resource, count=counts[resource.type, resource.name])
                named = {config.name for config in wanted.configs}
                # The kind of storage may come from the cluster's default, which the client does not know to repeat.
                named |= {DISKLESS, *TIERING_STATE, *MIRROR_STATE, *with_default_storage({}, self._config)}
                named.update(QUEUE_KEYS)  # a tool that replaces the settings must not turn a queue into a plain topic
                unnamed = [name for name in self._metadata.config(*resource) if name not in named]
                changes += [(name, Operation.DELETE, None) for name in unnamed]
                records += self._altered(resource, changes, records_left=RECORDS_MAX - len(records))
            except KafkaError as rejected:
                code, text = rejected.code, rejected.message
            responses.append(
                alter_configs.AlterConfigsResourceResponse(
                    error_code=code, error_message=text, resource_type=resource.type, resource_name=resource.name
                )
            )
        response = alter_configs.AlterConfigsResponse(responses=tuple(responses))
        return ControllerResult(
            response=response, records=() if request.validate_only else self._with_elr_resets(records)
        )

    def _with_elr_resets(self, records: Sequence[ConfigRecord]) -> list[MetadataRecord]:
        """Add records that clear the eligible leader replicas (ELR) where min.insync.replicas changes.

        With a lower minimum, a replica outside the ISR may miss acknowledged records. A leaderless partition
        acknowledges nothing, so it keeps its ELR. (Kafka clears it there too.)
        """
        changed = [record for record in records if record.name == MIN_ISR]
        if not changed:
            return list(records)
        names = {record.resource_name for record in changed if record.resource_type == ResourceType.TOPIC}
        affects_all_topics = any(record.resource_type != ResourceType.TOPIC for record in changed)
        return [
            *records,
            *(
                PartitionChangeRecord(partition_id=index, topic_id=topic.topic_id, eligible_leader_replicas=())
                for topic in self._metadata.topics.values()
                if affects_all_topics or topic.name in names
                for index, partition in topic.partitions.items()
                if partition.eligible_leader_replicas and partition.leader != NO_LEADER
            ),
        ]

    def _check_resource(self, resource: ConfigResource, *, count: int) -> None:
        if count > 1:
            raise Rejected(ErrorCode.INVALID_REQUEST, "The resource is named more than once.")
        if resource.type not in _KEYS:
            raise Rejected(ErrorCode.INVALID_REQUEST, f"Resources of type {resource.type} have no configuration here.")
        if resource.type == ResourceType.BROKER:
            self._check_broker(resource.name)
            return
        if not resource.name:
            raise Rejected(ErrorCode.INVALID_REQUEST, "Only brokers have a cluster-wide default; name the resource.")
        if resource.type == ResourceType.TOPIC:
            check_topic_name(resource.name)

    def _check_broker(self, name: str) -> None:
        if not name:
            return
        if not name.isascii() or not name.isdigit():
            raise Rejected(ErrorCode.INVALID_REQUEST, f"A broker resource name must be a broker id, not {name!r}.")
        if int(name) not in self._metadata.brokers:
            raise Rejected(ErrorCode.INVALID_REQUEST, f"There is no broker {name}.")

    def _altered(
        self, resource: ConfigResource, changes: Sequence[tuple[str, Operation, str | None]], *, records_left: int
    ) -> list[ConfigRecord]:
        if len({name for name, _, _ in changes}) != len(changes):
            raise Rejected(ErrorCode.INVALID_REQUEST, "A key is named more than once.")
        before = self._metadata.config(*resource)
        hidden = (*TIERING_STATE, *MIRROR_STATE) if resource.type == ResourceType.TOPIC else ()
        after = {name: value for name, value in before.items() if name not in hidden}
        for name, operation, value in changes:
            new = self._new_value(resource, name, operation, value, before.get(name))
            if new is None:
                after.pop(name, None)
            else:
                after[name] = new
        self._check_configs(resource, after, changed=[name for name, _, _ in changes])
        if resource.type == ResourceType.TOPIC and resource.name not in self._metadata.topic_ids:
            raise Rejected(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"There is no topic named {resource.name}.")
        added = self._queue_configs(resource.name, after) if resource.type == ResourceType.TOPIC else {}
        after |= added
        # Broker settings are written even if unchanged, so that the broker reloads the files that they refer to.
        rewrite = resource.type == ResourceType.BROKER
        after |= tiering_state_after(resource.name, before, after) | mirror_state(before) if hidden else {}
        records = [
            ConfigRecord(resource_type=resource.type, resource_name=resource.name, name=name, value=after.get(name))
            for name in dict.fromkeys([*(name for name, _, _ in changes), *hidden, *added])
            if after.get(name) != before.get(name) or (rewrite and name in after)
        ]
        records += self._backups_of_queue(resource.name, after) if resource.type == ResourceType.TOPIC else ()
        if len(records) > records_left:
            raise Rejected(ErrorCode.POLICY_VIOLATION, f"One request may change at most {RECORDS_MAX} keys.")
        return records

    def _queue_configs(self, topic: str, after: Mapping[str, str]) -> dict[str, str]:
        try:
            added = changed_queue_settings(topic, after, self.topic_overrides)
        except InvalidConfig as wrong:
            raise Rejected(ErrorCode.INVALID_CONFIG, str(wrong)) from wrong
        known = self._metadata.topic(topic)
        if known is not None and not holds_jobs(self.topic_overrides(topic)):
            added |= self._queue_min_isr(after, len(known.partitions[0].replicas))
        return added

    def _backups_of_queue(self, queue: str, after: Mapping[str, str]) -> list[ConfigRecord]:
        """Return the records that back up a queue's delayed jobs and dead letters, if it begins to use the bucket."""
        if not has_delay_topic(queue, self.topic_overrides):
            return []
        return [
            ConfigRecord(resource_type=ResourceType.TOPIC, resource_name=name, name=BACKUP, value="true")
            for name in (delay_topic(queue), dead_letter_topic(queue))
            if name in self._metadata.topic_ids
            and not is_backed_up(name, self.topic_overrides(name))
            and needs_backup(queue, after, self.topic_overrides(name))
        ]

    def _new_value(
        self, resource: ConfigResource, name: str, operation: Operation, value: str | None, current: str | None
    ) -> str | None:
        if operation is Operation.DELETE:
            return None
        if operation is Operation.SET:
            return value
        key = _KEYS[resource.type].get(name)
        if key is None or key.type is not ConfigType.LIST:
            raise Rejected(ErrorCode.INVALID_CONFIG, f"{name} is not a list, so APPEND and SUBTRACT do not apply.")
        entries = list(key.entries(key.default or "" if current is None else current))
        given = Counter(key.entries(value or ""))
        if operation is Operation.APPEND:
            present = set(entries)
            return ",".join([*entries, *(entry for entry in given if entry not in present)])
        kept = []
        for entry in entries:
            given[entry] -= 1
            if given[entry] < 0:
                kept.append(entry)
        return ",".join(kept)

    def _check_configs(self, resource: ConfigResource, configs: Mapping[str, str], *, changed: Sequence[str]) -> None:
        try:
            if resource.type == ResourceType.TOPIC:
                self._check_topic_configs(configs)
                check_storage_change(self._metadata.config(*resource), configs)
            elif resource.type == ResourceType.GROUP:
                check_group_bounds(parse_configs(GROUP_KEYS, configs, what="group"), self.effective_config())
                if DEAD_LETTER_TOPIC in changed:
                    self._check_dead_letters(configs.get(DEAD_LETTER_TOPIC, ""))
            elif resource.type == ResourceType.CLIENT_METRICS:
                parse_client_metrics(configs)
            else:
                self._check_broker_configs(resource, configs, changed=changed)
        except InvalidConfig as wrong:
            blames_request = resource.type == ResourceType.BROKER or isinstance(wrong, InvalidSubscription)
            code = ErrorCode.INVALID_REQUEST if blames_request else ErrorCode.INVALID_CONFIG
            raise Rejected(code, str(wrong)) from wrong

    def _check_dead_letters(self, topic: str) -> None:
        """Raise `InvalidConfig` for a dead-letter topic that could not be written to. Kafka fails only on write."""
        if not topic:
            return
        fault = dead_letter_fault(
            topic,
            self._metadata.config(ResourceType.TOPIC, topic) if topic in self._metadata.topic_ids else None,
            config=self.effective_config(),
            share_version=self._metadata.features.get(SHARE_VERSION_FEATURE, 0),
        )
        if fault is not None:
            raise InvalidConfig(f"{DEAD_LETTER_TOPIC} cannot be {topic!r}: {fault}.")

    def _check_topic_configs(self, configs: Mapping[str, str]) -> None:
        config = self.effective_config()
        if self._defaults is None or self._defaults[0] != config:
            self._defaults = config, {key.name: topic_setting(key, {}, config)[0] for key in DESCRIBED_TOPIC_KEYS}
        try:
            values = validate_topic_configs(configs, effective=self._defaults[1])
            check_topic_storage(values, config)
            check_queue_settings(values)
        except InvalidConfig as wrong:
            raise Rejected(ErrorCode.INVALID_CONFIG, str(wrong)) from wrong

    def _check_broker_configs(
        self, resource: ConfigResource, configs: Mapping[str, str], *, changed: Sequence[str]
    ) -> None:
        if MIN_ISR in changed and self._metadata.features.get(ELR_VERSION_FEATURE, 0):
            if resource.name:
                text = (
                    f"{MIN_ISR} must be set for all brokers, not for one, while eligible leader replicas are enabled."
                )
                raise Rejected(ErrorCode.INVALID_CONFIG, text)
            if MIN_ISR not in configs:
                text = f"{MIN_ISR} must be set for all brokers while eligible leader replicas are enabled."
                raise Rejected(ErrorCode.INVALID_CONFIG, text)
        for name in changed:
            key = BROKER_KEYS.get(name)
            if key is None:
                if name in configs:
                    _check_listener_setting(name, configs[name], for_all=not resource.name)
                continue
            if key.mode is UpdateMode.READ_ONLY or (name in _STARTUP_ONLY and name in configs):
                raise InvalidConfig(f"{name} is read only at startup and cannot be changed while the broker runs.")
            if key.name.startswith(_STORE_PREFIXES) and name in configs:
                raise InvalidConfig(f"{name} is changed per listener, under the prefix listener.name. and its name.")
            if key.mode is UpdateMode.PER_BROKER and not resource.name and name in configs:
                raise InvalidConfig(f"{name} is a per-broker setting and cannot be set cluster-wide.")
        for name, text in configs.items():
            if name in SETTABLE_BROKER_KEYS:
                SETTABLE_BROKER_KEYS[name].parse(text)
        check_protection({name: configs[name] for name in changed if name in configs})
        default = configs if not resource.name else self._metadata.config(*CLUSTER_BROKERS)
        check_broker_config(self._config.with_dynamic(default=default, broker=configs if resource.name else {}))


def _check_listener_setting(name: str, text: str, *, for_all: bool) -> None:
    """Validate a `listener.name.` setting without reading files, or raise `InvalidConfig`."""
    key = listener_key(name)
    if key is None:
        return
    if key.mode is UpdateMode.READ_ONLY:
        raise InvalidConfig(f"{name} is read only at startup and cannot be changed while the broker runs.")
    if key.mode is UpdateMode.PER_BROKER and for_all:
        raise InvalidConfig(f"{name} is a per-broker setting and cannot be set cluster-wide.")
    value = key.parse(text)
    try:
        if key.name == "sasl.jaas.config":
            parse_login(text)
        elif key.name == "sasl.kerberos.principal.to.local.rules":
            parse_kerberos_rules(value)
        elif key.name == "sasl.enabled.mechanisms" and not (value and set(value) <= set(SASL_MECHANISMS)):
            raise ValueError(f"the mechanisms are {', '.join(SASL_MECHANISMS)}")
    except ValueError as error:
        raise InvalidConfig(f"{name}: {error}.") from None


def _check_place(index: int) -> None:
    """Bound the time of a request, which is validated in one step."""
    if index >= RECORDS_MAX:
        raise Rejected(ErrorCode.POLICY_VIOLATION, f"One request may name at most {RECORDS_MAX} resources.")


def _check_values(changes: Sequence[tuple[str, Operation, str | None]]) -> None:
    without = [name for name, operation, value in changes if value is None and operation is not Operation.DELETE]
    if without:
        raise Rejected(ErrorCode.INVALID_REQUEST, f"{', '.join(without)}: there is no value.")


def _operation(number: int) -> Operation:
    try:
        return Operation(number)
    except ValueError:
        raise Rejected(ErrorCode.INVALID_REQUEST, f"There is no operation {number} on a key.") from None
