"""Applies a broker's defaults for new topics in a cluster whose controllers have other settings."""

from __future__ import annotations

from typing import Final

import trio
from msgspec.structs import replace

from ottla._protocol.messages.create_mirror_topics import CreatableMirrorTopic, CreateMirrorTopicsRequest
from ottla._protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest
from ottla._protocol.messages.incremental_alter_configs import (
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
)
from ottla.broker.config import ResourceType
from ottla.broker.config.controller_settings import LEFT_TO_CONTROLLER, TopicDefaults
from ottla.broker.metadata.channel import ControllerChannel
from ottla.broker.metadata.core.image import ConfigResource
from ottla.broker.metadata.lifecycle import RETRY_S
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.observability.event_log import EventLog
from ottla.errors import ErrorCode, KafkaError

log = EventLog("topic_defaults")

_MIN_ISR: Final = "min.insync.replicas"


def with_defaults(
    request: CreateTopicsRequest | CreateMirrorTopicsRequest, defaults: TopicDefaults
) -> CreateTopicsRequest | CreateMirrorTopicsRequest:
    """Return the request with `defaults` in place of the counts that it leaves to the controller."""
    if defaults == TopicDefaults():
        return request
    return replace(request, topics=tuple(_topic_with_defaults(topic, defaults) for topic in request.topics))


def _topic_with_defaults(
    topic: CreatableTopic | CreatableMirrorTopic, defaults: TopicDefaults
) -> CreatableTopic | CreatableMirrorTopic:
    if isinstance(topic, CreatableTopic) and topic.assignments:
        return topic  # its counts must stay -1
    if topic.num_partitions == LEFT_TO_CONTROLLER:
        topic = replace(topic, num_partitions=defaults.partitions)
    if topic.replication_factor == LEFT_TO_CONTROLLER:
        topic = replace(topic, replication_factor=defaults.replication_factor)
    return topic


async def seed_min_isr(metadata: MetadataPublisher, controller: ControllerChannel) -> None:
    """Raise a new cluster's min.insync.replicas to this broker's. Call it before the broker registers.

    The first controller stores its own value for the whole cluster, which takes precedence over the brokers' files.
    Once the cluster has topics, only an operator changes it, and a broker with another value logs the difference.
    """
    wanted = metadata.config.static.get(_MIN_ISR)
    stored = metadata.committed_configs.get(ConfigResource(ResourceType.BROKER, ""), {}).get(_MIN_ISR)
    if wanted is None or stored is None or int(wanted) <= int(stored):
        return
    if metadata.registration is not None or metadata.has_topics:
        return
    change = AlterableConfig(name=_MIN_ISR, value=wanted.strip())
    resource = AlterConfigsResource(resource_type=ResourceType.BROKER, resource_name="", configs=(change,))
    response = await _until_responded(controller, IncrementalAlterConfigsRequest(resources=(resource,)))
    (result,) = response.responses
    if result.error_code is not ErrorCode.NONE:
        raise KafkaError(result.error_code, f"{_MIN_ISR}={wanted} was not stored: {result.error_message}")
    log.info("cluster_default_raised", key=_MIN_ISR, before=stored, after=change.value)


async def _until_responded(
    controller: ControllerChannel, request: IncrementalAlterConfigsRequest
) -> IncrementalAlterConfigsResponse:
    """Send a request, and repeat it while no controller is active, as the rest of a broker's startup does."""
    while True:
        try:
            response: IncrementalAlterConfigsResponse = await controller.handle(request)
            return response
        except KafkaError as error:
            if not error.retriable:
                raise
            log.warning("waiting_for_controllers", reason=str(error))
        await trio.sleep(RETRY_S)
