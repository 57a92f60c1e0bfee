"""Keys documented as effective are read by the code, and keys documented as ineffective are not."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from ottla.broker.config import BROKER_KEYS, TOPIC_KEYS

ROOT: Final = Path(__file__).parents[2]
TABLES: Final = tuple(
    ROOT / "python" / "ottla" / "broker" / "config" / name
    for name in ("__init__.py", "keys", "effective.py", "group.py", "topic.py")
)
OTHERS: Final = tuple(ROOT / "python" / "ottla" / name for name in ("client", "connect", "streams", "registry", "cli"))
"""These packages have separate config keys, some with the same names."""
SOURCES: Final = "\n".join(
    path.read_text()
    for folder, pattern in (("python/ottla", "*.py"), ("rust", "*.rs"))
    for path in (ROOT / folder).rglob(pattern)
    if not any(path.is_relative_to(folder) for folder in (*TABLES, *OTHERS)) and "target" not in path.parts
)
STAND_INS: Final = {name for key in TOPIC_KEYS.values() if key.honoured for name, _ in key.synonyms}
"""Broker keys that are read as synonyms of a topic key."""


def is_read(name: str) -> bool:
    return f'"{name}"' in SOURCES


def test_keys_documented_as_effective_are_read() -> None:
    names = [name for name, key in BROKER_KEYS.items() if key.honoured and name not in STAND_INS]
    idle = [name for name in names if not is_read(name)]
    assert not idle, f"no code reads these: say so in the tables (`unused` instead of `key`): {idle}"


def test_keys_documented_as_ineffective_are_not_read() -> None:
    read = [name for name, key in BROKER_KEYS.items() if not key.honoured and is_read(name)]
    assert not read, f"the code reads these: say so in the tables (`key` instead of `unused`): {read}"
