"""Write and read a class in each format that the arguments name."""

import sys
import uuid

from events import ORDERS, Order
from ottla.client import Topic
from ottla.client.sync import Consumer, Producer

for format in sys.argv[1:]:
    topic = Topic(str(uuid.uuid4()), Order, format=format)
    with Producer() as producer:
        producer.send(topic, ORDERS[0])
    with Consumer(topic=topic, group_id=topic) as consumer:
        assert next(iter(consumer)).value == ORDERS[0]
