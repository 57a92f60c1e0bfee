"""The settings of the transaction coordinator's state machine."""

from __future__ import annotations

from typing import NamedTuple


class TransactionConfig(NamedTuple):
    """Kafka's settings with underscores for dots, and the finalized transaction.version."""

    transaction_max_timeout_ms: int = 900_000
    transactional_id_expiration_ms: int = 604_800_000
    transaction_remove_expired_transaction_cleanup_interval_ms: int = 3_600_000
    add_partitions_to_txn_retry_backoff_max_ms: int = 100
    """How long a request may wait for the previous transaction to complete."""
    transaction_version: int = 2
    first_producer_id: int = 0
    """Lower ids are from before a restore, which has ended their transactions. Their latest epochs may be lost."""
