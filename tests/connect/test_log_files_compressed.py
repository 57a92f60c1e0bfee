"""LogFileSource reads logs that rotation has compressed, in each format."""

from __future__ import annotations

import os
import tracemalloc
import zipfile
from contextlib import suppress
from pathlib import Path
from random import Random

import pytest
import zstandard

from ottla.connect.connectors.log_files.core.files import Listed
from ottla.connect.connectors.log_files.core.names import COMPRESSED
from ottla.connect.connectors.log_files.decompression import CORRUPT, open_stream
from ottla.connect.connectors.log_files.log_file import MEASURED_BYTES_MIN, LogFile
from tests.connect.test_log_files import follow, no_pauses, rest  # noqa: F401
from tests.systems.log_writers import compressed, zipped

LINES = [Random(number).randbytes(100).hex() for number in range(1500)]


def text(lines: list[str]) -> bytes:
    return "".join(f"{line}\n" for line in lines).encode()


def decompress(path: Path) -> bytes:
    with path.open("rb", 0) as file:
        stream = open_stream(str(path), file)
        return b"".join(iter(lambda: stream.read1(5000), b""))


@pytest.mark.parametrize(
    ("form", "suffix"), [*((suffix, suffix) for suffix in COMPRESSED), (".zst", ".gz"), (".zip", ".gz")]
)
def test_two_rotations_while_the_worker_is_down(tmp_path: Path, form: str, suffix: str) -> None:
    (log := tmp_path / "a.log").write_bytes(text(LINES[:500]))
    with follow(log, on_data_loss="fail") as source:
        assert rest(source) == LINES[:500]
    (tmp_path / f"a.log.2{suffix}").write_bytes(compressed(text(LINES[:1000]), form))
    (tmp_path / f"a.log.1{suffix}").write_bytes(compressed(text(LINES[1000:]).rstrip(), form))
    log.write_text("last\n")
    with source:
        assert rest(source) == [*LINES[500:], "last"]
    with source:
        assert rest(source) == []


@pytest.mark.parametrize("suffix", [".zst", ".zip"])
def test_a_file_is_not_read_while_it_is_being_compressed(tmp_path: Path, suffix: str) -> None:
    (log := tmp_path / "a.log").write_bytes(text(LINES[:10]))
    with follow(log, on_data_loss="fail") as source:
        found, data = rest(source), compressed(text(LINES), suffix)
        log.rename(tmp_path / "a.log.1").write_bytes(text(LINES))
        log.touch()
        for size in (0, 1, 12, len(data) // 2, len(data) - 1, len(data)):
            (tmp_path / f"a.log.1{suffix}").write_bytes(data[:size])
            found += rest(source)
        (tmp_path / "a.log.1").unlink()
        assert found + rest(source) == LINES


def test_zstd_frames_are_joined_and_skippable_ones_ignored(tmp_path: Path) -> None:
    skippable = bytes.fromhex("502a4d18 04000000 00000000")
    parts = [b"1\n2", b"", b"x" * (1 << 17), b"\n"]
    (path := tmp_path / "a.gz").write_bytes(b"".join(skippable + zstandard.compress(part) for part in parts))
    assert decompress(path) == b"".join(parts)


@pytest.mark.parametrize("method", [zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED])
def test_each_member_of_a_zip_file_begins_a_line(tmp_path: Path, method: int) -> None:
    (path := tmp_path / "a.zip").write_bytes(zipped(b"1\n2", b"", b"3\n", b"4", b"", method=method))
    assert decompress(path) == b"1\n2\n3\n4"


def test_a_zip_method_without_a_size_limit_is_reported(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    (log := tmp_path / "a.log").write_text("1\n")
    with follow(log) as source:
        (rotated := tmp_path / "a.log.1.zip").write_bytes(zipped(b"0\n", method=zipfile.ZIP_BZIP2))
        os.utime(rotated, (0, 0))
        assert rest(source) == ["1"]
    assert "use deflate" in caplog.text


@pytest.mark.parametrize("suffix", [".zst", ".zip"])
def test_a_cut_or_changed_file_raises_only_the_expected_errors(tmp_path: Path, suffix: str) -> None:
    path, data = tmp_path / f"a{suffix}", compressed(b"one\ntwo\n" * 9, suffix)
    for at in range(1, len(data)):
        path.write_bytes(data[:at])
        with pytest.raises(CORRUPT):
            decompress(path)
        for byte in (data[at] ^ 1, data[at] ^ 8, 0xFF):
            path.write_bytes(data[:at] + bytes([byte]) + data[at + 1 :])
            with suppress(*CORRUPT):
                decompress(path)


@pytest.mark.parametrize("suffix", [".zst", ".zip"])
def test_the_test_of_a_file_that_expands_hugely_is_bounded(tmp_path: Path, suffix: str) -> None:
    (path := tmp_path / f"a{suffix}").write_bytes(compressed(bytes(MEASURED_BYTES_MIN + (2 << 20)), suffix))
    status = path.stat()
    file = LogFile((status.st_dev, status.st_ino), Listed(str(path), status.st_size, 0, True, ""), 0, {})
    tracemalloc.start()
    try:
        assert not file.is_complete()
        assert tracemalloc.get_traced_memory()[1] < MEASURED_BYTES_MIN // 4
    finally:
        tracemalloc.stop()
        file.close()


def test_a_file_that_is_first_seen_before_its_compression_and_then_renumbered(tmp_path: Path) -> None:
    (tmp_path / "a.log").write_text("2\n")
    (tmp_path / "a-3.log").write_text("1\n")
    with follow(tmp_path / "a*") as source:
        assert sorted(rest(source)) == ["1", "2"]
    (tmp_path / "a-2.log.gz").write_bytes(compressed(b"1\n", ".gz"))
    (tmp_path / "a-3.log").unlink()
    with source:
        assert rest(source) == []
