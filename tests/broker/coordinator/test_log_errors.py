"""The errors that a coordinator's clients receive when its log rejects an append."""

from __future__ import annotations

import pytest

from ottla.broker.coordinator.core.shard import Batch, coordinator_error
from ottla.broker.transactions.verifier import produce_error
from ottla.errors import ErrorCode, KafkaError
from tests.broker.coordinator.test_coordinator_runtime import Harness, run

EXPECTED_BY_CLIENTS = {
    ErrorCode.NOT_COORDINATOR,
    ErrorCode.COORDINATOR_NOT_AVAILABLE,
    ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
    ErrorCode.UNKNOWN_SERVER_ERROR,
    ErrorCode.INVALID_PRODUCER_EPOCH,
    ErrorCode.INVALID_TXN_STATE,
    ErrorCode.TRANSACTION_COORDINATOR_FENCED,
}


@pytest.mark.parametrize(
    ("error", "reported"),
    [
        (KafkaError(ErrorCode.FENCED_LEADER_EPOCH), ErrorCode.NOT_COORDINATOR),
        (KafkaError(ErrorCode.UNKNOWN_LEADER_EPOCH), ErrorCode.NOT_COORDINATOR),
        (OSError("the disk failed"), ErrorCode.NOT_COORDINATOR),
        (KafkaError(ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND), ErrorCode.COORDINATOR_NOT_AVAILABLE),
        (KafkaError(ErrorCode.INVALID_RECORD), ErrorCode.UNKNOWN_SERVER_ERROR),
    ],
    ids=["newer epoch", "older epoch", "disk", "replication", "invalid batch"],
)
def test_a_rejected_append_is_reported_as_a_coordinator_error(error: Exception, reported: ErrorCode) -> None:
    def reject(_batch: Batch) -> None:
        raise error

    async def test(harness: Harness) -> None:
        await harness.serve()
        harness.log.append = reject  # type: ignore[method-assign,assignment]
        with pytest.raises(KafkaError) as failed:
            await harness.commit(5)
        assert failed.value.code is reported
        assert harness.committed() == -1

    run(test)


def test_no_error_of_the_log_reaches_a_client() -> None:
    assert {coordinator_error(code) for code in ErrorCode if code is not ErrorCode.NONE} == EXPECTED_BY_CLIENTS


def test_a_producer_retries_while_its_transaction_coordinator_moves() -> None:
    code, _ = produce_error(coordinator_error(ErrorCode.FENCED_LEADER_EPOCH), version=12)
    assert code is ErrorCode.NOT_ENOUGH_REPLICAS
