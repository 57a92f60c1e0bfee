"""Kafka's admin APIs on a controller listener, as used by `--bootstrap-controller` (KIP-919).

They work even if no broker is running. Every controller serves them, and forwards changes to the active one.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from ottla._auth.acl import CLUSTER_NAME, Operation, ResourceType
from ottla._protocol.codec import is_flexible
from ottla._protocol.errors import MalformedMessage
from ottla._protocol.header import encode_response_frame, skip_tags
from ottla._protocol.messages.api_versions import ApiVersion, ApiVersionsResponse
from ottla._protocol.messages.describe_cluster import (
    DescribeClusterBroker,
    DescribeClusterRequest,
    DescribeClusterResponse,
)
from ottla._protocol.versions import API_VERSIONS, ApiKey
from ottla.broker.config import BrokerConfig
from ottla.broker.controller.core.describe_configs import ConfigDescriber
from ottla.broker.controller.quorum_api import describe_quorum
from ottla.broker.metadata.api import CLUSTER_OPERATIONS, ENDPOINT_CONTROLLERS, NO_OPERATIONS
from ottla.broker.metadata.versions_api import address_error, with_features
from ottla.broker.network.connection import CloseConnection
from ottla.broker.network.decoding import LARGE_BYTES_MIN, decode_if_small, decode_large
from ottla.broker.network.dispatch import failure, unsupported
from ottla.broker.network.forwarding import SERVED, Requester, Served
from ottla.broker.network.time_slices import ClientWork, offload
from ottla.broker.observability.event_log import EventLog
from ottla.broker.observability.log_levels import log_levels
from ottla.broker.rpc.frames import RequestFrame
from ottla.broker.rpc.server import Caller
from ottla.broker.security.controller_listener import ControllerListeners
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from collections.abc import Callable

    from ottla.broker.controller.runtime import ControllerRuntime
    from ottla.broker.metadata.channel import ControllerChannel

log = EventLog("controller_service")

APIS: Final = (
    ApiKey.API_VERSIONS,
    ApiKey.DESCRIBE_CLUSTER,
    ApiKey.DESCRIBE_CONFIGS,
    ApiKey.INCREMENTAL_ALTER_CONFIGS,
    ApiKey.DESCRIBE_QUORUM,
    ApiKey.ADD_RAFT_VOTER,
    ApiKey.REMOVE_RAFT_VOTER,
    ApiKey.UPDATE_FEATURES,
    ApiKey.UNREGISTER_BROKER,
    ApiKey.ELECT_LEADERS,
    ApiKey.ALTER_PARTITION_REASSIGNMENTS,
    ApiKey.LIST_PARTITION_REASSIGNMENTS,
)
_ADVERTISED: Final = tuple(
    ApiVersion(api_key=api, min_version=API_VERSIONS[api][0], max_version=API_VERSIONS[api][1])
    for api in sorted((*APIS, ApiKey.SASL_HANDSHAKE, ApiKey.SASL_AUTHENTICATE))
)


class AdminApi:
    """Serves the Kafka protocol requests that reach one controller."""

    def __init__(
        self,
        node: ControllerChannel,
        cluster_id: Callable[[], str | None],
        runtime: ControllerRuntime,
        listeners: ControllerListeners,
        config: BrokerConfig,
    ) -> None:
        self._node = node
        self._cluster_id = cluster_id
        self._runtime = runtime
        self._listeners = listeners
        self._config = config

    async def respond(self, caller: Caller, frame: RequestFrame) -> bytes:
        """Return the response frame.

        Raises:
            MalformedMessage: The request cannot be served, and the connection must close.
        """
        work = ClientWork(caller.principal)
        return await work.run(partial(self._serve, work, caller, frame))

    async def _serve(self, work: ClientWork, caller: Caller, frame: RequestFrame) -> bytes:
        if frame.key not in APIS:
            raise MalformedMessage(f"a controller does not serve API key {frame.key}: clients connect to a broker")
        api, version = ApiKey(frame.key), frame.version
        if not API_VERSIONS[api][0] <= version <= API_VERSIONS[api][1]:
            rejection = unsupported(api, version, frame.correlation_id)
            if isinstance(rejection, bytes):
                return rejection
            raise MalformedMessage(f"{api.name} version {version} is not supported")
        work.is_large = len(frame.body) >= LARGE_BYTES_MIN
        body = (
            frame.body[await offload(partial(skip_tags, frame.body, 0)) :] if is_flexible(api, version) else frame.body
        )
        request = decode_if_small(api, version, body) or await decode_large(work, api, version, body)
        try:
            requester = Requester(principal=caller.principal, host=caller.address[0], api=api, version=version)
            if self._listeners.acls.authorizer is not None:
                SERVED.set(Served(requester, type(request)))  # each request has a separate task
            # Any client may describe the brokers. To describe the controllers, Kafka requires ALTER on the cluster.
            if api is ApiKey.DESCRIBE_CLUSTER and not self._listeners.acls.allows(
                requester.principal, requester.host, Operation.ALTER, ResourceType.CLUSTER, CLUSTER_NAME
            ):
                raise KafkaError(ErrorCode.CLUSTER_AUTHORIZATION_FAILED)
            verdict = await offload(partial(self._listeners.acls.check_for, requester, request))
            allowed = request if verdict is None else verdict.request
            response = None if allowed is None else await self._respond(api, version, allowed)
            if verdict is not None:
                response = await offload(partial(verdict.finish, response))
            return await offload(
                partial(encode_response_frame, api, version, response, correlation_id=frame.correlation_id)
            )
        except KafkaError as error:
            response = failure(api, version, error.code, error.message)
        except Exception as error:
            log.error("request_failed", request=api.name, error=error)
            response = failure(api, version, ErrorCode.UNKNOWN_SERVER_ERROR, None)
        if isinstance(response, CloseConnection):
            raise MalformedMessage(response.reason)
        return encode_response_frame(api, version, response, correlation_id=frame.correlation_id)

    async def _respond(self, api: ApiKey, version: int, request: Any) -> Any:
        match api:
            case ApiKey.API_VERSIONS:
                error = address_error(request, self._cluster_id(), self._runtime.quorum.settings.node_id)
                if error is not ErrorCode.NONE:
                    return ApiVersionsResponse(error_code=error)
                return with_features(_ADVERTISED, self._runtime.committed_image(), version)
            case ApiKey.DESCRIBE_CLUSTER:
                return self._describe_cluster(request)
            case ApiKey.DESCRIBE_QUORUM:
                return await describe_quorum(self._node, request)
            case ApiKey.DESCRIBE_CONFIGS:
                node_id, image = self._runtime.quorum.settings.node_id, self._runtime.committed_image()
                describer = ConfigDescriber(node_id=node_id, image=image, static=self._config, log_levels=log_levels())
                return await offload(partial(describer.describe, request))
            case _:
                return await self._node.handle(request)

    def _describe_cluster(self, request: DescribeClusterRequest) -> DescribeClusterResponse:
        if request.endpoint_type != ENDPOINT_CONTROLLERS:
            raise KafkaError(ErrorCode.MISMATCHED_ENDPOINT_TYPE, "this is a controller's listener")
        running = self._runtime.voters.controllers()
        return DescribeClusterResponse(
            endpoint_type=ENDPOINT_CONTROLLERS,
            cluster_id=self._cluster_id() or "",
            controller_id=self._node.leader_id if self._node.leader_id in running else -1,
            brokers=tuple(
                DescribeClusterBroker(broker_id=node_id, host=node.endpoints[0].host, port=node.endpoints[0].port)
                for node_id, node in sorted(running.items())
            ),
            cluster_authorized_operations=CLUSTER_OPERATIONS
            if request.include_cluster_authorized_operations
            else NO_OPERATIONS,
        )
