"""`ottla registry`."""

from __future__ import annotations

from typing import Annotated

import typer

from ottla._common.extras import needs_extra
from ottla.cli.options import BOOTSTRAP_DEFAULT, Bootstrap

REACH_TIMEOUT_MS = 30_000
"""A supervisor may start the registry before the broker."""

app = typer.Typer(add_completion=False)


@app.command()
def registry(
    bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT,
    host: Annotated[str, typer.Option(help="The address to listen on.")] = "127.0.0.1",
    port: Annotated[int, typer.Option(min=0, max=65_535, help="0 picks a free one.")] = 8081,
    topic: Annotated[str, typer.Option(help="The topic for schemas; created if missing.")] = "_schemas",
    allow_host: Annotated[
        list[str] | None, typer.Option(help="A DNS name under which clients reach the registry. May be repeated.")
    ] = None,
) -> None:
    """Run a schema registry with Confluent's API, for Avro, JSON Schema and Protobuf.

    Example: ottla registry -b localhost:9092, then {"schema.registry.url": "http://localhost:8081"} in a serializer
    """
    with needs_extra("registry", "the schema registry", "avro", "jsonschema", "proto_schema_parser"):
        from ottla.registry.server import run
    import trio

    from ottla.cli.clients import reach
    from ottla.client import Admin

    def announce(address: str) -> None:
        print(f"schema registry listening on {address}", flush=True)

    async def main() -> None:
        async with Admin(bootstrap_server) as admin:
            await reach(admin.network, bootstrap_server, timeout_ms=REACH_TIMEOUT_MS)
        await run(
            bootstrap_server, host=host, port=port, topic=topic, allowed_hosts=allow_host or (), on_ready=announce
        )

    trio.run(main)
