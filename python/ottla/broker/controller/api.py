"""CreateTopics, DeleteTopics and CreatePartitions: quotas, timeouts and API versions around the controller's logic.

The response is sent after the change is committed and applied on this broker. If the client's timeout expires first,
the response is REQUEST_TIMED_OUT, as in Kafka, and the change may still complete.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

import trio
from msgspec.structs import replace

from ottla._protocol.messages.create_partitions import (
    CreatePartitionsRequest,
    CreatePartitionsResponse,
    CreatePartitionsTopicResult,
)
from ottla._protocol.messages.create_topics import (
    CreatableTopicResult,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from ottla._protocol.messages.delete_topics import (
    DeletableTopicResult,
    DeleteTopicsRequest,
    DeleteTopicsResponse,
)
from ottla._protocol.versions import ApiKey
from ottla.broker.clock import clock_held
from ottla.broker.controller.core.replication_control import deletion_disabled
from ottla.broker.metadata.channel import ControllerChannel
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.network.context import RequestContext
from ottla.broker.security.client_quotas import ClientQuotas
from ottla.errors import ErrorCode, KafkaError

_DELETION_DISABLED_FROM_VERSION: Final = 3
_INVALID_ENTRY: Final = (ErrorCode.INVALID_REQUEST, "Specify either a topic name or a topic id.")
TIMED_OUT: Final = KafkaError(ErrorCode.REQUEST_TIMED_OUT, "The request timed out. The change may still complete.")


_QUOTA_KNOWN_FROM: Final = {ApiKey.CREATE_TOPICS: 6, ApiKey.DELETE_TOPICS: 5, ApiKey.CREATE_PARTITIONS: 3}
"""First versions that support THROTTLING_QUOTA_EXCEEDED. Older requests are served, then throttled (KIP-599)."""


@dataclass(slots=True)
class TopicApi:
    metadata: MetadataPublisher
    controller: ControllerChannel
    quotas: ClientQuotas

    def _count(self, context: RequestContext, partitions: int) -> None:
        """Charge the partitions to be created or deleted to the client's quota.

        Raises:
            KafkaError: THROTTLING_QUOTA_EXCEEDED if the quota is exhausted.
        """

        def used(count: int) -> int:
            connection = context.connection
            return self.quotas.on_mutations(connection.principal, context.client_id, count, context.now.now_ms)

        wait_ms = used(0)
        if wait_ms and context.version >= _QUOTA_KNOWN_FROM[context.api]:
            context.throttle_ms = wait_ms
            raise KafkaError(ErrorCode.THROTTLING_QUOTA_EXCEEDED, "The client exceeded its controller mutation quota.")
        wait_ms = used(partitions)
        if context.version < _QUOTA_KNOWN_FROM[context.api]:
            context.throttle_ms = wait_ms

    async def handle_create_topics(self, context: RequestContext, request: CreateTopicsRequest) -> CreateTopicsResponse:
        failed = TIMED_OUT
        with clock_held(), trio.move_on_after(max(request.timeout_ms, 0) / 1000):
            try:
                if not request.validate_only:
                    self._count(
                        context, sum(max(topic.num_partitions, len(topic.assignments), 1) for topic in request.topics)
                    )
                response: CreateTopicsResponse = await self.controller.handle(request)
                return response
            except KafkaError as error:
                failed = error
        return CreateTopicsResponse(
            topics=tuple(
                CreatableTopicResult(name=name, error_code=failed.code, error_message=failed.message)
                for name in dict.fromkeys(topic.name for topic in request.topics)
            )
        )

    async def handle_delete_topics(self, context: RequestContext, request: DeleteTopicsRequest) -> DeleteTopicsResponse:
        if not self.metadata.config.boolean("delete.topic.enable"):
            # Kafka checks only the controller's setting. A deletion cannot be undone, so the broker's counts too.
            return _for_version(deletion_disabled(request), context.version)
        failed = TIMED_OUT
        with clock_held(), trio.move_on_after(max(request.timeout_ms, 0) / 1000):
            try:
                self._count(context, self._partitions_of(request))
                response: DeleteTopicsResponse = await self.controller.handle(request)
                return _for_version(response, context.version)
            except KafkaError as error:
                failed = error
        named = ((name, None) for name in request.topic_names)
        requested = dict.fromkeys([*((topic.name, topic.topic_id) for topic in request.topics), *named])
        return DeleteTopicsResponse(
            responses=tuple(
                DeletableTopicResult(name=name, topic_id=topic_id, error_code=code, error_message=message)
                for name, topic_id, (code, message) in (
                    # An invalid entry gets INVALID_REQUEST even if the deletion of the other topics times out.
                    (
                        name,
                        topic_id,
                        _INVALID_ENTRY if (name is None) == (topic_id is None) else (failed.code, failed.message),
                    )
                    for name, topic_id in requested
                )
            )
        )

    def _partitions_of(self, request: DeleteTopicsRequest) -> int:
        image = self.metadata.image
        names = [image.topic(name) for name in (*request.topic_names, *(t.name for t in request.topics if t.name))]
        topics = [*names, *(image.topics.get(t.topic_id) for t in request.topics if t.topic_id is not None)]
        return sum(len(topic.partitions) for topic in topics if topic is not None)

    async def handle_create_partitions(
        self, context: RequestContext, request: CreatePartitionsRequest
    ) -> CreatePartitionsResponse:
        failed = TIMED_OUT
        with clock_held(), trio.move_on_after(max(request.timeout_ms, 0) / 1000):
            try:
                if not request.validate_only:
                    known = [(topic.count, self.metadata.image.topic(topic.name)) for topic in request.topics]
                    self._count(context, sum(max(count - len(t.partitions), 0) for count, t in known if t is not None))
                response: CreatePartitionsResponse = await self.controller.handle(request)
                return response
            except KafkaError as error:
                failed = error
        return CreatePartitionsResponse(
            results=tuple(
                CreatePartitionsTopicResult(name=name, error_code=failed.code, error_message=failed.message)
                for name in dict.fromkeys(topic.name for topic in request.topics)
            )
        )


def _for_version(response: DeleteTopicsResponse, version: int) -> DeleteTopicsResponse:
    """Replace TOPIC_DELETION_DISABLED with INVALID_REQUEST for clients that predate KIP-322."""
    if version >= _DELETION_DISABLED_FROM_VERSION:
        return response
    return replace(
        response,
        responses=tuple(
            replace(result, error_code=ErrorCode.INVALID_REQUEST)
            if result.error_code is ErrorCode.TOPIC_DELETION_DISABLED
            else result
            for result in response.responses
        ),
    )
