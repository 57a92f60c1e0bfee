"""The frames of one connection, however the bytes are split."""

from __future__ import annotations

import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ottla._protocol.codec import encode_response
from ottla._protocol.messages.api_versions import ApiVersionsRequest, ApiVersionsResponse
from ottla._protocol.messages.heartbeat import HeartbeatRequest, HeartbeatResponse
from ottla._protocol.versions import ApiKey
from ottla.client._network.core.wire import Wire, WireError
from ottla.errors import ErrorCode


def response_frame(api: ApiKey, version: int, correlation_id: int, message: object, *, tagged: bool) -> bytes:
    body = struct.pack(">i", correlation_id) + (b"\x00" if tagged else b"") + encode_response(api, version, message)
    return struct.pack(">i", len(body)) + body


@given(st.lists(st.integers(0, 4), min_size=1, max_size=5), st.integers(1, 13))
def test_responses_do_not_depend_on_chunk_boundaries(versions: list[int], piece: int) -> None:
    wire = Wire(client_id="c")
    stream = b""
    for version in versions:
        correlation_id, _ = wire.request(ApiKey.HEARTBEAT, version, HeartbeatRequest(group_id="g"))
        response = HeartbeatResponse(error_code=ErrorCode.UNKNOWN_MEMBER_ID)
        stream += response_frame(ApiKey.HEARTBEAT, version, correlation_id, response, tagged=version >= 4)
    got = [r for i in range(0, len(stream), piece) for r in wire.receive(stream[i : i + piece])]
    assert [c for c, _ in got] == list(range(len(versions)))
    assert all(r.error_code is ErrorCode.UNKNOWN_MEMBER_ID for _, r in got)


def test_an_old_broker_responds_to_api_versions_in_version_0() -> None:
    wire = Wire(client_id="c")
    wire.request(ApiKey.API_VERSIONS, 4, ApiVersionsRequest())
    rejection = ApiVersionsResponse(error_code=ErrorCode.UNSUPPORTED_VERSION)
    ((_, response),) = wire.receive(response_frame(ApiKey.API_VERSIONS, 0, 0, rejection, tagged=False))
    assert response.error_code is ErrorCode.UNSUPPORTED_VERSION


def test_an_unsolicited_response_closes_the_connection() -> None:
    wire = Wire(client_id="c")
    with pytest.raises(WireError, match="matches no request"):
        wire.receive(response_frame(ApiKey.HEARTBEAT, 0, 7, HeartbeatResponse(), tagged=False))
    wire.request(ApiKey.HEARTBEAT, 0, HeartbeatRequest())
    with pytest.raises(WireError, match="expected 0"):
        wire.receive(response_frame(ApiKey.HEARTBEAT, 0, 7, HeartbeatResponse(), tagged=False))


@pytest.mark.parametrize("size", [-1, 0, 3, 2**31 - 1])
def test_an_absurd_size_ends_the_connection(size: int) -> None:
    with pytest.raises(WireError, match="claims"):
        Wire(client_id="c").receive(struct.pack(">i", size))
