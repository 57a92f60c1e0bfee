"""Write the topics that the other jobs read."""

from events import FORMATS, ORDERS, VISITS, Order, Visit
from ottla.client import Topic
from ottla.client.sync import Producer

with Producer() as producer:
    for format in FORMATS:
        for order in ORDERS:
            producer.send(Topic(f"orders_{format}", Order, format=format), order, partition=0)
        for visit in VISITS:
            producer.send(Topic(f"visits_{format}", Visit, format=format), visit, partition=0)
