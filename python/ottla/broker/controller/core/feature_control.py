"""Finalized features: the feature levels at which the whole cluster runs (KIP-584, KIP-1022).

A level is accepted only if every registered broker and controller supports it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from ottla._protocol.messages.update_features import (
    FeatureUpdateKey,
    UpdatableFeatureResult,
    UpdateFeaturesRequest,
    UpdateFeaturesResponse,
)
from ottla.broker.config import BrokerConfig, ResourceType
from ottla.broker.config.topic import MIN_ISR
from ottla.broker.controller.core.result import ControllerResult, Rejected
from ottla.broker.metadata.core.delta import MetadataDelta
from ottla.broker.metadata.core.features import ELR_VERSION_FEATURE, SUPPORTED_FEATURES, UNIMPLEMENTED_LEVELS
from ottla.broker.metadata.core.records import (
    METADATA_VERSION_FEATURE,
    ConfigRecord,
    FeatureLevelRecord,
    FeatureRange,
    MetadataRecord,
    PartitionChangeRecord,
)
from ottla.errors import ErrorCode

_UPGRADE, _SAFE_DOWNGRADE, _UNSAFE_DOWNGRADE = 1, 2, 3


def bootstrap_records(config: BrokerConfig) -> list[MetadataRecord]:
    """Return the first records of a new cluster's metadata log."""
    levels = [FeatureLevelRecord(name=name, feature_level=high) for name, (_, high) in SUPPORTED_FEATURES.items()]
    return [*levels, _cluster_min_isr(config)]


def _cluster_min_isr(config: BrokerConfig) -> ConfigRecord:
    """Return the cluster-wide min.insync.replicas. ELR depends on it, so brokers may not override it."""
    return ConfigRecord(
        resource_type=ResourceType.BROKER,
        resource_name="",
        name=MIN_ISR,
        value=str(config.integer(MIN_ISR)),
    )


class FeatureControl:
    """Handler of UpdateFeatures. The updates of one request are atomic."""

    def __init__(self, metadata: MetadataDelta, config: BrokerConfig) -> None:
        self._metadata = metadata
        self._config = config
        self.connected: Callable[[], Mapping[int, tuple[FeatureRange, ...]]] = dict
        """Returns the features that the other running controllers support, by node id."""

    def update_features(self, request: UpdateFeaturesRequest) -> ControllerResult[UpdateFeaturesResponse]:
        records: dict[str, FeatureLevelRecord] = {}
        preparations: list[MetadataRecord] = []
        for update in request.feature_updates:
            if (update.feature, update.max_version_level) == ("kraft.version", 1):
                # `kafka-features --release-version` requests this level. It is a no-op: Ottla's voter set is always
                # dynamic.
                continue
            try:
                self._check(update)
            except Rejected as rejected:
                text = f"Nothing was updated, because of {update.feature}: {rejected.message}"
                return ControllerResult(response=UpdateFeaturesResponse(error_code=rejected.code, error_message=text))
            if self._metadata.features.get(update.feature, 0) != update.max_version_level:
                records[update.feature] = FeatureLevelRecord(
                    name=update.feature, feature_level=update.max_version_level
                )
                if update.feature == ELR_VERSION_FEATURE:
                    preparations = self._before_elr() if update.max_version_level else self._after_elr()
        results = tuple(
            # Kafka sets the message to the error's name even on success.
            UpdatableFeatureResult(feature=update.feature, error_message=ErrorCode.NONE.name)
            for update in request.feature_updates
        )
        return ControllerResult(
            response=UpdateFeaturesResponse(results=results),
            records=() if request.validate_only else [*preparations, *records.values()],
        )

    def _before_elr(self) -> list[MetadataRecord]:
        """Return the records that replace per-broker values of min.insync.replicas with a cluster-wide one."""
        configs = self._metadata.configs
        records: list[MetadataRecord] = [
            ConfigRecord(resource_type=resource.type, resource_name=resource.name, name=MIN_ISR, value=None)
            for resource, values in configs.items()
            if resource.type == ResourceType.BROKER and resource.name and MIN_ISR in values
        ]
        if MIN_ISR not in self._metadata.config(ResourceType.BROKER, ""):
            records.append(_cluster_min_isr(self._config))
        return records

    def _after_elr(self) -> list[MetadataRecord]:
        """Return the records that clear every ELR. An empty ISR is refilled from the ELR or the last known ELR."""
        return [
            PartitionChangeRecord(
                partition_id=index,
                topic_id=topic.topic_id,
                isr=None if partition.isr else partition.eligible_leader_replicas or partition.last_known_elr,
                eligible_leader_replicas=(),
                last_known_elr=(),
            )
            for topic in self._metadata.topics.values()
            for index, partition in topic.partitions.items()
            if partition.eligible_leader_replicas or partition.last_known_elr
        ]

    def _check(self, update: FeatureUpdateKey) -> None:
        # Version 0 uses `allow_downgrade`, later versions `upgrade_type`.
        kind = _SAFE_DOWNGRADE if update.allow_downgrade else update.upgrade_type
        level, now = update.max_version_level, self._metadata.features.get(update.feature, 0)
        wrong = None
        if kind not in (_UPGRADE, _SAFE_DOWNGRADE, _UNSAFE_DOWNGRADE):
            wrong = f"the upgrade type {kind} is unknown"
        elif level < 0:
            wrong = f"level {level} is negative"
        elif update.feature not in SUPPORTED_FEATURES and update.feature not in UNIMPLEMENTED_LEVELS:
            wrong = "the feature does not exist here"
        elif level == now:
            # Tools send every feature of a release, so accept an unchanged level even if it is in
            # `UNIMPLEMENTED_LEVELS`.
            return
        elif update.feature == METADATA_VERSION_FEATURE and level < now:
            wrong = f"level {level} is below {now}, and metadata might be lost"
        else:
            low, high = SUPPORTED_FEATURES.get(update.feature, (0, 0))
            if not low <= level <= high:
                wrong = f"level {level} is outside {low} to {high}"
            elif level < now and kind == _UPGRADE:
                wrong = f"level {level} is below {now}, and the request does not allow a downgrade"
            elif level > now and kind != _UPGRADE:
                wrong = f"level {level} is above {now}, which is not a downgrade"
            else:
                wrong = self._unsupported_reason(update.feature, level)
        if wrong is not None:
            raise Rejected(ErrorCode.INVALID_UPDATE_VERSION, f"{wrong}.")

    def _unsupported_reason(self, feature: str, level: int) -> str | None:
        """Describe a node that does not support the level, if any. An unlisted feature is supported at level 0 only."""
        nodes: list[tuple[str, tuple[FeatureRange, ...]]] = [
            *((f"broker {broker.broker_id}", broker.features) for broker in self._metadata.brokers.values()),
            *((f"controller {node.controller_id}", node.features) for node in self._metadata.controllers.values()),
            *((f"controller {node_id}", features) for node_id, features in self.connected().items()),
        ]
        for node, features in nodes:
            known = next(
                ((f.min_supported_version, f.max_supported_version) for f in features if f.name == feature), (0, 0)
            )
            if not known[0] <= level <= known[1]:
                return f"{node} supports levels {known[0]} to {known[1]}, not {level}"
        return None
