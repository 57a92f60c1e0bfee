"""ApiVersions: the supported API versions and finalized features. It is a client's first request (KIP-511).

From version 5, a client may name the cluster and node that it expects, based on its metadata. If a different cluster or
node now has the address, the client gets REBOOTSTRAP_REQUIRED.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Final

from ottla._protocol.messages.api_versions import (
    ApiVersion,
    ApiVersionsRequest,
    ApiVersionsResponse,
    FinalizedFeatureKey,
    SupportedFeatureKey,
)
from ottla.broker.metadata.core.features import SUPPORTED_FEATURES
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.network.context import RequestContext
from ottla.errors import ErrorCode

_SOFTWARE: Final = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9\-.]*[a-zA-Z0-9])?")
_SOFTWARE_FROM_VERSION: Final = 3
_ZERO_MINIMUM_FROM_VERSION: Final = 4
"""Older clients fail on features whose minimum level is 0, so those features are omitted (KAFKA-17011)."""

_NO_NODE: Final = -1
_UNSPECIFIED: Final = (None, _NO_NODE)


@dataclass(slots=True)
class VersionsApi:
    metadata: MetadataPublisher
    cluster_id: str
    api_keys: tuple[ApiVersion, ...]

    def handle_api_versions(self, context: RequestContext, request: ApiVersionsRequest) -> ApiVersionsResponse:
        if context.version >= _SOFTWARE_FROM_VERSION:
            name, version = request.client_software_name, request.client_software_version
            if not (_SOFTWARE.fullmatch(name) and _SOFTWARE.fullmatch(version)):
                return ApiVersionsResponse(error_code=ErrorCode.INVALID_REQUEST)
            context.connection.software = (name, version)
        error = address_error(request, self.cluster_id, self.metadata.node_id)
        if error is not ErrorCode.NONE:
            return ApiVersionsResponse(error_code=error)
        return with_features(self.api_keys, self.metadata.image, context.version)


def address_error(request: ApiVersionsRequest, cluster_id: str | None, node_id: int) -> ErrorCode:
    """Check the cluster id and node id that the client expects. Requests before version 5 have neither."""
    if (request.cluster_id, request.node_id) in (_UNSPECIFIED, (cluster_id, node_id)):
        return ErrorCode.NONE
    is_whole = request.cluster_id is not None and request.node_id != _NO_NODE
    return ErrorCode.REBOOTSTRAP_REQUIRED if is_whole else ErrorCode.INVALID_REQUEST


def with_features(api_keys: tuple[ApiVersion, ...], image: MetadataImage, version: int) -> ApiVersionsResponse:
    """Build the response that lists these APIs, the supported features and the finalized features."""
    return ApiVersionsResponse(
        api_keys=api_keys,
        supported_features=tuple(
            SupportedFeatureKey(name=name, min_version=low, max_version=high)
            for name, (low, high) in SUPPORTED_FEATURES.items()
            if low > 0 or version >= _ZERO_MINIMUM_FROM_VERSION
        ),
        finalized_features_epoch=image.offset,
        finalized_features=tuple(
            FinalizedFeatureKey(name=name, max_version_level=level, min_version_level=level)
            for name, level in image.features.items()
        ),
    )
