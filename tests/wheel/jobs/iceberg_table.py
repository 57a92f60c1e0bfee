"""Copy the topic of each format in the arguments to a table with `ottla tables sync`, and read that with pyiceberg."""

import sys
from dataclasses import asdict

from decoders import run_with_batch_decoder
from pyiceberg.table import StaticTable

from events import VISITS

for format in sys.argv[1:]:
    run_with_batch_decoder(format, "ottla", "tables", "sync", f"visits_{format}", "--location", format, "--until-end")
    rows = StaticTable.from_metadata(format).scan().to_arrow().select(["page", "seconds"]).to_pylist()
    assert rows == [asdict(visit) for visit in VISITS], (format, rows)
