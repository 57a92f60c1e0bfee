"""Reads a data directory with Apache Kafka's DumpLogSegments."""

from __future__ import annotations

import re
from pathlib import Path

from tests.compat.tools import JavaTools

ERROR_LINE = re.compile(
    r"mismatch|non-consecutive|is followed by|out of order|not found|"
    r"invalid|corrupt|isvalid: false|cannot be|exception|error",
    re.IGNORECASE,
)


def dump(tools: JavaTools, files: list[Path], *options: str, status: int | None = 0) -> str:
    assert files
    # The tool reports index and offset problems on standard error, and exits with status 0.
    return tools.run("dump-log", "--files", ",".join(map(str, files)), *options, status=status, warnings=True)


def warnings(printed: str, files: list[Path]) -> list[str]:
    """Return the tool's warnings. Ignore record payloads, and the false gap that it reports at each file's start."""
    starts = "|".join(str(int(file.stem)) for file in files if file.suffix == ".log") or "nothing"
    quirk = rf"Non-consecutive offsets in .*\n +-1 is followed by (?:{starts})\n"
    return ERROR_LINE.findall(re.sub(quirk, "", re.sub(r"payload: .*", "", printed)))


def logs(data_dir: Path, partitions: str, suffix: str = "log") -> list[Path]:
    return sorted(data_dir.glob(f"{partitions}/*.{suffix}"))
