"""The exception hierarchy."""

from __future__ import annotations

import pickle

import pytest

from ottla.client._network.errors import ConnectionLost, NotKafka
from ottla.errors import AuthorizationError, ErrorCode, FencedError, KafkaError, NotFoundError


@pytest.mark.parametrize(
    ("code", "kind"),
    [
        (ErrorCode.TOPIC_AUTHORIZATION_FAILED, AuthorizationError),
        (ErrorCode.PRODUCER_FENCED, FencedError),
        (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, NotFoundError),
        (ErrorCode.NOT_CONTROLLER, KafkaError),
    ],
)
def test_a_code_determines_the_error_class(code: ErrorCode, kind: type[KafkaError]) -> None:
    error = KafkaError(code, "because")
    assert type(error) is kind
    assert (error.code, str(error), str(KafkaError(code))) == (code, "because", code.name)


@pytest.mark.parametrize(
    "error", [KafkaError(ErrorCode.PRODUCER_FENCED), ConnectionLost("gone"), NotKafka("a web server")]
)
def test_errors_reach_other_processes_unchanged(error: KafkaError) -> None:
    copy = pickle.loads(pickle.dumps(error))
    assert (type(copy), copy.code, str(copy)) == (type(error), error.code, str(error))
