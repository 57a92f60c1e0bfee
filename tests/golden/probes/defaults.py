"""Every API in every version with only default values, which covers most formats and many validations."""

from __future__ import annotations

import importlib
from typing import Any

from ottla._protocol.codec import encode_request
from ottla._protocol.versions import ApiKey
from tests.golden.lab import CLIENT_APIS, Lab, Observation, probe, versions

UNSAFE = {ApiKey.UNREGISTER_BROKER, ApiKey.SASL_HANDSHAKE, ApiKey.SASL_AUTHENTICATE, ApiKey.PRODUCE}
"""Skipped: these would change the cluster, or have dedicated probes."""

NO_RESPONSE = {(ApiKey.ADD_PARTITIONS_TO_TXN, 4), (ApiKey.ADD_PARTITIONS_TO_TXN, 5)}
"""Kafka 4.3.1 never responds to an empty batch of transactions."""

WHOLE_CLUSTER = {
    ApiKey.METADATA,
    ApiKey.LIST_GROUPS,
    ApiKey.API_VERSIONS,
    ApiKey.LIST_CONFIG_RESOURCES,
    ApiKey.DESCRIBE_LOG_DIRS,
    ApiKey.DESCRIBE_TOPIC_PARTITIONS,
}
"""Their default request lists everything in the cluster, so only the error code is compared."""


def default_request(api: ApiKey) -> Any:
    name = api.name.lower()
    module = importlib.import_module(f"ottla._protocol.messages.{name}")
    return getattr(module, "".join(part.title() for part in name.split("_")) + "Request")()


def register(api: ApiKey) -> None:
    def send(lab: Lab, version: int) -> Observation:
        response = lab.request(api, default_request(api), version=version)
        if api in WHOLE_CLUSTER and isinstance(response, dict):
            return response.get("error_code", "NONE")
        return response

    send.__name__ = api.name.lower()
    probe(each=[version for version in versions(api) if (api, version) not in NO_RESPONSE and encodable(api, version)])(
        send
    )


def encodable(api: ApiKey, version: int) -> bool:
    """Whether kio encodes the defaults: a version may need a field that is nullable in others."""
    try:
        encode_request(api, version, default_request(api))
    except (TypeError, ValueError, AttributeError):
        return False
    return True


for _api in CLIENT_APIS:
    if _api not in UNSAFE:
        register(_api)
