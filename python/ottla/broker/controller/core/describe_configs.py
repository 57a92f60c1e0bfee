"""DescribeConfigs and ListConfigResources, served from a metadata image and the broker's configuration.

Any broker can describe topics, groups, client metrics and the cluster-wide broker defaults. A broker's own
configuration is available only from that broker. The responses follow recorded responses of Apache Kafka 4.3.1
(tests/golden/admin).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from ottla._common.topics import SYNC_ENABLE, check_topic_name
from ottla._protocol.messages.describe_configs import (
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResourceResult,
    DescribeConfigsResponse,
    DescribeConfigsResult,
    DescribeConfigsSynonym,
)
from ottla._protocol.messages.list_config_resources import (
    ConfigResource,
    ListConfigResourcesRequest,
    ListConfigResourcesResponse,
)
from ottla.broker.config import (
    AUTHORIZER_KEYS,
    BROKER_KEYS,
    CLIENT_METRICS_KEYS,
    DESCRIBED_TOPIC_KEYS,
    GROUP_KEYS,
    SETTABLE_BROKER_KEYS,
    TOPIC_KEYS,
    BrokerConfig,
    ConfigKey,
    ConfigSource,
    ResourceType,
    Setting,
    UpdateMode,
    topic_setting,
)
from ottla.broker.config.bucket import DISKLESS
from ottla.broker.config.sync import is_synced
from ottla.broker.controller.core.result import Rejected
from ottla.broker.metadata.core.image import MetadataImage
from ottla.errors import ErrorCode, KafkaError

_UNKNOWN_TYPE: Final = 0
_ALL_TYPES: Final = (
    ResourceType.TOPIC,
    ResourceType.BROKER,
    ResourceType.BROKER_LOGGER,
    ResourceType.CLIENT_METRICS,
    ResourceType.GROUP,
)

RESPONSE_BYTES_MAX: Final = 100 << 20
"""A request may name the same resource any number of times."""

_ResultCache = dict[
    tuple[int, str, frozenset[str], frozenset[tuple[str, str]]], tuple[DescribeConfigsResourceResult, ...]
]
"""Cached results, by resource type, resource name (empty for topics), requested keys and overrides."""


class _Entry(Struct, frozen=True, kw_only=True):
    """One configuration key in a response.

    Attributes:
        settings: The value from every source that sets the key, in order of precedence.
        key: The key's definition, or None if Kafka does not define it.
        secret: Whether the values are hidden.
        source: The source to report, if it differs from that of the first setting.
    """

    name: str
    value: str | None
    settings: Sequence[Setting] = ()
    key: ConfigKey | None = None
    read_only: bool = False
    secret: bool = False
    source: ConfigSource | None = None

    def result(self, *, with_synonyms: bool, with_documentation: bool) -> DescribeConfigsResourceResult:
        source = self.source or (self.settings[0].source if self.settings else ConfigSource.DEFAULT)
        synonyms = (
            DescribeConfigsSynonym(
                name=setting.name, value=None if self.secret else setting.text, source=setting.source
            )
            for setting in self.settings
        )
        return DescribeConfigsResourceResult(
            name=self.name,
            value=None if self.secret else self.value,
            read_only=self.read_only,
            config_source=source,
            is_sensitive=self.secret,
            synonyms=tuple(synonyms) if with_synonyms else (),
            config_type=_UNKNOWN_TYPE if self.key is None else self.key.type,
            documentation=self.key.full_documentation if with_documentation and self.key is not None else None,
        )


def _size_bytes(entry: DescribeConfigsResourceResult) -> int:
    """Estimate the size of an entry on the wire."""
    return (len(entry.name) + len(entry.value or "")) * (1 + len(entry.synonyms)) + len(entry.documentation or "")


class ConfigDescriber(Struct, frozen=True, kw_only=True):
    """A broker's view of all configurations.

    Attributes:
        static: The broker's configuration without dynamic settings.
        log_levels: The broker's loggers and their levels, with Kafka's level names.
    """

    node_id: int
    image: MetadataImage
    static: BrokerConfig
    log_levels: Mapping[str, str]

    @property
    def config(self) -> BrokerConfig:
        """The broker's configuration with the dynamic settings applied."""
        return self.static.with_dynamic(
            default=self.image.config(ResourceType.BROKER, ""),
            broker=self.image.config(ResourceType.BROKER, str(self.node_id)),
        )

    def describe(self, request: DescribeConfigsRequest) -> DescribeConfigsResponse:
        cache: _ResultCache = {}
        results, size_bytes = [], 0
        for resource in request.resources:
            results.append(result := self._result(request, resource, cache))
            size_bytes += sum(map(_size_bytes, result.configs))
            if size_bytes > RESPONSE_BYTES_MAX:
                message = f"the response would exceed {RESPONSE_BYTES_MAX} bytes: describe fewer resources at a time"
                error = replace(result, error_code=ErrorCode.INVALID_REQUEST, error_message=message, configs=())
                results = [
                    replace(error, resource_type=each.resource_type, resource_name=each.resource_name)
                    for each in request.resources
                ]
                break
        return DescribeConfigsResponse(results=tuple(results))

    def _result(
        self, request: DescribeConfigsRequest, resource: DescribeConfigsResource, cache: _ResultCache
    ) -> DescribeConfigsResult:
        try:
            configs = self._configs(request, resource, cache)
        except KafkaError as rejected:
            return DescribeConfigsResult(
                error_code=rejected.code,
                error_message=rejected.message,
                resource_type=resource.resource_type,
                resource_name=resource.resource_name,
            )
        return DescribeConfigsResult(
            resource_type=resource.resource_type, resource_name=resource.resource_name, configs=configs
        )

    def _configs(
        self, request: DescribeConfigsRequest, resource: DescribeConfigsResource, cache: _ResultCache
    ) -> tuple[DescribeConfigsResourceResult, ...]:
        """Return the entries of a resource. Most topics have identical entries, which are built only once."""
        entries = self._entries(resource)
        wanted = frozenset(resource.configuration_keys or ())
        overrides = self.image.config(resource.resource_type, resource.resource_name)
        name = "" if resource.resource_type == ResourceType.TOPIC else resource.resource_name
        kind = resource.resource_type, name, wanted, frozenset(overrides.items())
        if kind not in cache:
            cache[kind] = tuple(
                [
                    entry.result(
                        with_synonyms=request.include_synonyms, with_documentation=request.include_documentation
                    )
                    for entry in entries
                    if not wanted or entry.name in wanted
                ]
            )
        return cache[kind]

    def _entries(self, resource: DescribeConfigsResource) -> Iterator[_Entry]:
        name = resource.resource_name
        if resource.resource_type == ResourceType.TOPIC:
            check_topic_name(name)
            if name not in self.image.topic_ids:
                raise Rejected(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"There is no topic named {name}.")
            return self._topic_entries(self.image.config(ResourceType.TOPIC, name))
        if resource.resource_type == ResourceType.BROKER:
            if not name:
                return self._default_broker_entries()
            self._check_own_id(name)
            return self._broker_entries()
        if resource.resource_type == ResourceType.BROKER_LOGGER:
            self._check_own_id(name)
            return (
                _Entry(name=logger, value=level, source=ConfigSource.BROKER_LOGGER)
                for logger, level in sorted(self.log_levels.items())
            )
        if not name:
            raise Rejected(ErrorCode.INVALID_REQUEST, "The resource has no name.")
        if resource.resource_type == ResourceType.CLIENT_METRICS:
            return _subscription_entries(self.image.config(ResourceType.CLIENT_METRICS, name))
        if resource.resource_type == ResourceType.GROUP:
            return self._group_entries(self.image.config(ResourceType.GROUP, name))
        raise Rejected(ErrorCode.INVALID_REQUEST, f"Resources of type {resource.resource_type} have no configuration.")

    def _check_own_id(self, name: str) -> None:
        if name != str(self.node_id):
            raise Rejected(
                ErrorCode.INVALID_REQUEST, f"This is broker {self.node_id}; send the request to broker {name!r}."
            )

    def _topic_entries(self, overrides: Mapping[str, str]) -> Iterator[_Entry]:
        config = self.config
        # Kafka lacks these keys, so they are described only where they are set.
        own = {name for name in overrides if name == DISKLESS or name.startswith("ottla.")}
        if not is_synced(overrides, config):  # also if that is the brokers' default
            own.add(SYNC_ENABLE)
        for key in (*DESCRIBED_TOPIC_KEYS, *(TOPIC_KEYS[name] for name in sorted(own) if name in TOPIC_KEYS)):
            value, _ = topic_setting(key, overrides, config)
            settings = []
            if key.name in overrides:
                text = key.format(value) or ""
                settings.append(Setting(name=key.name, text=text, source=ConfigSource.TOPIC))
            if key.synonyms:
                settings += config.settings(BROKER_KEYS[key.synonyms[0][0]])
            yield _Entry(name=key.name, value=key.format(value), settings=settings, key=key)

    def _broker_entries(self) -> Iterator[_Entry]:
        config = self.config
        for name, key in sorted(BROKER_KEYS.items()):
            if not key.internal:
                yield _Entry(
                    name=name,
                    value=key.format(config.value(name)),
                    settings=config.settings(key),
                    key=key,
                    read_only=key.mode is UpdateMode.READ_ONLY,
                    secret=key.is_sensitive,
                )
        others = {name for _, layer in config.layers() for name in layer if name not in BROKER_KEYS}
        for name in sorted(others):
            settings = [
                Setting(name=name, text=layer[name], source=source)
                for source, layer in config.layers()
                if name in layer
            ]
            rate = SETTABLE_BROKER_KEYS.get(name)
            if name in AUTHORIZER_KEYS:  # Kafka hides the authorizer settings, but `ottla can` needs them
                yield _Entry(name=name, value=self.static.static.get(name), settings=settings, read_only=True)
            elif rate is None:
                # An unknown key may hold a secret, so it is reported as sensitive, as in Kafka.
                yield _Entry(name=name, value=None, settings=settings, read_only=True, secret=True)
            else:
                yield _Entry(name=name, value=settings[0].text, settings=settings, key=rate)

    def _default_broker_entries(self) -> Iterator[_Entry]:
        """Yield only the cluster-wide dynamic defaults."""
        for name, text in sorted(self.image.config(ResourceType.BROKER, "").items()):
            key = SETTABLE_BROKER_KEYS.get(name)
            setting = Setting(name=name, text=text, source=ConfigSource.DYNAMIC_DEFAULT_BROKER)
            yield _Entry(
                name=name,
                value=None if key is None else key.format(key.parse(text)),
                settings=(setting,),
                key=key,
                read_only=key is None or key.mode is UpdateMode.READ_ONLY,
                secret=key is None or key.is_sensitive,
            )

    def _group_entries(self, overrides: Mapping[str, str]) -> Iterator[_Entry]:
        config = self.config
        for name, key in sorted(GROUP_KEYS.items()):
            if key.internal and not (name.startswith("ottla.") and name in overrides):
                continue
            if key.synonyms:
                settings = config.settings(BROKER_KEYS[key.synonyms[0][0]])
            else:
                settings = [Setting(name=name, text=key.default or "", source=ConfigSource.DEFAULT)]
            value = key.parse(settings[0].text)
            if name in overrides:
                value = key.parse(overrides[name])
                settings.insert(0, Setting(name=name, text=key.format(value) or "", source=ConfigSource.GROUP))
            yield _Entry(name=name, value=key.format(value), settings=settings, key=key)

    def list_resources(self, request: ListConfigResourcesRequest, *, api_version: int) -> ListConfigResourcesResponse:
        """List the resources that have or can have a configuration."""
        # Version 0 lists only client metrics subscriptions (KIP-1000).
        types = (ResourceType.CLIENT_METRICS,) if api_version == 0 else request.resource_types or _ALL_TYPES
        if not set(types) <= set(_ALL_TYPES):
            return ListConfigResourcesResponse(error_code=ErrorCode.UNSUPPORTED_VERSION)
        return ListConfigResourcesResponse(
            config_resources=tuple(
                ConfigResource(resource_name=name, resource_type=kind)
                for kind in dict.fromkeys(types)
                for name in self._names(kind)
            )
        )

    def _names(self, kind: int) -> Iterable[str]:
        if kind == ResourceType.TOPIC:
            return sorted(self.image.topic_ids)
        if kind in (ResourceType.BROKER, ResourceType.BROKER_LOGGER):
            return [str(broker_id) for broker_id in sorted(self.image.brokers)]
        return sorted(resource.name for resource in self.image.configs if resource.type == kind)


def _subscription_entries(overrides: Mapping[str, str]) -> Iterator[_Entry]:
    for name, key in sorted(CLIENT_METRICS_KEYS.items()):
        if name in overrides:
            value = key.format(key.parse(overrides[name]))
            setting = Setting(name=name, text=value or "", source=ConfigSource.CLIENT_METRICS)
            yield _Entry(name=name, value=value, settings=(setting,), key=key)
        else:
            yield _Entry(name=name, value=key.default, key=key)
