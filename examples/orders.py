"""Joins orders with their customers, which Connect copies from the MySQL table shop.customers (id, name).

pip install 'ottla[mysql]'
ottla serve --data-dir ./data &
python examples/orders.py localhost:9092 &
READER_PASSWORD=... ottla connect run examples/orders.yaml &
echo 'order-1={"customer": 1, "item": "tea"}' | ottla produce orders -K =
ottla consume shipments --from-beginning

It is a join of two tables by a foreign key. So an order may come before its customer, and an UPDATE or a DELETE in
MySQL changes the shipments of that customer.
"""

from __future__ import annotations

import sys

from ottla.client import NewTopic
from ottla.client.sync import Admin
from ottla.errors import KafkaError
from ottla.streams import Materialized, Streams, StreamsBuilder, Topology

TOPICS = {"orders", "db.shop.customers", "shipments"}


def topology() -> Topology:
    builder = StreamsBuilder()  # keys are text and values JSON, in Streams and in Connect
    changes = builder.stream("db.shop.customers")
    customers = changes.map_values(lambda change: change and change["after"]).to_table(Materialized(name="customers"))
    orders = builder.table("orders", Materialized(name="orders"))
    shipments = orders.join(
        customers,
        lambda order, customer: {"item": order["item"], "to": customer["name"]},
        foreign_key=lambda order: str(order["customer"]),
    )
    shipments.to_stream().to("shipments")
    return builder.build()


def main(servers: str, state_dir: str = "orders-state") -> None:
    with Admin(servers) as admin:
        for name in TOPICS - {topic.name for topic in admin.topics.list_topics()}:
            admin.topics.create([NewTopic(name=name, partitions=2)])
    settings = {
        "application.id": "shipping",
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
