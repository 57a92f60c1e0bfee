"""Opens the replica fetchers' connections, each verified to lead to the intended broker (KIP-1242)."""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio

if TYPE_CHECKING:
    from ottla._native import DataPlane
    from ottla.broker.rpc.dialer import Credentials


async def connect_fetchers(
    plane: DataPlane, requests_fd: int, credentials: Credentials | None, cluster_id: str
) -> None:
    """Connect for the fetcher threads, until cancelled. `requests_fd` comes from `DataPlane.delegate_links`."""

    async def connect(leader_id: int, host: str, port: int) -> None:
        # Imported here because a single broker never connects to other brokers.
        from ottla.broker.rpc.connection import ConnectionLost
        from ottla.broker.rpc.dialer import SESSION_SHARE, Identity, dial
        from ottla.broker.rpc.tls import TlsStream

        try:
            stream, lifetime_ms = await dial((host, port), credentials, Identity(cluster_id, leader_id))
        except ConnectionLost as error:
            plane.reject_link(leader_id, error.message or "")
        else:
            session = stream.session if isinstance(stream, TlsStream) else None
            plane.attach_link(leader_id, stream.socket.detach(), session, round(SESSION_SHARE * lifetime_ms))

    async with trio.open_nursery() as nursery:
        while True:
            await trio.lowlevel.wait_readable(requests_fd)
            for request in plane.take_link_requests():
                nursery.start_soon(connect, *request)
