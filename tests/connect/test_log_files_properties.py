"""LogFileSource reads each line once and in order, through random writes, stops and rotations in each common style."""

from __future__ import annotations

import gzip
import itertools
import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any
from unittest.mock import patch

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.systems.log_disk import Disk
from tests.systems.pipes import Source

STYLES = [
    "rename",
    "rename compress",
    "rename delaycompress",
    "rename dateext compress",
    "rename infix",
    "rename infix compress",
    "copytruncate",
    "copytruncate compress",
    "copytruncate delaycompress noappend",
    "copytruncate dateext noappend",
    "dated",
    "dated compress",
]


class Application:
    """A writer of numbered lines, and a rotation of its log that advances one system call at a time."""

    def __init__(self, directory: Path, style: str, header: str, disk: Disk) -> None:
        self._directory, self._style, self._header, self._disk = directory, style.split(), header, disk
        self.count, self._rotations, self._is_copying = 0, 0, False
        self._steps: Iterator[None] = iter(())
        self._open()

    def _open(self) -> None:
        self._path = self._rotated(self._rotations + 1) if "dated" in self._style else self._directory / "app.log"
        self.file = self._path.open("wb" if "noappend" in self._style else "ab", buffering=0)
        self.file.write(self._header.encode())

    def _rotated(self, number: int) -> Path:
        if "dateext" in self._style:
            return self._directory / f"app.log-202612{number:02}"
        return self._directory / (f"app.log.{number}" if self._is_numbered else f"app.2026-12-{number:02}.log")

    @property
    def _is_numbered(self) -> bool:
        return {"dateext", "infix", "dated"}.isdisjoint(self._style)

    def write(self, count: int) -> None:
        if not self._is_copying:  # logrotate's copytruncate itself loses lines written during the copy
            self.file.write(b"".join(b"%d %b\n" % (n, b"." * 300) for n in range(self.count, self.count + count)))
            self.count += count

    def step(self) -> None:
        if next(self._steps, True):
            self._steps = self._rotate()

    def finish_rotation(self) -> None:
        for _ in self._steps:
            self._disk.sync()
        self._disk.sync()

    def rotate(self) -> None:
        self.finish_rotation()
        self._steps = self._rotate()
        self.finish_rotation()

    def _rotate(self) -> Iterator[None]:
        self._rotations += 1
        self._disk.tick()
        if "delaycompress" in self._style and self._rotations > 1:
            yield from self._compress(self._rotated(1))
        for number in range(self._rotations - 1, 0, -1) if self._is_numbered else ():
            for suffix in ("", ".gz"):
                if (old := Path(f"{self._rotated(number)}{suffix}")).exists():
                    old.rename(f"{self._rotated(number + 1)}{suffix}")
                    yield
        target = self._rotated(1 if self._is_numbered else self._rotations)
        if "copytruncate" in self._style:
            target.write_bytes(self._path.read_bytes()[: self._path.stat().st_size // 2])
            yield
            self._is_copying = True
            shutil.copyfile(self._path, target)
            yield
            os.truncate(self._path, 0)
            self._is_copying = False
            self.file.write(self._header.encode())
        else:
            self._path.rename(target)
            yield
            self.file.close()
            self._open()
        yield
        if "compress" in self._style:
            yield from self._compress(target)

    def _compress(self, path: Path) -> Iterator[None]:
        data = gzip.compress(path.read_bytes(), 1, mtime=0)
        for part in (data[: len(data) // 2], data):
            Path(f"{path}.gz").write_bytes(part)
            yield
        path.unlink()


EVENTS = [1, 1, 20, "poll", "poll", "partial poll", "step", "step", "step", "rotate", "restart"]
HEADERS = ["", "#" * 300 + "\n", "#" * 5000 + "\n"]
PATTERNS = ["app.log", "*.log", "app*"]


def draw(seed: int) -> tuple[str, str, list[Any], int]:
    random = Random(seed)
    return random.choice(HEADERS), random.choice(PATTERNS), random.choices(EVENTS, k=random.randint(15, 60)), seed


@pytest.mark.slow
@pytest.mark.parametrize("style", STYLES)
def test_each_line_is_read_once(style: str) -> None:
    for seed in range(8):
        check(style, *draw(8 * STYLES.index(style) + seed))


@pytest.mark.soak
@pytest.mark.parametrize("style", STYLES)
@settings(max_examples=200)
@given(
    header=st.sampled_from(HEADERS),
    pattern=st.sampled_from(PATTERNS),
    events=st.lists(st.sampled_from(EVENTS), min_size=15, max_size=60),
    disk_seed=st.integers(0, 1000),
)
def test_each_line_is_read_once_in_fresh_cases(
    style: str, header: str, pattern: str, events: list[int | str], disk_seed: int
) -> None:
    check(style, header, pattern, events, disk_seed)


@pytest.mark.parametrize("pattern", ["app.log", "app*"])
@pytest.mark.parametrize(
    ("header", "events"),
    [
        ("", [20, "poll", "poll", "step", "step", 1, "poll", 1, "rotate"]),
        ("#" * 300 + "\n", ["step", "step", "poll", 1, "rotate"]),
    ],
    ids=["not repeated", "not lost"],
)
def test_a_copy_is_finished_and_compressed_between_two_scans(
    pattern: str, header: str, events: list[int | str]
) -> None:
    check("copytruncate compress", header, pattern, events)


def events_of(text: str) -> list[int | str]:
    return [int(event) if event.isdigit() else event for event in text.split(", ")]


def test_a_copy_that_is_first_seen_together_with_its_log_and_then_compressed() -> None:
    events = "step, 1, restart, poll, rotate, step, step, poll, step, 1, step, 20, poll"
    check("copytruncate compress", "", "app.log", events_of(events))


def test_a_copy_that_was_seen_to_grow_is_read_before_the_log() -> None:
    check("copytruncate", HEADERS[1], "*.log", events_of("step, step, restart, 20, rotate, 20"), 1)


AMBIGUOUS = {
    "it survives a truncation": "20, rotate, poll, poll, poll, poll, 1, poll, rotate, 1, partial poll, step",
    "the truncation has the time of the later copy": "1, poll, rotate, 1, poll, poll, rotate, 1, rotate",
    "it fits an unread file": "20, poll, partial poll, rotate, poll, 1, poll, rotate, step, step, 20, partial poll, "
    "rotate, restart",
    "two fit the same files": "1, poll, rotate, 1, poll, poll, rotate, 1, poll, rotate, partial poll",
}


@pytest.mark.parametrize("disk_seed", [0, 3])
@pytest.mark.parametrize("style", ["copytruncate dateext noappend", "copytruncate delaycompress noappend"])
@pytest.mark.parametrize("case", AMBIGUOUS)
def test_a_position_within_zero_bytes_keeps_the_order(case: str, style: str, disk_seed: int) -> None:
    """A writer without O_APPEND leaves zero bytes at the start of each file, so such a position fits several."""
    check(style, "", "app.log", events_of(AMBIGUOUS[case]), disk_seed)


def check(style: str, header: str, pattern: str, events: list[int | str], disk_seed: int = 0) -> None:
    """Run one case. The same arguments give the same result, whatever the load of the host."""
    found: list[str] = []

    def poll() -> None:
        found.extend(record.value["message"] for record in source.poll())

    def restart() -> None:
        source.__exit__()
        source.__enter__()

    with (
        tempfile.TemporaryDirectory() as directory,
        patch.multiple("ottla.connect.connectors.log_files", GRACE_S=0, PAUSE_S=0, READ_BYTES=6000),
        patch("time.monotonic", itertools.count(0, 1e-6).__next__),
        (disk := Disk(Path(directory), disk_seed)).mounted(),
    ):
        application = Application(Path(directory), style, header, disk)
        disk.sync()
        options = {"files": f"{directory}/{pattern}", "on.data.loss": "fail"}
        with Source({"connector.class": "LogFileSource", "topic": "logs"} | options) as source:
            try:
                for event in events:
                    if isinstance(event, int):
                        application.write(event)
                    elif event == "partial poll":  # the task fails after the first record
                        for record in source.task.poll()[:1]:
                            found.append(record.value["message"])
                            source.context.on_offsets([(record.source_partition, record.source_offset)])
                        source.context.advanced.clear()
                        restart()
                    else:
                        {"poll": poll, "step": application.step, "rotate": application.rotate, "restart": restart}[
                            event
                        ]()
                    disk.sync()
                application.finish_rotation()
                for _ in range(application.count // 5 + 4 * len(events)):
                    poll()
                    if sum(line[0] != "#" for line in found) == application.count:
                        break
                restart()
                for _ in range(5):
                    poll()
            finally:
                application.file.close()
    # The end of a header can be repeated: see docs/decisions/log-file-identity.md.
    numbers = [line.split()[0] for line in found if not header.strip().endswith(line)]
    assert numbers == list(map(str, range(application.count))), (style, len(header), pattern, events, disk_seed)
