"""Query a topic of each format with `ottla sql`, and scan it."""

import json
import subprocess
from dataclasses import asdict

from events import FORMATS, VISITS


def query(text: str) -> object:
    return json.loads(subprocess.check_output(["ottla", "sql", text, "--json"]))


for format in FORMATS:
    assert query(f"select page, seconds from visits_{format}") == [asdict(visit) for visit in VISITS]
    (order,) = query(f"select item, placed, _timestamp from orders_{format} where count = 2")
    assert order["item"] == "tea"
    assert order["placed"].startswith("2026-01-02"), order
