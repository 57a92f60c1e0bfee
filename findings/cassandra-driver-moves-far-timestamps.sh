#!/usr/bin/env bash
# cassandra-driver 3.30.1: a timestamp far in the future changes when it is decoded, and a map with such a key cannot
# list its own items.
#
# Cassandra stores whole milliseconds. The driver's DateType divides them into float seconds, which no longer hold
# microseconds some centuries from now. Encoding the result cuts it off to the millisecond before. The driver's map
# looks each key up by encoding it again, so items() raises KeyError. Ottla's connector reads timestamps as integers.
#
# Needs Python 3. Seen:
#   2300-01-01 00:00:00.001000 is decoded as 2300-01-01 00:00:00.000999, and encoded again 1 ms earlier
#   items() of a map with that key: KeyError('2300-01-01 00:00:00.000999')
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
python3 -m venv venv
venv/bin/pip install -q cassandra-driver==3.30.1
venv/bin/python - <<'PY'
import sys
from datetime import datetime

from cassandra.cqltypes import DateType, Int32Type, MapType

moment = datetime(2300, 1, 1, 0, 0, 0, 1000)
stored = DateType.to_binary(moment, 4)
read = DateType.from_binary(stored, 4)
lost = int.from_bytes(stored, "big") - int.from_bytes(DateType.to_binary(read, 4), "big")
print(f"{moment} is decoded as {read}, and encoded again {lost} ms earlier")
kind = MapType.apply_parameters([DateType, Int32Type])
try:
    list(kind.from_binary(kind.to_binary({moment: 1}, 4), 4).items())
except KeyError as error:
    print(f"items() of a map with that key: {error!r}")
    sys.exit((read.microsecond, lost) != (999, 1))
sys.exit("items() worked")
PY
