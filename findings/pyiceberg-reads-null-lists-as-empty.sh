#!/usr/bin/env bash
# pyiceberg 0.12.0: a scan returns an empty list for a null list of structs. A null list of numbers stays null.
#
# The Parquet file is right, and no warning is given. The scan rebuilds lists of structs from their offsets and values, without
# their validity. So "no items" and "items unknown" can no longer be told apart, and other readers disagree about the same table.
#
# Needs Python 3. Seen:
#   in the file: {'numbers': None, 'structs': None}
#   scanned:     {'numbers': None, 'structs': []}
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
python3 -m pip install -q --no-compile --target lib 'pyiceberg[sql-sqlite]==0.12.0' pyarrow==26.0.1 >&2
PYTHONPATH=lib python3 - <<'PYTHON' | tee seen
import os
import pyarrow as pa, pyarrow.parquet as pq
from pyiceberg.catalog.sql import SqlCatalog

schema = pa.schema({"numbers": pa.list_(pa.int64()), "structs": pa.list_(pa.struct({"x": pa.int64()}))})
rows = [{"numbers": None, "structs": None}, {"numbers": [1], "structs": [{"x": 1}]}]
pq.write_table(pa.Table.from_pylist(rows, schema), "rows.parquet")
catalog = SqlCatalog("c", uri="sqlite:///catalog.db", warehouse=f"file://{os.getcwd()}")
catalog.create_namespace("n")
table = catalog.create_table("n.t", schema)
table.add_files([f"file://{os.getcwd()}/rows.parquet"])
print("in the file:", pq.read_table("rows.parquet").to_pylist()[0])
print("scanned:    ", table.scan().to_arrow().to_pylist()[0])
PYTHON
diff - seen <<'SEEN'
in the file: {'numbers': None, 'structs': None}
scanned:     {'numbers': None, 'structs': []}
SEEN
