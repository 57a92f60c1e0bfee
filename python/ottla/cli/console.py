"""`ottla console`."""

from __future__ import annotations

import gc
import sys
from ipaddress import ip_address
from typing import Annotated

import typer

from ottla._common.extras import needs_extra
from ottla._http.listener import listen
from ottla.cli.options import BOOTSTRAP_DEFAULT, Bootstrap

app = typer.Typer(add_completion=False)


@app.command()
def console(
    bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT,
    host: Annotated[str, typer.Option(help="The address to listen on.")] = "127.0.0.1",
    port: Annotated[int, typer.Option(min=0, max=65_535, help="0 picks a free one.")] = 8080,
    allow_host: Annotated[
        list[str] | None, typer.Option(help="A DNS name under which browsers reach the console. May be repeated.")
    ] = None,
    read_only: Annotated[bool, typer.Option("--read-only", help="Show everything, and change nothing.")] = False,
    connect: Annotated[str | None, typer.Option(help="The address of a Connect worker, http://localhost:8083.")] = None,
    registry: Annotated[
        str | None, typer.Option(help="The address of a schema registry, http://localhost:8081.")
    ] = None,
) -> None:
    """Show a cluster in the browser: topics, messages, groups with their lag, connectors.

    The console has no login: every visitor has the permissions of the console's own connection.

    Example: ottla console -b localhost:9092, then open http://localhost:8080
    """
    for url in (connect, registry):
        if url is not None and not url.startswith(("http://", "https://")):
            raise typer.BadParameter(f"{url!r} does not begin with http:// or https://")
    listener = listen(host, port, setting="--host and --port")
    gc.disable()  # imports create no garbage, and collection costs 5% of the startup time
    with needs_extra("console", "the console"):
        from ottla.console.server import run
        from ottla.console.site import Options
    gc.freeze()
    gc.enable()
    import trio

    if not ip_address(listener.getsockname()[0]).is_loopback:
        print("ottla: the console has no login, and other machines can reach it", file=sys.stderr)

    def announce(address: str) -> None:
        print(f"console listening on {address}", flush=True)

    options = Options(
        read_only=read_only, connect=connect, registry=registry, allowed_hosts=[host, *(allow_host or ())]
    )
    trio.run(lambda: run(bootstrap_server, options, listener=listener, on_ready=announce))
