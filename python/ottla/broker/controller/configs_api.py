"""The configuration APIs. Reads use the published metadata, changes go to the controller, log levels stay local."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from msgspec.structs import asdict, replace

from ottla._protocol.messages import alter_configs
from ottla._protocol.messages.describe_configs import DescribeConfigsRequest, DescribeConfigsResponse
from ottla._protocol.messages.incremental_alter_configs import (
    AlterConfigsResource,
    AlterConfigsResourceResponse,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
)
from ottla._protocol.messages.list_config_resources import (
    ListConfigResourcesRequest,
    ListConfigResourcesResponse,
)
from ottla.broker.config import InvalidConfig, ResourceType
from ottla.broker.controller.core.configuration_control import Operation
from ottla.broker.controller.core.describe_configs import ConfigDescriber
from ottla.broker.metadata.channel import ControllerChannel
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.network.context import RequestContext
from ottla.broker.network.time_slices import offload
from ottla.broker.observability.log_levels import check_log_level, log_levels, set_log_level
from ottla.broker.security.preflight import check_listeners
from ottla.broker.threads import in_thread
from ottla.errors import ErrorCode, KafkaError


@dataclass(slots=True)
class ConfigApi:
    metadata: MetadataPublisher
    controller: ControllerChannel
    listeners: Collection[str]

    def _describer(self) -> ConfigDescriber:
        return ConfigDescriber(
            node_id=self.metadata.node_id,
            image=self.metadata.image,
            static=self.metadata.config,
            log_levels=log_levels(),
        )

    async def handle_describe_configs(
        self, context: RequestContext, request: DescribeConfigsRequest
    ) -> DescribeConfigsResponse:
        return await offload(partial(self._describer().describe, request))

    async def handle_list_config_resources(
        self, context: RequestContext, request: ListConfigResourcesRequest
    ) -> ListConfigResourcesResponse:
        return self._describer().list_resources(request, api_version=context.version)

    async def handle_alter_configs(
        self, context: RequestContext, request: alter_configs.AlterConfigsRequest
    ) -> alter_configs.AlterConfigsResponse:
        try:
            rejected = await self._preflight(request.resources)
            rest = tuple(
                resource for resource in request.resources if not rejected or not self._is_this_broker(resource)
            )
            response: alter_configs.AlterConfigsResponse = await self.controller.handle(
                replace(request, resources=rest)
            )
        except KafkaError as error:
            return alter_configs.AlterConfigsResponse(
                responses=tuple(
                    alter_configs.AlterConfigsResourceResponse(
                        error_code=error.code,
                        error_message=error.message,
                        resource_type=resource.resource_type,
                        resource_name=resource.resource_name,
                    )
                    for resource in request.resources
                )
            )
        failures = (alter_configs.AlterConfigsResourceResponse(**asdict(each)) for each in rejected)
        return replace(response, responses=(*response.responses, *failures))

    def _is_this_broker(self, resource: Any) -> bool:
        return (resource.resource_type, resource.resource_name) == (ResourceType.BROKER, str(self.metadata.node_id))

    async def _preflight(self, resources: Sequence[Any]) -> tuple[AlterConfigsResourceResponse, ...]:
        """Validate changes to this broker's TLS and SASL settings locally, and return the error responses."""
        own = [resource for resource in resources if self._is_this_broker(resource)]
        if len(own) != 1 or not any(c.name.startswith(("listener.name.", "ssl.", "sasl.")) for c in own[0].configs):
            return ()
        config = self.metadata.broker_config
        dynamic = dict(config.dynamic) if isinstance(own[0], AlterConfigsResource) else {}
        for change in own[0].configs:
            operation = getattr(change, "config_operation", Operation.SET)
            if operation == Operation.DELETE:
                dynamic.pop(change.name, None)
            elif operation == Operation.SET and change.value is not None:
                dynamic[change.name] = change.value
        try:
            await in_thread(partial(check_listeners, config, dynamic, self.listeners))
        except InvalidConfig as error:
            return (_response(own[0], KafkaError(ErrorCode.INVALID_REQUEST, str(error))),)
        return ()

    async def handle_incremental_alter_configs(
        self, context: RequestContext, request: IncrementalAlterConfigsRequest
    ) -> IncrementalAlterConfigsResponse:
        loggers = [r for r in request.resources if r.resource_type == ResourceType.BROKER_LOGGER]
        others = tuple(r for r in request.resources if r.resource_type != ResourceType.BROKER_LOGGER)
        responses = await self._preflight(others)
        if responses:
            others = tuple(resource for resource in others if not self._is_this_broker(resource))
        if others:
            try:
                response: IncrementalAlterConfigsResponse = await self.controller.handle(
                    replace(request, resources=others)
                )
                responses += response.responses
            except KafkaError as error:
                responses += tuple(_response(resource, error) for resource in others)
        counts = Counter(resource.resource_name for resource in loggers)
        return IncrementalAlterConfigsResponse(
            responses=(
                *responses,
                *(
                    self._alter_log_levels(
                        resource, once=counts[resource.resource_name] == 1, applies=not request.validate_only
                    )
                    for resource in loggers
                ),
            )
        )

    def _alter_log_levels(
        self, resource: AlterConfigsResource, *, once: bool, applies: bool
    ) -> AlterConfigsResourceResponse:
        try:
            if not once:
                raise KafkaError(ErrorCode.INVALID_REQUEST, "The resource is named more than once.")
            if resource.resource_name != str(self.metadata.node_id):
                raise KafkaError(ErrorCode.INVALID_REQUEST, f"This is broker {self.metadata.node_id}.")
            if len({config.name for config in resource.configs}) != len(resource.configs):
                raise KafkaError(ErrorCode.INVALID_REQUEST, "A logger is named more than once.")
            levels: dict[str, str | None] = {}
            for config in resource.configs:
                deletes = config.config_operation == Operation.DELETE
                if not deletes and config.config_operation != Operation.SET:
                    raise KafkaError(ErrorCode.INVALID_REQUEST, "Log levels support only SET and DELETE.")
                if not deletes and config.value is None:
                    raise KafkaError(ErrorCode.INVALID_REQUEST, f"{config.name}: SET requires a value.")
                levels[config.name] = None if deletes else config.value
                check_log_level(config.name, levels[config.name])
        except KafkaError as error:
            return _response(resource, error)
        if applies:
            for name, level in levels.items():
                set_log_level(name, level)
        return _response(resource, None)


def _response(resource: AlterConfigsResource, error: KafkaError | None) -> AlterConfigsResourceResponse:
    return AlterConfigsResourceResponse(
        error_code=ErrorCode.NONE if error is None else error.code,
        error_message=None if error is None else error.message,
        resource_type=resource.resource_type,
        resource_name=resource.resource_name,
    )
