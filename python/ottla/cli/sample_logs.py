"""The demo's click log and payment log, which are deterministic for a seed.

Each line is a JSON object with a user (the record key) and `sequence`, a per-user counter from 0 within the log. A
consumer can thus detect a lost, duplicated or reordered record of a key.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from random import Random

CLICK_COUNT = 60_000
PAYMENT_COUNT = 20_000
SEED = 20_260_101
_USER_COUNT = 5_000
_START_MS = 1_767_225_600_000  # 2026-01-01 00:00 UTC
_REFERRERS = ("search", "mail", "direct", "partner", "newsletter")
_METHODS = ("card", "transfer", "invoice", "wallet")
_CURRENCIES = ("EUR", "SEK", "USD", "GBP")


def click_lines(*, count: int = CLICK_COUNT, seed: int = SEED) -> Iterator[tuple[str, str]]:
    """Yield (user, JSON line without newline) for a shop's click log, in chronological order."""
    chance = Random(seed).random
    at_ms = _START_MS
    sequences = [0] * _USER_COUNT
    for _ in range(count):
        number = int(_USER_COUNT * chance() ** 2)  # skewed: a few users produce most clicks
        sequence = sequences[number]
        sequences[number] = sequence + 1
        at_ms += int(250 * chance())
        user = f"user-{number:04d}"
        referrer = _REFERRERS[int(len(_REFERRERS) * chance())]
        yield (
            user,
            (
                f'{{"user": "{user}", "sequence": {sequence}, "at_ms": {at_ms}, '
                f'"path": "/products/{int(900 * chance())}", "referrer": "{referrer}"}}'
            ),
        )


def payment_lines(*, count: int = PAYMENT_COUNT, seed: int = SEED + 1) -> Iterator[tuple[str, str]]:
    """Yield (user, JSON line without newline) for the same shop's payment log, in chronological order."""
    chance = Random(seed).random
    at_ms = _START_MS
    sequences = [0] * _USER_COUNT
    for _ in range(count):
        number = int(_USER_COUNT * chance() ** 2)
        sequence = sequences[number]
        sequences[number] = sequence + 1
        at_ms += int(750 * chance())
        user = f"user-{number:04d}"
        cents = 199 + int(50_000 * chance() ** 3)
        currency = _CURRENCIES[int(len(_CURRENCIES) * chance() ** 2)]
        yield (
            user,
            (
                f'{{"user": "{user}", "sequence": {sequence}, "at_ms": {at_ms}, '
                f'"amount": "{cents // 100}.{cents % 100:02d}", '
                f'"currency": "{currency}", "method": "{_METHODS[int(len(_METHODS) * chance())]}"}}'
            ),
        )


def write_sample_logs(
    directory: Path, *, clicks: int = CLICK_COUNT, payments: int = PAYMENT_COUNT
) -> tuple[Path, Path]:
    """Write `clicks.jsonl` and `payments.jsonl` with at least the given line counts, and return their paths.

    An existing file is replaced only if it is a shorter prefix of the same log.
    """
    directory.mkdir(parents=True, exist_ok=True)
    paths = (directory / "clicks.jsonl", directory / "payments.jsonl")
    for path, lines, count in zip(paths, (click_lines, payment_lines), (clicks, payments), strict=True):
        if path.exists() and (line_count(path) >= count or not _begins(path, lines(count=count))):
            continue
        partial = path.with_suffix(".partial")
        with partial.open("w") as file:
            file.writelines(line + "\n" for _, line in lines(count=count))
        partial.rename(path)
    return paths


def line_count(path: Path) -> int:
    with path.open("rb") as file:
        return sum(1 for _ in file)


def _begins(path: Path, lines: Iterator[tuple[str, str]]) -> bool:
    """Return whether a file's content is a prefix of these lines."""
    with path.open("rb") as file:
        return all(found == f"{line}\n".encode() for found, (_, line) in zip(file, lines, strict=False))
