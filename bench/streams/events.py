"""The input of the Avro and JSON loads, and the totals that their results must have.

Values have five fields (85 bytes of JSON). Keys are random, and event time advances by a second every 2000 records.
"""

from __future__ import annotations

import json
import random
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from ottla.client import ConsumerRecord
from ottla.streams.core.collector import OutputRow

KEYS: Final = {"json": 20_000, "tumbling": 20_000, "sessions": 20_000, "stream-join": 20_000, "many-keys": 5_000_000}
"""The number of keys of each JSON load."""
TYPED_KEYS: Final = {"avro": 20_000, "avro-sum": 20_000}
RECORDS_PER_MS: Final = 2
JOIN_MS: Final = 5_000
_VALUE: Final = b'{"id":%d,"item":"item-%04d","amount":%d,"price":%d.25,"country":"%s"}'
_COUNTRIES: Final = (b"Czech Republic", b"United Kingdom", b"Liechtenstein", b"United States")


class Events:
    """The same sequence of records for every library."""

    def __init__(self, load: str, encode: Callable[[bytes], bytes] = bytes) -> None:
        """`encode` converts a value from JSON to the load's format."""
        self._encode, self._keys = encode, (KEYS | TYPED_KEYS)[load]
        self._load, self._chance = load, random.Random(0)
        self._first_ms = (int(time.time()) // 3_600 - 24) * 3_600_000
        self._times: dict[tuple[bytes, bool], list[int]] = defaultdict(list)
        self._records: list[tuple[bool, bytes, bytes, int]] = []
        self.total = 0
        """What `total_of` must return for the results of all records so far."""

    def take(self, first: int, count: int, topic: str, other_topic: str) -> Iterator[OutputRow]:
        """Yield the records from number `first` on. In a join, every second one is for `other_topic`."""
        self._create(first + count)
        for is_other, key, value, time_ms in self._records[first : first + count]:
            yield other_topic if is_other else topic, None, key, value, time_ms, ()

    def _create(self, count: int) -> None:
        for number in range(len(self._records), count):
            key, amount = b"user-%d" % self._chance.randrange(self._keys), self._chance.randrange(1_000)
            time_ms, is_other = self._first_ms + number // RECORDS_PER_MS, False
            if self._load == "stream-join":
                is_other = number % 2 == 1
                self.total += sum(time_ms - other_ms <= JOIN_MS for other_ms in self._times[key, not is_other])
                self._times[key, is_other].append(time_ms)
            else:
                is_large = amount >= 500
                self.total += {"json": is_large, "avro": is_large, "tumbling": amount, "avro-sum": amount}.get(
                    self._load, 1
                )
            value = _VALUE % (number, number % 9_973, amount, number % 97, _COUNTRIES[number % 4])
            self._records.append((is_other, key, self._encode(value), time_ms))

    def total_of(self, results: Iterable[ConsumerRecord]) -> int:
        """The number of results, or for an aggregation the sum of each key's last value."""
        if self._load in ("json", "avro", "stream-join"):
            return sum(1 for _ in results)
        return sum(json.loads(value or b"0") for value in {each.key: each.value for each in results}.values())
