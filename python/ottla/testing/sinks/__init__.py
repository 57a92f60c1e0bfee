"""The contract test for sink connectors, which all built-in sinks pass. Requires `ottla[connect]`.

```python
@pytest.mark.parametrize("tolerance", ["none", "all"])
@pytest.mark.parametrize("case", CASES)
def test_contract(ottla_broker, tmp_path, case, tolerance):
    check_sink(MyRig(tmp_path), case, broker=ottla_broker, tolerance=tolerance)
```

Each case runs the connector's tasks in Connect's task processes, injects a fault, and checks four invariants:

1. Each record whose offset is committed was delivered, superseded, dead-lettered, or skipped with a warning. Only a
   record's own error leads to the last two.
2. Where the target can reject stale writes, each key ends with its last record.
3. Repeats are at most one batch per crash, takeover or timed-out attempt, and none under `exactly once`.
4. A task that has a backlog and delivers nothing reports why.
"""

from __future__ import annotations

from ottla.testing.sinks.cases import CASES, check_sink
from ottla.testing.sinks.rig import HTTP_THROTTLED, Item, SinkRig

__all__ = ["CASES", "HTTP_THROTTLED", "Item", "SinkRig", "check_sink"]
