"""Copy a topic of each format to a table with `ottla tables sync`, and read that with pyiceberg."""

import subprocess
import tempfile
from dataclasses import asdict

from pyiceberg.table import StaticTable

from events import FORMATS, VISITS

for format in FORMATS:
    location = tempfile.mkdtemp(dir=".")
    subprocess.run(["ottla", "tables", "sync", f"visits_{format}", "--location", location, "--until-end"], check=True)
    rows = StaticTable.from_metadata(location).scan().to_arrow().select(["page", "seconds"]).to_pylist()
    assert rows == [asdict(visit) for visit in VISITS], (format, rows)
