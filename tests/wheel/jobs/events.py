"""The events that the jobs write, and that they expect to read."""

from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal


@dataclass
class Order:
    item: str
    count: int
    price: Decimal
    placed: datetime


@dataclass
class Visit:
    """Has only types that the columnar decoders of Avro and Protobuf read."""

    page: str
    seconds: int


ORDERS = [
    Order("tea", 2, Decimal("4.50"), datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC)),
    Order("coffee", 3, Decimal("3.20"), datetime(2026, 6, 7, 8, 9, 10, tzinfo=UTC)),
]
VISITS = [Visit("/", 4), Visit("/cart", 30)]
FORMATS = ("avro", "protobuf", "json_schema")
"""Each has the topics `orders_FORMAT` and `visits_FORMAT`, which `fill_topics.py` writes."""
