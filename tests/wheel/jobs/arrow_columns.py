"""Write a table to a topic, scan it, and transform columns in Streams."""

import pyarrow
import pyarrow.compute

import ottla
from ottla.client import Topic
from ottla.client.sync import Producer
from ottla.streams import StreamsBuilder, TopologyTestDriver

sales = pyarrow.table({"item": ["tea", "milk"], "price": [2.5, 1.0]})
with Producer() as producer:
    producer.send_arrow(sales, topic="sales")
scanned = ottla.scan("sales", schema=sales.schema).to_arrow()
assert scanned.select(sales.column_names).sort_by("item") == sales.sort_by("item")

prices, doubled, builder = Topic("prices", float, key=str), Topic("doubled", float, key=str), StreamsBuilder()
builder.stream(prices).map_batches(lambda batch: pyarrow.compute.multiply(batch.column("value"), 2)).to(doubled)
with TopologyTestDriver(builder.build()) as driver:
    driver.create_input_topic(prices).pipe_input("tea", 2.5)
    assert driver.create_output_topic(doubled).read_value() == 5.0
