"""An error of the schema registry is not blamed on a record."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
import trio

from ottla.connect.api import ConnectError
from ottla.connect.pipeline import ServiceError, StageError, configured
from ottla.connect.runtime.tolerance import Tolerance, ToleranceExceeded


@pytest.mark.parametrize("response", [(401, b'{"error_code": 401}'), (404, b"a proxy"), (503, b""), OSError("refused")])
def test_no_record_is_skipped(response: object, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ottla._schemas.registry.client._send", lambda *_: response)
    converter = configured("AvroConverter", "converter", {"schema.registry.url": "http://127.0.0.1:1"})
    with pytest.raises(ServiceError) as failure:
        converter.from_bytes("t", b"\0\0\0\0\1\2")
    settings = {"errors.tolerance": "all", "errors.log.enable": False, "errors.log.include.messages": False}
    tolerance, record = Tolerance(settings, connector="c", task=0), SimpleNamespace(topic="t", partition=0, offset=0)
    with pytest.raises(ConnectError, match="schema registry") as fatal:
        trio.run(tolerance.on_error, StageError("VALUE_CONVERTER", "AvroConverter", failure.value), record)
    assert not isinstance(fatal.value, ToleranceExceeded)
