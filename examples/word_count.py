"""Counts the words of topic `lines` into topic `words`, exactly once.

ottla serve --data-dir ./data &
python examples/word_count.py localhost:9092 &
echo "to be or not to be" | ottla produce lines
ottla consume words --from-beginning
"""

from __future__ import annotations

import sys

from ottla.client import NewTopic
from ottla.client.sync import Admin
from ottla.errors import ErrorCode, KafkaError
from ottla.streams import Materialized, Streams, StreamsBuilder, Topology, serdes


def topology() -> Topology:
    builder = StreamsBuilder()
    lines = builder.stream("lines", key_serde=serdes.STRING, value_serde=serdes.STRING)
    words = lines.flat_map_values(lambda line: line.lower().split())
    counts = words.group_by(lambda _, word: word).count(Materialized(name="counts"))
    counts.to_stream().map_values(str).to("words", value_serde=serdes.STRING)
    return builder.build()


def main(servers: str, state_dir: str = "word-count-state") -> None:
    print(f"connecting to {servers}", file=sys.stderr)
    with Admin(servers) as admin:
        for name in ("lines", "words"):
            try:
                admin.topics.create([NewTopic(name=name, partitions=2)])
            except KafkaError as error:
                if error.code is not ErrorCode.TOPIC_ALREADY_EXISTS:
                    raise
    settings = {
        "application.id": "word-count",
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
