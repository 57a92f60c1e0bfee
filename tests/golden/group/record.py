"""Record the responses of a running Apache Kafka to all scenarios.

`python -m tests.golden.group.record PORT` needs a single broker of version 4.4.0 with
`group.initial.rebalance.delay.ms=0`. It creates the topic.
"""

from __future__ import annotations

import sys
import time
from pathlib import Path

from ottla._protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest
from ottla._protocol.messages.find_coordinator import FindCoordinatorRequest
from ottla._protocol.versions import ApiKey
from tests.golden import recorded
from tests.golden.group.play import TOPIC, Player
from tests.golden.group.scenarios import SCENARIOS
from tests.kit.wire import Wire

RECORDING = Path(__file__).with_name("kafka-4.3.1.json")


def main() -> None:
    port = int(sys.argv[1])
    with Wire(port) as wire:
        topic = CreatableTopic(name=TOPIC, num_partitions=2, replication_factor=1)
        wire.request(ApiKey.CREATE_TOPICS, 7, CreateTopicsRequest(topics=(topic,), timeout_ms=10_000))
        wire.request(ApiKey.FIND_COORDINATOR, 4, FindCoordinatorRequest(coordinator_keys=("any",)))
    time.sleep(3)
    player = Player(port)
    responses = {}
    for number, (name, steps) in enumerate(SCENARIOS.items()):
        responses[name] = player.play(steps, group_id=f"golden-{int(time.time())}-{number}")
        print(f"{name}: {len(responses[name])} responses", flush=True)
    recorded.keep(RECORDING, responses)


if __name__ == "__main__":
    main()
