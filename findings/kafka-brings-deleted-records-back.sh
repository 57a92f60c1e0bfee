#!/usr/bin/env bash
# Apache Kafka 4.3.1: records that DeleteRecords has confirmed as deleted can be read again after a kill -9 of the broker.
#
# The broker answers with the new low watermark while that is only in its memory. It writes it down once a minute
# (log.flush.start.offset.checkpoint.interval.ms). Produced records outlive the death of the process, so one expects
# the same of a deletion. This shows it for a partition with one replica.
#
# Needs Maven, Java 17 and Python 3. Seen:
#   after DeleteRecords: ['kept']
#   after kill -9:       ['deleted', 'kept']
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
cat >pom.xml <<'END'
<project><modelVersion>4.0.0</modelVersion><groupId>f</groupId><artifactId>f</artifactId><version>1</version><dependencies>
<dependency><groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>4.3.1</version></dependency>
</dependencies></project>
END
export JAVA_TOOL_OPTIONS=-XX:TieredStopAtLevel=1
mvn -q -B dependency:copy-dependencies -DoutputDirectory=lib >&2
python3 -m venv venv
venv/bin/pip install -q confluent-kafka==2.16.1
venv/bin/python - <<'END'
import socket, subprocess
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient

with socket.create_server(("127.0.0.1", 0)) as one, socket.create_server(("127.0.0.1", 0)) as two:
    address, controller = (f"127.0.0.1:{s.getsockname()[1]}" for s in (one, two))
with open("settings", "w") as file:
    file.write(f"""process.roles=broker,controller
        node.id=1
        log.dirs=data
        listeners=PLAINTEXT://{address},CONTROLLER://{controller}
        controller.listener.names=CONTROLLER
        controller.quorum.voters=1@{controller}""")
client = {"bootstrap.servers": address, "log_level": 0, "reconnect.backoff.max.ms": 500}


def java(*words):
    return subprocess.Popen(["java", "-cp", "lib/*", *words], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


def read(topic):
    consumer, values = Consumer(client | {"group.id": "g", "enable.auto.commit": False}), []
    consumer.assign([TopicPartition(topic, 0, OFFSET_BEGINNING)])
    while "kept" not in values:
        if not (record := consumer.poll(180)).error():
            values.append(record.value().decode())
    consumer.close()
    return values


java("kafka.tools.StorageTool", "format", "-t", "MkU3OEVBNTcwNTJENDM2Qg", "-c", "settings").wait()
broker = java("kafka.Kafka", "settings")
try:
    for topic in "abc":  # the checkpoint may happen to fall between the deletion and the kill
        producer = Producer(client)
        producer.produce(topic, "deleted")
        producer.produce(topic, "kept")
        assert producer.flush(180) == 0
        admin = AdminClient(client)
        (answer,) = admin.delete_records([TopicPartition(topic, 0, 1)]).values()
        assert answer.result().low_watermark == 1
        before = read(topic)
        broker.kill()
        broker.wait()
        broker = java("kafka.Kafka", "settings")
        if (after := read(topic)) != before:
            break
finally:
    broker.kill()
    broker.wait()
print(f"after DeleteRecords: {before}\nafter kill -9:       {after}")
assert (before, after) == (["kept"], ["deleted", "kept"])
END
