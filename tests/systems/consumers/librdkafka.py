"""SERVERS GROUP: prints the committed values of the topic `in`, and commits its offsets."""

import sys

from confluent_kafka import Consumer

if __name__ == "__main__":
    settings = {"auto.offset.reset": "earliest", "auto.commit.interval.ms": 200, "check.crcs": True}
    consumer = Consumer({"bootstrap.servers": sys.argv[1], "group.id": sys.argv[2], **settings})
    consumer.subscribe(["in"])
    while True:
        if (message := consumer.poll(0.2)) is not None and not message.error():
            print((message.value() or b"").decode(), flush=True)
