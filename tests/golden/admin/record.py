"""Run the scenario on Apache Kafka and record its responses. Usage: python -m tests.golden.admin.record PORT

The checked-in responses came from freshly formatted Apache Kafka 4.3.1 and 4.4.0 brokers, configured with
`scenario.SETTINGS` and their own listeners.
"""

from __future__ import annotations

import sys
import time
from pathlib import Path
from typing import Final

from ottla._protocol.versions import API_VERSIONS, ApiKey
from tests.golden import recorded
from tests.golden.admin.plain import plain
from tests.golden.admin.scenario import STEPS
from tests.kit.wire import Wire

RECORDING: Final = Path(__file__).with_name("responses.json")
_SETTLED_S: Final = 0.5
"""Kafka applies a change shortly after it responds."""


def main(port: int) -> None:
    connection = Wire(port)
    responses = []
    for step in STEPS:
        version = API_VERSIONS[step.api][1] if step.version is None else step.version
        response = plain(connection.request(step.api, version, step.request))
        responses.append({"step": step.name, "response": response})
        if step.api not in (ApiKey.DESCRIBE_CONFIGS, ApiKey.LIST_CONFIG_RESOURCES):
            time.sleep(_SETTLED_S)
    recorded.keep(RECORDING, responses)


if __name__ == "__main__":
    main(int(sys.argv[1]))
