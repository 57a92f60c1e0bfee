"""Requests to the controller survive serialization unchanged."""

from __future__ import annotations

import uuid

import pytest
from msgspec import Struct

from ottla._protocol.errors import MalformedMessage
from ottla._protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest, CreateTopicsResponse
from ottla.broker.controller.core.controller import REQUESTS
from ottla.broker.rpc.values import decode_value, encode_value
from ottla.errors import ErrorCode


class Part(Struct, frozen=True, kw_only=True):
    name: str
    ids: tuple[uuid.UUID | None, ...] = ()


class Whole(Struct, frozen=True, kw_only=True):
    code: ErrorCode = ErrorCode.NONE
    parts: tuple[Part, ...] | None = None
    data: bytes = b""
    share: float = 0.0


def test_values_round_trip() -> None:
    topic_id = uuid.UUID(int=7)
    value = Whole(
        code=ErrorCode.NOT_CONTROLLER,
        parts=(Part(name="é", ids=(topic_id, None)), Part(name="")),
        data=b"\0\xff",
        share=float("inf"),
    )
    assert decode_value(Whole, encode_value(value)) == value
    assert decode_value(Whole, encode_value(Whole())) == Whole()


def test_nodes_of_two_releases_interoperate() -> None:
    assert decode_value(Whole, b'{"share":1.5,"added_later":[1]}') == Whole(share=1.5)
    assert decode_value(Whole, b'{"code":30000}').code is ErrorCode.UNKNOWN_SERVER_ERROR
    assert decode_value(Part, b'{"name":"","ids":["%032x"]}' % 7).ids == (uuid.UUID(int=7),)


@pytest.mark.parametrize(
    "data", [b"", b"[]", b'{"code":"x"}', b'{"parts":[{}]}', b'{"parts":[{"name":1}]}', b"[" * 9000]
)
def test_invalid_values_are_rejected(data: bytes) -> None:
    with pytest.raises(MalformedMessage, match="invalid Whole"):
        decode_value(Whole, data)


def test_every_controller_message_is_serializable() -> None:
    for cls in REQUESTS.values():
        try:
            empty = cls()
        except TypeError:
            continue  # this class has fields without a default
        assert decode_value(cls, encode_value(empty)) == empty
    request = CreateTopicsRequest(topics=(CreatableTopic(name="t", num_partitions=3),))
    assert decode_value(CreateTopicsRequest, encode_value(request)) == request
    assert decode_value(CreateTopicsResponse, b"{}") == CreateTopicsResponse()
