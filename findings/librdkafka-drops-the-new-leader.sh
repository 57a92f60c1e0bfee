#!/usr/bin/env bash
# librdkafka 2.16.0 (confluent-kafka): a producer that is told of a partition's new leader drops it again, if the same
# Metadata response no longer lists the old leader. It sends nothing until a timer of one second asks for metadata again.
#
# Every failover that a broker reports promptly looks like this. The client removes the old broker before it has moved the
# partition, and removing a broker makes its partitions forget their leaders, the new one too. So a faster answer gives a
# slower failover. Ottla shows librdkafka a fenced broker for three more seconds (docs/decisions/failover.md).
#
# Needs Python 3; the brokers are librdkafka's own mock cluster. Threads race here, so the median of nine failovers counts. Seen:
#   old leader still listed: 0.0 s; no longer listed: 1.9 s   (single failovers take 0.9 or 1.9 s)
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
python3 -m venv venv
venv/bin/pip install -q confluent-kafka==2.16.0
cat > probe.py <<'PY'
import ctypes
import re
import statistics
import sys
import time

from confluent_kafka import Producer

lib = ctypes.CDLL(re.search(r"/\S*librdkafka\S*", open("/proc/self/maps").read())[0])
lib.rd_kafka_new.restype = lib.rd_kafka_mock_cluster_new.restype = ctypes.c_void_p
lib.rd_kafka_mock_cluster_bootstraps.restype = ctypes.c_char_p
host = ctypes.c_void_p(lib.rd_kafka_new(0, None, ctypes.create_string_buffer(200), 200))


def failover(is_listed):
    cluster = ctypes.c_void_p(lib.rd_kafka_mock_cluster_new(host, 2))
    lib.rd_kafka_mock_topic_create(cluster, b"t", 2, 2)
    for partition in (0, 1):
        lib.rd_kafka_mock_partition_set_leader(cluster, b"t", partition, partition + 1)
    producer = Producer({"bootstrap.servers": lib.rd_kafka_mock_cluster_bootstraps(cluster).decode(), "log_level": 0})
    made = time.monotonic()
    for partition in (0, 1):
        producer.produce("t", b"x", partition=partition)
    assert producer.flush(30) == 0
    time.sleep(1 - (time.monotonic() - made) % 1 + 0.1)  # just after a tick of the timer
    began = time.monotonic()
    lib.rd_kafka_mock_partition_set_leader(cluster, b"t", 0, 2)
    if is_listed:
        producer.list_topics("t", 30)
    lib.rd_kafka_mock_broker_set_down(cluster, 1)
    producer.produce("t", b"x", partition=0)
    assert producer.flush(30) == 0
    return time.monotonic() - began


listed, gone = (statistics.median(failover(is_listed) for _ in range(9)) for is_listed in (True, False))
print(f"old leader still listed: {listed:.1f} s; no longer listed: {gone:.1f} s")
sys.exit(not (listed < 0.4 and gone > 0.7))
PY
venv/bin/python probe.py 2> >(grep -v CONFWARN >&2)
