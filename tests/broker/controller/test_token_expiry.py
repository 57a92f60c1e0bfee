"""The periodic removal of delegation tokens."""

from __future__ import annotations

from unittest.mock import Mock

from ottla.broker.controller.core.token_control import ExpireTokensRequest, TokenControl
from ottla.broker.metadata.core.delta import MetadataDelta
from ottla.broker.metadata.core.held_records import DelegationTokenRecord
from ottla.broker.metadata.core.image import EMPTY_IMAGE


def test_only_expired_tokens_are_removed() -> None:
    metadata = MetadataDelta(EMPTY_IMAGE)
    for expiry_ms in 999, 1_000, 1_001:
        token = DelegationTokenRecord(
            owner="User:a",
            requester="User:a",
            renewers=(),
            issue_timestamp=0,
            max_timestamp=5_000,
            expiration_timestamp=expiry_ms,
            token_id=str(expiry_ms),
        )
        metadata.replay(token)
    for record in TokenControl(metadata, Mock(), Mock()).expire(ExpireTokensRequest(wall_ms=1_000)).records:
        metadata.replay(record)
    assert sorted(token.token_id for token in metadata.records_of_type(DelegationTokenRecord)) == ["1000", "1001"]
