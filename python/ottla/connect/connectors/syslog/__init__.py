"""The syslog source, over TCP and UDP."""

from __future__ import annotations

import logging
import secrets
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Annotated

import trio

from ottla.connect.api import ConnectError, Connector, Setting, SourceContext, SourceRecord, SourceTask
from ottla.connect.connectors.ports import SECURITY_KEYS, check_open_host
from ottla.connect.connectors.record_size import MessageSplitter, record_bytes_max
from ottla.connect.connectors.syslog.format import SCHEMA, Frames, FramingError, parse

log = logging.getLogger("ottla.connect.syslog")

RECEIVE_BYTES = 65_536
MESSAGES_MAX = 10_000
"""Maximum number of queued messages. Beyond it, TCP senders block and the kernel drops datagrams."""
QUEUED_BYTES_MAX = 32 << 20
"""After messages of this total size, the next one waits until the queue has been empty."""
BATCH_MAX = 1_000
WARNING_INTERVAL_S = 60.0
EVICTION_IDLE_S = 1.0
"""How long a connection that has sent a message is safe from eviction."""


@dataclass(frozen=True, kw_only=True)
class SyslogConfig:
    rejected_keys = ((SECURITY_KEYS, "remove it, because the syslog source has neither logins nor TLS"),)

    topic: Annotated[str, Setting("The topic to write to.")]
    host: Annotated[str, Setting("The address to listen on.", check=check_open_host)] = "127.0.0.1"
    port: Annotated[int, Setting("The port for TCP and UDP.", minimum=1, maximum=65_535)] = 5514
    protocols: Annotated[tuple[str, ...], Setting("tcp, udp, or both.", choices=("tcp", "udp"))] = ("tcp", "udp")
    max_connections: Annotated[
        int, Setting("Maximum number of open TCP connections.", name="ottla.max.connections", minimum=1)
    ] = 256
    connections_max_idle_ms: Annotated[
        int, Setting("A TCP connection is closed after this time without a complete message.", minimum=1)
    ] = 600_000


class SyslogTask(SourceTask[SyslogConfig]):
    """A task that listens for syslog. The protocol has no acknowledgements, so a crash loses in-flight messages."""

    def __init__(self, config: SyslogConfig, context: SourceContext) -> None:
        super().__init__(config, context)
        self._connections, self._warning_due = 0, float("-inf")
        self._idle: dict[trio.CancelScope, tuple[bool, float]] = {}
        """The connections that wait for a message: whether each has sent any, and since when it waits."""
        self._queued_bytes, self._emptied = 0, trio.Event()

    async def start(self) -> None:
        config = self.config
        self._send, self._receive = trio.open_memory_channel[SourceRecord](MESSAGES_MAX)
        self._ended = trio.Event()
        bytes_max = await trio.to_thread.run_sync(record_bytes_max, self.context.client_settings, config.topic)
        self._splitter = MessageSplitter(config.topic, SCHEMA, bytes_max)
        try:
            listeners = []
            if "tcp" in config.protocols:
                listeners = await trio.open_tcp_listeners(config.port, host=config.host)
            socket = None
            if "udp" in config.protocols:
                family = trio.socket.AF_INET6 if ":" in config.host else trio.socket.AF_INET
                socket = trio.socket.socket(family, trio.socket.SOCK_DGRAM)
                await socket.bind((config.host, config.port))
        except OSError as error:
            raise ConnectError(
                f"{config.host}:{config.port} (host, port) cannot be listened on: {error.strerror}"
            ) from error
        self._scope = trio.CancelScope()
        trio.lowlevel.spawn_system_task(self._run, listeners, socket)

    async def _run(self, listeners: list[trio.SocketListener], socket: trio.socket.SocketType | None) -> None:
        with self._scope:
            async with trio.open_nursery() as nursery:
                if socket is not None:
                    nursery.start_soon(self._receive_datagrams, socket)
                if listeners:
                    await trio.serve_listeners(self._serve, listeners)
        if socket is not None:
            socket.close()
        self._ended.set()

    async def _serve(self, stream: trio.SocketStream) -> None:
        """Read one connection. The caller closes it afterwards."""
        if self._connections >= self.config.max_connections:
            if trio.current_time() >= self._warning_due:
                self._warning_due = trio.current_time() + WARNING_INTERVAL_S
                text = (
                    "closing idle connections or rejecting new ones, because %d are open: raise ottla.max.connections"
                )
                log.warning(text, self._connections)
            if not self._evict():
                return
        frames, sender, has_sent = Frames(), "a sender", False
        self._connections += 1
        try:
            sender = stream.socket.getpeername()[0]
            while messages := await self._next_messages(stream, frames, has_sent=has_sent):
                has_sent = True
                for message in messages:
                    await self._take(message, sender)
        except (trio.BrokenResourceError, OSError):
            log.info("the connection from %s broke", sender)
        except FramingError as error:
            log.warning("the connection from %s was closed: %s", sender, error)
        finally:
            self._connections -= 1

    def _evict(self) -> bool:
        """Close the oldest connection that has sent nothing, or else the most idle one. Return whether one was."""
        if (scope := min(self._idle, key=self._idle.__getitem__, default=None)) is None:
            return False
        has_sent, since = self._idle[scope]
        if has_sent and trio.current_time() - since < EVICTION_IDLE_S:
            return False
        del self._idle[scope]
        scope.cancel()
        return True

    async def _next_messages(self, stream: trio.SocketStream, frames: Frames, *, has_sent: bool) -> list[bytes]:
        """Return the next complete messages; none at the end of the stream, after the timeout or after an eviction."""
        with trio.move_on_after(self.config.connections_max_idle_ms / 1000) as scope:
            self._idle[scope] = has_sent, trio.current_time()
            try:
                async for data in stream:
                    if messages := frames.feed(bytes(data)):
                        return messages
            finally:
                self._idle.pop(scope, None)
        return []

    async def _receive_datagrams(self, socket: trio.socket.SocketType) -> None:
        while True:
            data, address = await socket.recvfrom(RECEIVE_BYTES)
            await self._take(data.rstrip(b"\r\n\0"), address[0])

    async def _take(self, message: bytes, sender: str) -> None:
        while self._queued_bytes >= QUEUED_BYTES_MAX:
            await self._emptied.wait()
        self._queued_bytes += len(message)
        value = parse(message, sender=sender, year=datetime.now(UTC).year)
        if self._splitter.fits(value, text := message.decode(errors="replace")):
            await self._send.send(SourceRecord(topic=self.config.topic, value=value, value_schema=SCHEMA))
        else:
            for part in self._splitter.split(text, secrets.token_bytes(8)):
                await self._send.send(part)

    async def poll(self) -> list[SourceRecord]:
        records = []
        with trio.move_on_after(1):
            records.append(await self._receive.receive())
        while records and len(records) < BATCH_MAX:
            try:
                records.append(self._receive.receive_nowait())
            except trio.WouldBlock:
                break
        if not self._receive.statistics().current_buffer_used:
            self._emptied.set()
            self._queued_bytes, self._emptied = 0, trio.Event()
        return records

    async def stop(self) -> None:
        if hasattr(self, "_scope"):
            self._scope.cancel()
            await self._ended.wait()


class SyslogSource(Connector[SyslogConfig]):
    """Receives syslog messages over TCP and UDP."""

    config_type = SyslogConfig
    task_type = SyslogTask
