"""The batch decoders run with only the declared dependencies, and a fallback is reported."""

import logging
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from ottla._columns import batches
from tests.columns.test_batches import avro, avro_case, protobuf_case, record, rows

WITHOUT_NUMPY = """
import logging, sys

class Hider:
    def find_spec(self, name, *_):
        if name in ("numpy", "pandas", "pytz"):
            raise ModuleNotFoundError(f"No module named {name!r}", name=name)

sys.meta_path.insert(0, Hider())
logging.basicConfig(level="DEBUG", format="%(message)s", stream=sys.stdout)
from tests.columns.test_batches import CASES, rows
for case in CASES:
    rows(*case())
"""
LIBRARIES = pytest.mark.parametrize(
    ("case", "library"), [(avro_case, "pyruhvro"), (protobuf_case, "ptars")], ids=["avro", "protobuf"]
)


@pytest.fixture(autouse=True)
def _nothing_is_reported_yet() -> None:
    batches._warn_once.cache_clear()


def warnings_of(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [each.getMessage() for each in caplog.records if each.levelno >= logging.WARNING]


@pytest.mark.slow
def test_the_batch_decoders_run_without_numpy() -> None:
    root = Path(__file__).parents[2]
    ran = subprocess.run([sys.executable, "-c", WITHOUT_NUMPY], cwd=root, capture_output=True, text=True, check=False)
    expected = ["pyruhvro decoded 2 records", "ptars decoded 3 records", "pyarrow decoded 2 records"]
    assert ran.stdout.splitlines() == expected, ran.stderr


@LIBRARIES
def test_an_absent_decoder_is_reported_once(
    case: Any, library: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    expected = rows(*case())
    monkeypatch.setitem(sys.modules, library, None)
    assert rows(*case()) == rows(*case()) == expected
    (warning,) = warnings_of(caplog)
    assert f"{library} cannot be imported" in warning


def test_a_decoder_that_rejects_a_schema_is_reported_once(caplog: pytest.LogCaptureFixture) -> None:
    codec = avro(record("R", id={"type": "fixed", "name": "Id", "size": 2}))
    assert rows(codec, [b"ab"]) == rows(codec, [b"ab"]) == [{"id": b"ab"}]
    (warning,) = warnings_of(caplog)
    assert "the schema has a fixed" in warning


def test_an_invalid_record_is_not_reported_as_a_fallback(caplog: pytest.LogCaptureFixture) -> None:
    with pytest.raises(ValueError, match="Avro"):
        rows(avro(record("R", text="string")), [b"\x10a"])
    assert warnings_of(caplog) == []


@pytest.mark.parametrize("error", [ImportError, RuntimeError])
def test_an_unexpected_exception_is_raised(error: type[Exception], monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: Any) -> None:
        raise error("unexpected")

    monkeypatch.setattr("pyruhvro.deserialize_array", fail)
    with pytest.raises(error, match="unexpected"):
        rows(*avro_case())
