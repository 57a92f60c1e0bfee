"""Query the topics of each format with `ottla sql`."""

import json
import subprocess
from dataclasses import asdict

from decoders import run_with_batch_decoder

from events import FORMATS, VISITS

for format in FORMATS:
    visits = run_with_batch_decoder(format, "ottla", "sql", f"select page, seconds from visits_{format}", "--json")
    assert json.loads(visits) == [asdict(visit) for visit in VISITS]

# DuckDB and pyarrow import further packages when they first meet a time with a zone.
query = "select item, price::varchar as price, placed from orders_avro where count = 2"
(order,) = json.loads(subprocess.check_output(["ottla", "sql", query, "--json"]))
assert (order["item"], float(order["price"])) == ("tea", 4.5)
assert order["placed"].startswith("2026-01-02T03:04:05"), order
