"""The event types of the Avro loads."""

from __future__ import annotations

import pydantic


class Order(pydantic.BaseModel):
    id: int
    item: str
    amount: int
    price: float
    country: str


class LargeOrder(pydantic.BaseModel):
    id: int
    item: str
    price: float
