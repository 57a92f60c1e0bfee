"""FastStream: handlers run against a real broker, through aiokafka."""

from __future__ import annotations

import asyncio

from faststream.kafka import KafkaBroker

from ottla.testing.broker import EmbeddedBroker


def test_a_handler_publishes_its_result(ottla_broker: EmbeddedBroker, ottla_topic: str) -> None:
    greetings = ottla_broker.create_topic()
    broker = KafkaBroker(ottla_broker.bootstrap_servers)

    @broker.subscriber(ottla_topic, group_id=ottla_topic, auto_offset_reset="earliest")
    @broker.publisher(greetings)
    async def greet(name: str) -> dict[str, str]:
        return {"greeting": f"Hello, {name}"}

    async def main() -> None:
        async with broker:
            await broker.start()
            await broker.publish("Ann", ottla_topic)
            await asyncio.to_thread(ottla_broker.assert_records, greetings, [{"greeting": "Hello, Ann"}], timeout_s=60)

    asyncio.run(main())
