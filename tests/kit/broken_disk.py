"""Simulates a failed disk: a directory on which every operation fails, for any user."""

from __future__ import annotations

from pathlib import Path


def take_away(disk: Path) -> None:
    """Remove the directory, as if its disk were not mounted."""
    disk.rename(disk.with_suffix(".away"))


def give_back(disk: Path) -> None:
    disk.with_suffix(".away").rename(disk)


def break_disk(disk: Path) -> None:
    take_away(disk)
    disk.symlink_to(disk)


def repair_disk(disk: Path) -> None:
    disk.unlink()
    give_back(disk)
