"""Log levels by their Kafka names, for Java and Python logger names."""

from __future__ import annotations

import logging
from typing import Final

LEVELS: Final = {
    "OFF": logging.CRITICAL + 10,
    "FATAL": logging.CRITICAL,
    "ERROR": logging.ERROR,
    "WARN": logging.WARNING,
    "INFO": logging.INFO,
    "DEBUG": logging.DEBUG,
    "TRACE": logging.DEBUG - 5,
}


def set_level(name: str, level: str) -> None:
    """Set a logger's level. An unknown level raises `KeyError`."""
    logging.getLogger(None if name == "root" else name).setLevel(LEVELS[level.upper()])
