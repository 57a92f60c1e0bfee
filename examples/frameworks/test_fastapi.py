"""FastAPI: a producer that lives as long as the application. Run it with `pytest examples/frameworks`."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI
from fastapi.testclient import TestClient
from pydantic import BaseModel

from ottla.client import Producer, serializers
from ottla.testing.broker import EmbeddedBroker


class Order(BaseModel):
    item: str
    cents: int


def create_app(servers: str, topic: str) -> FastAPI:
    producer = Producer(servers, value_serializer=serializers.pydantic(Order).serialize)

    @asynccontextmanager
    async def lifespan(app: FastAPI) -> AsyncIterator[None]:
        await producer.start()
        yield
        await producer.close()

    app = FastAPI(lifespan=lifespan)

    @app.post("/orders")
    async def place(order: Order) -> dict[str, int]:
        return {"offset": (await producer.send_and_wait(topic, order)).offset}

    return app


def test_an_order_reaches_the_topic(ottla_broker: EmbeddedBroker, ottla_topic: str) -> None:
    with TestClient(create_app(ottla_broker.bootstrap_servers, ottla_topic)) as client:
        assert client.post("/orders", json={"item": "tea", "cents": 250}).json() == {"offset": 0}
    ottla_broker.assert_records(ottla_topic, [{"item": "tea", "cents": 250}])
