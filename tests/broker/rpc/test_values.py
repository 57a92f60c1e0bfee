"""Requests to the controller travel as they are."""

from __future__ import annotations

import uuid
from collections.abc import Mapping
from dataclasses import field

import pytest

from ottla._common.frozen import frozen
from ottla._protocol.errors import MalformedMessage
from ottla._protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest, CreateTopicsResponse
from ottla.broker.controller.core.controller import REQUESTS
from ottla.broker.rpc.values import decode_value, encode_value
from ottla.errors import ErrorCode


@frozen
class Part:
    name: str
    ids: tuple[uuid.UUID | None, ...] = ()


@frozen
class Whole:
    code: ErrorCode = ErrorCode.NONE
    parts: tuple[Part, ...] | None = None
    by_place: Mapping[tuple[uuid.UUID, int], bytes] = field(default_factory=dict)
    share: float = 0.0


def test_a_value_comes_back_as_it_was() -> None:
    topic_id = uuid.UUID(int=7)
    value = Whole(
        code=ErrorCode.NOT_CONTROLLER,
        parts=(Part(name="é", ids=(topic_id, None)), Part(name="")),
        by_place={(topic_id, 3): b"\0\xff"},
        share=0.5,
    )
    assert decode_value(Whole, encode_value(value)) == value
    assert decode_value(Whole, encode_value(Whole())) == Whole()


def test_nodes_of_two_releases_understand_each_other() -> None:
    assert decode_value(Whole, b'{"share":1.5,"added_later":[1]}') == Whole(share=1.5)


@pytest.mark.parametrize(
    "data", [b"", b"[]", b'{"code":"x"}', b'{"parts":[{}]}', b'{"parts":[{"name":1}]}', b"[" * 9000]
)
def test_what_is_no_such_value_is_refused(data: bytes) -> None:
    with pytest.raises(MalformedMessage, match="no Whole"):
        decode_value(Whole, data)


def test_everything_that_the_controller_serves_can_travel() -> None:
    for cls in REQUESTS.values():
        try:
            empty = cls()
        except TypeError:
            continue  # it has fields without a default
        assert decode_value(cls, encode_value(empty)) == empty
    request = CreateTopicsRequest(topics=(CreatableTopic(name="t", num_partitions=3),))
    assert decode_value(CreateTopicsRequest, encode_value(request)) == request
    assert decode_value(CreateTopicsResponse, b"{}") == CreateTopicsResponse()
