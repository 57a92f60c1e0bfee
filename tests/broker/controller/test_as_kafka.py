"""Our controller against the recorded responses of Apache Kafka 4.4.0 (tests/golden/admin)."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import pytest

from ottla._protocol.codec import decode_response, encode_response
from ottla._protocol.messages.describe_configs import DescribeConfigsRequest, DescribeConfigsResource
from ottla._protocol.messages.list_config_resources import ListConfigResourcesRequest
from ottla._protocol.versions import API_VERSIONS
from ottla.broker.config import DEVIATIONS, ConfigSource
from ottla.broker.controller.core.describe_configs import ConfigDescriber
from ottla.errors import ErrorCode
from tests.golden.admin.plain import plain
from tests.golden.admin.record import RECORDING
from tests.golden.admin.scenario import SETTINGS, STEPS, Step
from tests.golden.recorded import load
from tests.kit.controller import Cluster

DIFFERENT: Final = {
    "describe: broker": "Kafka omits log.retention.hours of its file while log.retention.ms is set dynamically.",
}
"""Steps whose responses differ on purpose."""


def comparable(response: Any) -> Any:
    """Drop Ottla-specific keys, and defaults that Ottla changes."""
    if isinstance(response, list):
        kafkas = [e for e in response if not (isinstance(e, dict) and str(e.get("name")).startswith("ottla."))]
        return [comparable(entry) for entry in kafkas]
    if not isinstance(response, dict):
        return response
    if response.get("name") in {deviation.name for deviation in DEVIATIONS} and "synonyms" in response:
        set_somewhere = [synonym for synonym in response["synonyms"] if synonym["source"] != ConfigSource.DEFAULT]
        is_default = response["config_source"] == ConfigSource.DEFAULT
        return {**response, "synonyms": set_somewhere, "value": None if is_default else response["value"]}
    return {name: comparable(value) for name, value in response.items()}


class Broker:
    """The scenario's broker."""

    def __init__(self) -> None:
        self.cluster = Cluster(config=SETTINGS).start(1)

    def request(self, step: Step) -> Any:
        version = API_VERSIONS[step.api][1] if step.version is None else step.version
        describer = ConfigDescriber(
            node_id=1,
            image=self.cluster.image(),
            static=self.cluster.config,
            log_levels={},
        )
        if isinstance(step.request, DescribeConfigsRequest):
            response = describer.describe(step.request)
        elif isinstance(step.request, ListConfigResourcesRequest):
            response = describer.list_resources(step.request, api_version=version)
        else:
            response = self.cluster.call(step.request)
        return plain(decode_response(step.api, version, encode_response(step.api, version, response)))


Responses = Mapping[str, Any]
"""Responses by step name."""


@pytest.fixture(scope="module")
def ours() -> Responses:
    broker = Broker()
    return {step.name: broker.request(step) for step in STEPS}


@pytest.fixture(scope="module")
def kafkas() -> Responses:
    return {entry["step"]: entry["response"] for entry in load(RECORDING)}


@pytest.mark.parametrize("step", [step.name for step in STEPS])
def test_responses_match_kafka(step: str, ours: Responses, kafkas: Responses) -> None:
    if step in DIFFERENT:
        assert comparable(ours[step]) != comparable(kafkas[step]), "no longer different: take it off the list"
    else:
        assert comparable(ours[step]) == comparable(kafkas[step])


def test_too_many_new_partitions_are_a_policy_violation(ours: Responses) -> None:
    assert [result["error_code"] for result in ours["grow: 10001 more"]["results"]] == ["POLICY_VIOLATION"]


def test_a_response_with_configurations_has_a_size_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ottla.broker.controller.core.describe_configs.RESPONSE_BYTES_MAX", 500_000)
    cluster = Broker().cluster
    describer = ConfigDescriber(node_id=1, image=cluster.image(), static=cluster.config, log_levels={})
    broker = DescribeConfigsResource(resource_type=4, resource_name="1", configuration_keys=None)
    for count, code in ((1, ErrorCode.NONE), (50, ErrorCode.INVALID_REQUEST)):
        response = describer.describe(DescribeConfigsRequest(resources=(broker,) * count, include_documentation=True))
        assert [result.error_code for result in response.results] == [code] * count
