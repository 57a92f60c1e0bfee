"""Applications that write logs, and the rotations of logrotate, Log4j and the kubelet, with drawn options."""

from __future__ import annotations

import bz2
import glob
import gzip
import io
import lzma
import os
import subprocess
import zipfile
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import date, timedelta
from pathlib import Path
from random import Random
from typing import IO

import zstandard

from tests.systems.servers import program

Step = Callable[[], None]
"""Called between the system calls of a rotation."""


@dataclass
class Generation:
    """What was written between two rotations.

    Attributes:
        due: How many of its bytes the connector has had time to read.
        is_deleted: Whether rotation has deleted it.
    """

    data: bytearray = field(default_factory=bytearray)
    due: int = 0
    is_deleted: bool = False


def content(path: Path) -> bytes:
    data = path.read_bytes()
    match path.suffix:
        case ".gz":
            data = gzip.decompress(data)
        case ".xz":
            data = lzma.decompress(data)
        case ".zst":
            data = zstandard.ZstdDecompressor().decompressobj().decompress(data)
        case ".zip":
            with zipfile.ZipFile(path) as archive:
                data = archive.read(archive.infolist()[0])
    return data.lstrip(b"\0")


def zipped(*members: bytes, method: int = zipfile.ZIP_DEFLATED) -> bytes:
    with zipfile.ZipFile(out := io.BytesIO(), "w") as archive:
        for number, data in enumerate(members):
            archive.writestr(zipfile.ZipInfo(f"{number}.log"), data, method)
    return out.getvalue()


def compressed(data: bytes, suffix: str) -> bytes:
    compressors: dict[str, Callable[[bytes], bytes]] = {
        ".gz": lambda data: gzip.compress(data, 1, mtime=0),
        ".bz2": bz2.compress,
        ".xz": lambda data: lzma.compress(data, preset=0),
        ".zst": zstandard.compress,
        ".zip": zipped,
    }
    return compressors[suffix](data)


def compress(path: Path, target: Path, step: Step) -> None:
    data = compressed(path.read_bytes(), target.suffix if target.suffix != ".tmp" else ".gz")
    with target.open("wb", 0) as file:
        for part in (data[: len(data) // 2], data[len(data) // 2 :]):
            step()
            file.write(part)
    step()


class Writer:
    """An application with one log. Subclasses rotate it.

    Attributes:
        prefix: What each line begins with. Writers with the same prefix write equal files.
        patterns: What `files` must have to follow this log.
        rotated: The patterns for the files of this log, for the judge's own reading.
    """

    is_copied = is_truncated = False
    mode = "ab"

    def __init__(self, random: Random, root: Path, name: str, prefix: str, header: bytes) -> None:
        self.random, self.root, self.name, self.prefix, self.header = random, root, name, prefix, header
        self.path = root / "logs" / f"{name}.log"
        self.generations: list[Generation] = []
        self.count = self.rotations = 0
        self.rest = b""
        self.old: tuple[IO[bytes], Generation] | None = None
        self.options: list[str] = []
        self.patterns: list[str] = []
        self.rotated: list[str] = []
        self.draw()
        self.open()

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.name}, {self.prefix}, {self.options}, {self.patterns})"

    def draw(self) -> None:
        self.patterns, self.rotated = ["logs/*.log"], [f"logs/{self.name}.log"]

    def rotate_files(self, step: Step) -> None:
        """This log is never rotated."""

    def open(self) -> None:
        self.path.parent.mkdir(parents=True, exist_ok=True)
        self.file = self.path.open(self.mode, 0)
        self.generations.append(Generation())

    def close(self) -> None:
        self.close_old()
        self.file.close()

    def close_old(self) -> None:
        if self.old:
            self.old[0].close()
        self.old = None

    def _append(self, data: bytes) -> None:
        self.file.write(data)
        self.generations[-1].data += data

    def _lines(self, count: int) -> bytes:
        self.count += count
        return "".join(
            f"{self.prefix} {n} {'.' * (n % 5 * 70)}|\n" for n in range(self.count - count, self.count)
        ).encode()

    def write(self, count: int, *, is_partial: bool = False) -> None:
        data = (self.rest if self.generations[-1].data else self.header) + self._lines(count)
        end = len(data) - 2 * (is_partial and count > 0)
        self._append(data[:end])
        self.rest = data[end:]

    def write_late(self) -> None:
        """Write as a process that has not opened the new file yet."""
        if self.old and os.fstat(self.old[0].fileno()).st_nlink and self.old[1].data[-1:] in (b"", b"\n"):
            self.old[0].write(data := self._lines(1))
            self.old[1].data += data

    def reopen(self, *, may_keep: bool = False) -> None:
        self.old = self.file, self.generations[-1]
        if not may_keep:
            self.close_old()
        self.open()

    def end_line(self) -> None:
        self._append(self.rest)
        self.rest = b""

    def rotate(self, step: Step) -> None:
        assert not self.rest
        self.rotations += 1
        self.close_old()
        self.rotate_files(step)
        found = [content(path) for path in {path for pattern in self.rotated for path in self.root.glob(pattern)}]
        for generation in reversed(self.generations):
            if not generation.is_deleted and generation.data in found:
                found.remove(bytes(generation.data))
            else:
                generation.is_deleted = True


class Logrotate(Writer):
    """The real logrotate. Each run is one day later."""

    def draw(self) -> None:
        choice = self.random.choice
        how = choice(["create", "create", "nocreate", "copytruncate", "copytruncate", "copy", "renamecopy"])
        self.is_copied, self.is_truncated = how == "copy", how == "copytruncate"
        self.mode = choice(["ab", "wb"])
        dates = ["-%Y%m%d", ".%Y-%m-%d", "_%Y%m%d%H", "-%s", "-%d-%m-%Y", "%Y%m%d", "-%Y-%m-%d_%H-%M-%S"]
        command, suffix = choice([("xz", ".xz"), ("zstd", ".zst")])
        other = ["compress", f"compresscmd /usr/bin/{command}", f"compressext {suffix}", "compressoptions -1"]
        self.options = [
            how,
            f"rotate {choice([0, 1, 2, 3, 50, 50, 50])}",
            *choice([[], [], ["compress"], ["compress", "delaycompress"], other]),
            *choice([[], [], ["start 0"], ["start 7"], ["dateext"], ["dateext", f"dateformat {choice(dates)}"]]),
            *choice([[], [], [], ["extension .log"], ["addextension .old"]]),
        ]
        if self.is_copied and "extension .log" in self.options and "dateext" not in self.options:
            self.options.pop()  # the copy `app.1.log` of a log that has only just begun is taken for a second log
        if "rotate 0" in self.options:  # logrotate fails to compress what it has deleted
            self.options = self.options[:2]
        self.patterns = [choice([f"logs/{self.name}.log", "logs/*.log", f"logs/{self.name}*"])]
        self.rotated = [f"logs/{self.name}*"]
        if self.random.random() < 0.3:
            (self.root / "old").mkdir(exist_ok=True)
            self.options.append(f"olddir {self.root}/old")
            self.patterns.append(choice(["old/*", f"old/{self.name}*"]))
            self.rotated.append(f"old/{self.name}*")

    def rotate_files(self, step: Step) -> None:
        # The script stops the rotation halfway, until it can read a line.
        script = ["postrotate", "echo; read line < /proc/$PPID/fd/0; true", "endscript"]
        (config := self.root / "conf").write_text("\n".join([f"{self.path} {{", *self.options, *script, "}\n"]))
        config.chmod(0o644)
        (library,) = glob.glob("/usr/lib/*/faketime/libfaketime.so.1")
        day = date(2026, 12, 29) + timedelta(self.rotations)
        later = {"LD_PRELOAD": library, "FAKETIME": f"{day} 12:00:00", "NO_FAKE_STAT": "1", "TZ": "UTC"}
        with subprocess.Popen(
            [program("logrotate"), "-f", "-s", "/dev/null", config],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env={"PATH": os.defpath} | (later if "dateext" in self.options else {}),
        ) as process:
            assert process.stdout is not None
            process.stdout.readline()
            step()
            process.communicate(b"\n")
        assert process.returncode == 0
        if self.is_truncated:
            self.generations.append(Generation())
        elif not self.is_copied:
            self.reopen(may_keep=True)


class Log4j(Writer):
    """`RollingFileAppender` with `DefaultRolloverStrategy` or `DirectWriteRolloverStrategy`."""

    def draw(self) -> None:
        choice = self.random.choice
        self.index, self.keep, self.suffix = (
            choice(["min", "max", "date", "direct"]),
            choice([1, 3, 50]),
            choice(["", "", "", ".gz", ".zst", ".zip"]),
        )
        counters = ["{name}.log.{i}", "{name}.{i}.log", "{name}-{i}.log"]
        dates = ["{name}-{d:%m-%d-%Y}-{i}.log", "{name}.{d:%Y-%m-%d}.{i}.log", "{name}.log.{d:%Y-%m-%d}-{i}"]
        self.form = choice(counters if self.index in ("min", "max") else dates)
        self.folder = choice(["logs", "logs", "old"])
        (self.root / self.folder).mkdir(exist_ok=True)
        self.options = [self.index, self.form + self.suffix, f"max={self.keep}", self.folder]
        self.rotated = [f"{folder}/{self.name}*" for folder in ("logs", self.folder)]
        # Without a pattern, `app-1.log` is another application's log, and direct writing has no fixed name.
        is_ambiguous = self.form == "{name}-{i}.log" or self.index == "direct"
        self.patterns = choice([self.rotated, ["logs/*.log", f"{self.folder}/*.log"]])
        if not is_ambiguous and self.folder == "logs":
            self.patterns = choice([self.patterns, [f"logs/{self.name}.log"]])
        if self.index == "direct":
            self.patterns, self.path = self.rotated, self._name(0)

    def _name(self, number: int, extension: str = "") -> Path:
        day = date(2026, 12, 29) + timedelta(number // 2)
        index = number if self.index in ("min", "max") else number % 2 + 1
        return self.root / self.folder / (self.form.format(name=self.name, i=index, d=day) + extension)

    def rotate_files(self, step: Step) -> None:
        count, moves = min(self.rotations, self.keep), []
        if self.index == "min":
            number, oldest, moves = 1, self.keep, [(n, n + 1) for n in range(count - 1, 0, -1)]
        elif self.index == "max":
            number, oldest = count, 1
            moves = [(n + 1, n) for n in range(1, count)] if self.rotations > self.keep else []
        else:
            number, oldest = self.rotations - 1, self.rotations - 1 - self.keep
        if self.rotations > self.keep:
            self._name(oldest, self.suffix).unlink()
        for old, new in moves:
            step()
            self._name(old, self.suffix).rename(self._name(new, self.suffix))
        if self.index == "direct":
            self.path = self._name(self.rotations)
        else:
            self.path.rename(self._name(number))
        step()
        self.reopen()
        if self.suffix:
            compress(self._name(number), self._name(number, self.suffix), step)
            self._name(number).unlink()


class Kubelet(Writer):
    """A container's log, which only a link in `containers` selects. A restart of the container begins the next file."""

    def draw(self) -> None:
        self.keep, self.has_one_link = self.random.choice([2, 5, 50]), self.random.choice([False, True])
        self.options = [f"files={self.keep}", f"one link={self.has_one_link}"]
        self.patterns, self.rotated = ["containers/*.log"], [f"pods/{self.name}/[0-9]*"]
        self.path = self.root / "pods" / self.name / "0.log"
        self.path.parent.mkdir(parents=True)
        self._link()

    def _link(self) -> None:
        link = self.root / "containers" / f"{self.name}{'' if self.has_one_link else '-id' + self.path.stem}.log"
        link.parent.mkdir(exist_ok=True)
        link.unlink(missing_ok=True)
        link.symlink_to(self.path)
        self.path.with_name(f"other{self.rotations}.log").write_text("unrelated\n")

    def rotate_files(self, step: Step) -> None:
        if self.random.random() < 0.25:
            self.path = self.path.with_stem(str(int(self.path.stem) + 1))
            self.reopen()
            step()
            self._link()
            return
        rotated = sorted(self.path.parent.glob(f"{self.path.name}.*"))
        for index, path in enumerate(rotated):
            if index < len(rotated) - (self.keep - 2):
                path.unlink()
            elif path.suffix != ".gz":
                compress(path, temporary := Path(f"{path}.tmp"), step)
                temporary.rename(f"{path}.gz")
                step()
                path.unlink()
        self.path.rename(f"{self.path}.20261229-12{self.rotations:02}00")
        step()
        self.reopen(may_keep=True)
