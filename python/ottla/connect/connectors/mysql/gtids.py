"""Sets of global transaction ids (GTIDs), as MySQL and MariaDB write them."""

from __future__ import annotations

import struct
from uuid import UUID


class MySqlGtids:
    """Ranges of transaction numbers by server, as in `UUID:1-5:7,UUID:1-3`."""

    def __init__(self, text: str) -> None:
        self._ranges: dict[str, list[list[int]]] = {}
        for part in filter(None, "".join(text.lower().split()).split(",")):
            server, *ranges = part.split(":")
            bounds = (each.split("-") for each in ranges)
            self._ranges.setdefault(server, []).extend([int(each[0]), int(each[-1])] for each in bounds)

    def add(self, origin: str, number: int, _: str) -> None:
        ranges = self._ranges.get(origin)
        if ranges and ranges[-1][1] + 1 == number:
            ranges[-1][1] = number
            return
        merged: list[list[int]] = []
        for first, last in sorted([*(ranges or ()), [number, number]]):
            if merged and first <= merged[-1][1] + 1:
                merged[-1][1] = max(merged[-1][1], last)
            else:
                merged.append([first, last])
        self._ranges[origin] = merged

    def __str__(self) -> str:
        return ",".join(
            server + "".join(f":{first}" if first == last else f":{first}-{last}" for first, last in ranges)
            for server, ranges in self._ranges.items()
        )

    def __bytes__(self) -> bytes:
        """Encode the set for COM_BINLOG_DUMP_GTID."""
        parts = [struct.pack("<Q", len(self._ranges))]
        for server, ranges in self._ranges.items():
            parts.append(UUID(server).bytes + struct.pack("<Q", len(ranges)))
            parts += [struct.pack("<QQ", first, last + 1) for first, last in ranges]
        return b"".join(parts)


class MariaDbGtids:
    """The last transaction of each replication domain, as in `0-1-5,1-1-3`."""

    def __init__(self, text: str) -> None:
        self._last = {part.partition("-")[0]: part for part in text.split(",") if part}

    def add(self, origin: str, _: int, gtid: str) -> None:
        self._last[origin] = gtid

    def __str__(self) -> str:
        return ",".join(self._last.values())
