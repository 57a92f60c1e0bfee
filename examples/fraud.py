"""Reports cards that pay more than 1000 within ten minutes: topic `payments` (key: card, value: amount) to `alerts`.

ottla serve --data-dir ./data &
python examples/fraud.py localhost:9092 &
printf 'card-1:600\ncard-2:30\ncard-1:450\n' | ottla produce payments -K:
ottla consume alerts --from-beginning
"""

from __future__ import annotations

import sys

from ottla.client import NewTopic
from ottla.client.sync import Admin
from ottla.errors import ErrorCode, KafkaError
from ottla.streams import SlidingWindows, Streams, StreamsBuilder, Topology, serdes

LIMIT = 1_000
MINUTE_MS = 60_000


def topology() -> Topology:
    builder = StreamsBuilder()
    payments = builder.stream("payments", key_serde=serdes.STRING, value_serde=serdes.STRING).map_values(int)
    recent = payments.group_by_key().windowed_by(SlidingWindows(time_difference_ms=10 * MINUTE_MS, grace_ms=MINUTE_MS))
    totals = recent.aggregate(lambda: 0, lambda card, amount, total: total + amount).to_stream()
    alerts = totals.filter(lambda _, total: total is not None and total > LIMIT)
    alerts.map(lambda card, total: (card.key, f"{total} in ten minutes")).to(
        "alerts", key_serde=serdes.STRING, value_serde=serdes.STRING
    )
    return builder.build()


def main(servers: str, state_dir: str = "fraud-state") -> None:
    with Admin(servers) as admin:
        for name in ("payments", "alerts"):
            try:
                admin.topics.create([NewTopic(name=name, partitions=2)])
            except KafkaError as error:
                if error.code is not ErrorCode.TOPIC_ALREADY_EXISTS:
                    raise
    settings = {
        "application.id": "fraud",
        "bootstrap.servers": servers,
        "processing.guarantee": "exactly_once_v2",
        "state.dir": state_dir,
    }
    Streams(topology(), settings, state_listener=lambda new, old: print(new, flush=True)).run()


if __name__ == "__main__":
    try:
        main(*sys.argv[1:])
    except KafkaError as error:
        sys.exit(str(error))
