"""The findings that a check reports about a file."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum
from pathlib import Path


class Severity(Enum):
    """NOTE: no action needed. WARNING: can be rebuilt from the log. CORRUPTION: records are unreadable or lost."""

    NOTE = "note"
    WARNING = "warning"
    CORRUPTION = "corruption"


@dataclass(frozen=True, slots=True)
class Finding:
    severity: Severity
    path: Path
    message: str
    position: int | None = None
