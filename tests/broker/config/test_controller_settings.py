"""Which value applies when the files of a broker and its controllers differ."""

from __future__ import annotations

import pytest

from ottla._protocol.messages.create_mirror_topics import CreatableMirrorTopic, CreateMirrorTopicsRequest
from ottla.broker.config import BrokerConfig
from ottla.broker.config.controller_settings import (
    CLUSTER_DEFAULTS,
    Overridden,
    TopicDefaults,
    auto_creation_defaults,
    controller_settings,
    creation_defaults,
    overridden,
)
from ottla.broker.controller.topic_defaults import with_defaults


def counts(partitions: int, replicas: int) -> dict[str, str]:
    return {"num.partitions": str(partitions), "default.replication.factor": str(replicas)}


def of_file(settings: dict[str, str]) -> dict[str, str]:
    return controller_settings(BrokerConfig.load(CLUSTER_DEFAULTS | settings))


@pytest.mark.parametrize(
    ("broker", "controllers", "automatic", "requested"),
    [
        ({}, [counts(3, 3)], (-1, -1), (-1, -1)),
        (counts(5, 2), [{}], (5, 2), (5, 2)),
        (counts(5, 2), [counts(5, 2)], (-1, -1), (-1, -1)),
        (counts(1, 1), [counts(3, 3)], (1, 1), (-1, -1)),
        (counts(5, 3), [counts(3, 2)], (5, 3), (-1, 3)),
        (counts(5, 2), [counts(5, 2), {}], (5, 2), (5, 2)),
    ],
    ids=["controller only", "broker only", "equal", "lower", "higher", "one controller lacks them"],
)
def test_the_counts_that_a_broker_requests(
    broker: dict[str, str], controllers: list[dict[str, str]], automatic: tuple[int, int], requested: tuple[int, int]
) -> None:
    assert auto_creation_defaults(broker, controllers) == automatic
    assert creation_defaults(broker, controllers) == requested


def test_a_mirrored_topic_gets_the_replication_factor_of_the_broker() -> None:
    request = CreateMirrorTopicsRequest(topics=(CreatableMirrorTopic(name="t", num_partitions=4),))
    (topic,) = with_defaults(request, TopicDefaults(5, 2)).topics
    assert (topic.num_partitions, topic.replication_factor) == (4, 2)


@pytest.mark.parametrize(
    ("broker", "controller", "reported"),
    [
        ({"ottla.balancer.enable": " TRUE"}, {"ottla.balancer.enable": "true"}, []),
        ({"unclean.leader.election.enable": "false"}, {}, []),
        ({}, {"broker.session.timeout.ms": "9000"}, []),
        ({"broker.session.timeout.ms": "9000"}, {}, [("broker.session.timeout.ms", "9000", "2500")]),
        ({"delegation.token.secret.key": "hidden"}, {}, [("delegation.token.secret.key", "[set]", "[unset]")]),
    ],
    ids=["other spelling", "default", "not given", "given", "secret"],
)
def test_a_setting_is_reported_if_the_controller_applies_another_value(
    broker: dict[str, str], controller: dict[str, str], reported: list[Overridden]
) -> None:
    assert list(overridden(of_file(broker), of_file(controller))) == reported
