"""Registers the admin APIs that a broker forwards to the active controller."""

from __future__ import annotations

from collections.abc import Collection

from ottla._protocol.versions import ApiKey
from ottla.broker.metadata.channel import ControllerChannel
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.network.handlers import Handlers
from ottla.broker.security.client_quotas import ClientQuotas


def register_admin_apis(
    handlers: Handlers,
    metadata: MetadataPublisher,
    controller: ControllerChannel,
    quotas: ClientQuotas,
    listeners: Collection[str],
) -> None:
    @handlers.register(ApiKey.CREATE_TOPICS, ApiKey.DELETE_TOPICS, ApiKey.CREATE_PARTITIONS)
    def topic_api() -> object:
        from ottla.broker.controller.api import TopicApi

        return TopicApi(metadata, controller, quotas)

    @handlers.register(
        ApiKey.DESCRIBE_CONFIGS, ApiKey.ALTER_CONFIGS, ApiKey.INCREMENTAL_ALTER_CONFIGS, ApiKey.LIST_CONFIG_RESOURCES
    )
    def config_api() -> object:
        from ottla.broker.controller.configs_api import ConfigApi

        return ConfigApi(metadata, controller, listeners)

    @handlers.register(ApiKey.ELECT_LEADERS, ApiKey.ALTER_PARTITION_REASSIGNMENTS, ApiKey.LIST_PARTITION_REASSIGNMENTS)
    def election_api() -> object:
        from ottla.broker.controller.elections_api import ElectionApi

        return ElectionApi(controller)

    @handlers.register(
        ApiKey.DESCRIBE_QUORUM,
        ApiKey.ADD_RAFT_VOTER,
        ApiKey.REMOVE_RAFT_VOTER,
        ApiKey.UNREGISTER_CONTROLLER,
        ApiKey.UPDATE_FEATURES,
        ApiKey.UNREGISTER_BROKER,
    )
    def quorum_api() -> object:
        from ottla.broker.controller.quorum_api import QuorumApi

        return QuorumApi(controller)
