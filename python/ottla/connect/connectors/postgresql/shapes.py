"""PostgreSQL's geometric types as Debezium's structs, most of which hold well-known binary (WKB)."""

from __future__ import annotations

import struct
from dataclasses import replace
from functools import partial
from re import findall
from typing import Any, Final

from ottla.connect import api
from ottla.connect.api import FLOAT64
from ottla.connect.connectors.changes.envelope import named
from ottla.connect.connectors.changes.types import GEOMETRY, POINT, Type

_CIRCLE: Final = named(api.struct({"center": POINT, "radius": FLOAT64}), "data.geometry.Circle")
_LINE: Final = named(api.struct(dict.fromkeys("abc", FLOAT64)), "data.geometry.Line")


def _numbers(text: str) -> list[float]:
    return [float(number) for number in findall(r"[^][(){}<>,]+", text)]


def _point(text: str) -> dict[str, Any]:
    x, y, *_ = _numbers(text)
    return {"x": x, "y": y, "wkb": struct.pack("<BIdd", 1, 1, x, y), "srid": None}


def _geometry(kind: str, text: str) -> dict[str, Any]:
    numbers, extensions, header = _numbers(text), {"type": kind}, struct.pack("<BI", 1, 2)
    if kind == "box":
        numbers = [numbers[at] for at in (0, 1, 0, 3, 2, 3, 2, 1)]
    if kind in ("box", "polygon"):  # one closed ring
        numbers, header = numbers + numbers[:2], struct.pack("<BII", 1, 3, 1)
    if kind == "path":
        extensions["closed"] = str(text[0] == "(").lower()
    wkb = header + struct.pack(f"<I{len(numbers)}d", len(numbers) // 2, *numbers)
    return {"wkb": wkb, "srid": None, "extensions": extensions}


SHAPES: Final[dict[str, Type]] = {
    "point": (POINT, _point),
    "circle": (replace(_CIRCLE, doc="Geometry (CIRCLE)"), lambda t: {"center": _point(t), "radius": _numbers(t)[2]}),
    "line": (replace(_LINE, doc="Geometry (LINE)"), lambda text: dict(zip("abc", _numbers(text), strict=True))),
    **{kind: (GEOMETRY, partial(_geometry, kind)) for kind in ("box", "lseg", "path", "polygon")},
}
