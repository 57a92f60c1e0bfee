"""Read the topics in `topics.json` with each reader that needs no worker, and pickle the results for the judge.

A result is a list of rows, or the text of an error. Each comes with what the decoders have logged.
"""

import io
import json
import logging
import pickle
import sys
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from decimal import Decimal
from importlib.util import find_spec
from pathlib import Path

from pyarrow import parquet

import ottla
from ottla.cli.main import main
from ottla.client import TopicPartition, serializers
from ottla.client.sync import Consumer

SERVERS, REGISTRY, *CHOSEN = sys.argv[1:]


def command(*words):
    """Run a command in this process, which saves its startup, and return its output."""
    sys.argv = ["ottla", *words, "-b", SERVERS, "--registry", REGISTRY]
    # `consume` polls the descriptor of its output while it waits, so that must be a real file.
    with open("output", "w") as out, redirect_stdout(out), redirect_stderr(io.StringIO()) as errors:
        try:
            main()
        except SystemExit as ended:
            if ended.code:
                raise RuntimeError(errors.getvalue()) from None
    return Path("output").read_bytes()


@contextmanager
def consumer_of(topic):
    serde = serializers.json() if topic.startswith("plain_") else serializers.registered(REGISTRY)
    with Consumer(SERVERS, auto_offset_reset="earliest", value_deserializer=serde.deserialize) as consumer:
        consumer.assign([TopicPartition(topic, 0)])
        yield consumer


def by_client(topic, count):
    values = []
    with consumer_of(topic) as consumer:
        while len(values) < count:
            values += [record.value for record in consumer.poll(100)]
    return values


def by_consume(topic, count):
    lines = command("consume", topic, "--from-beginning", "-n", str(count))
    return [json.loads(line, parse_float=Decimal) for line in lines.splitlines()]


def by_scan(topic, count):
    return ottla.scan(topic, servers=SERVERS, registry=REGISTRY).to_arrow().to_pylist()


def by_sql(topic, count):
    command("sql", f"from {topic} order by _offset", "-o", "result.parquet")
    return parquet.read_table("result.parquet").to_pylist()


def by_arrow(topic, count):
    """Request the columns that a scan has."""
    columns = ottla.scan(topic, servers=SERVERS, registry=REGISTRY).schema
    rows = []
    with consumer_of(topic) as consumer:
        for batch in consumer.arrow(columns):
            rows += batch.to_pylist()
            if len(rows) >= count:
                break
    return rows


def by_iceberg(topic, count):
    """The judge reads the table, with another engine."""
    command("tables", "sync", topic, "--location", f"tables/{topic}", "--until-end")
    return []


class Lines(logging.Handler):
    def __init__(self):
        super().__init__()
        self.lines = []

    def emit(self, record):
        self.lines.append(f"{record.levelname} {record.getMessage()}")


decoders = logging.getLogger("ottla.client.decoders")
decoders.setLevel(logging.DEBUG)
decoders.propagate = False
results = {"has_numpy": find_spec("numpy") is not None}
for topic, count in json.loads(Path("topics.json").read_text()).items():
    for reader in CHOSEN:
        decoders.handlers = [logged := Lines()]
        try:
            rows = globals()[f"by_{reader}"](topic, count)
        except Exception as error:
            rows = f"{type(error).__name__}: {error}"
        results[reader, topic] = rows, logged.lines
Path("results.pickle").write_bytes(pickle.dumps(results))
