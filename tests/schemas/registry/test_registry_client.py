"""The schema registry client: failover, errors and caches."""

from __future__ import annotations

import pytest

from ottla._schemas.registry.client import run
from ottla._schemas.registry.core import Registry, Request, RequestRejected


def test_urls_are_tried_in_order_and_ids_are_cached(monkeypatch: pytest.MonkeyPatch) -> None:
    responses = [ConnectionError("refused"), (503, b"busy"), (200, b"<html>"), (200, b'{"id": 7}')]
    sent: list[Request] = []

    def send(request: Request, credentials: None) -> object:
        sent.append(request)
        return responses.pop(0)

    monkeypatch.setattr("ottla._schemas.registry.client._send", send)
    registry = Registry(["http://a", "http://b", "http://c", "http://x:y@d/base/"])
    for _ in range(2):
        operation = registry.schema_id("a/b", '"int"', "AVRO", register=True)
        assert run(operation) == 7
    assert sent[-1].url == "http://d/base/subjects/a%2Fb/versions"
    assert [request.headers.get("Authorization") for request in sent] == [None] * 3 + ["Basic eDp5"]


@pytest.mark.parametrize(
    ("status", "body", "kind"),
    [
        (404, b'{"error_code": 40403}', ValueError),
        (404, b"a proxy's page", RequestRejected),
        (401, b'{"error_code": 401}', RequestRejected),
        (500, b'{"error_code": 50001}', ConnectionError),
    ],
)
def test_only_a_rejected_schema_is_a_value_error(status: int, body: bytes, kind: type[Exception]) -> None:
    operation = Registry(["http://ann:secret@a"]).schema(1)
    next(operation)
    with pytest.raises(kind, match=f"registry at http://a .*with {status}") as raised:
        operation.send((status, body))
    assert raised.type is kind


@pytest.mark.parametrize("password", ["left/right", "left#right", "left?right", "left@mid/right", "left[right"])
def test_an_unencoded_password_is_rejected_and_not_quoted(password: str) -> None:
    with pytest.raises(ValueError, match="Percent-encode") as raised:
        Registry([f"http://ann:{password}@registry"])
    assert not any(piece in str(raised.value) for piece in ("left", "right"))
