"""`ottla produce`."""

from __future__ import annotations

import io
import os
import select
import stat
import sys
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Annotated, BinaryIO, cast

import anyio
import anyio.lowlevel
import typer

from ottla.cli.clients import REACH_TIMEOUT_MS, find_topic, offline_error, offline_partitions, reach
from ottla.cli.completion import complete_topics
from ottla.cli.interruption import Interruption
from ottla.cli.lines import LineParser, LineSplitter, UnusableLine
from ottla.cli.options import BOOTSTRAP_DEFAULT, AsJson, Bootstrap, key_values
from ottla.cli.output import print_json, print_notice, run
from ottla.cli.schema_options import RegistryUrl, check_topic_is_plain, open_registry
from ottla.client import Compression, Delivery, Producer
from ottla.client.lowlevel import LARGE_LETTER_BYTES, Network, admit_dead_letter, error_headers, letter_bytes
from ottla.errors import ErrorCode, KafkaError

app = typer.Typer(add_completion=False)
READ_BYTES_MAX = 64 * 1024
LINES_PER_CHECKPOINT = 100
CHECK_INTERVAL_S = 0.25
REPORT_AFTER_S = 2.0
"""The time for which a record may be unacknowledged before that is reported."""
PIPE_BYTES_MAX = 1024 * 1024
COMPRESSIONS = ("none", "gzip", "snappy", "lz4", "zstd")
Connect = Callable[[], Awaitable[None]]
Send = Callable[[bytes], Awaitable[Delivery]]


@app.command()
def produce(
    topic: Annotated[
        str, typer.Argument(help="The topic; created if the broker allows it.", autocompletion=complete_topics)
    ],
    bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT,
    file: Annotated[
        Path | None,
        typer.Option("--file", "-f", help="Read this instead of standard input.", exists=True, dir_okay=False),
    ] = None,
    key_separator: Annotated[
        str | None, typer.Option("--key-separator", "-K", help="The separator between key and value in each line.")
    ] = None,
    key_optional: Annotated[
        bool, typer.Option("--key-optional", help="Accept lines without the separator, which have no key.")
    ] = False,
    key: Annotated[str | None, typer.Option("--key", "-k", help="The key of every record.")] = None,
    header: Annotated[list[str] | None, typer.Option("--header", "-H", help="name=value. Repeatable.")] = None,
    partition: Annotated[int | None, typer.Option("--partition", "-p", help="Write to this partition.", min=0)] = None,
    acks: Annotated[str, typer.Option("--acks", help="all, 1 or 0.")] = "all",
    compression: Annotated[str, typer.Option("--compression", "-z", help=", ".join(COMPRESSIONS))] = "none",
    null_marker: Annotated[
        str | None, typer.Option("--null-marker", help="A value equal to this is written as null (a tombstone).")
    ] = None,
    registry: RegistryUrl = None,
    schema: Annotated[
        Path | None,
        typer.Option(
            "--schema", exists=True, dir_okay=False, help="Register and use this .avsc, .proto or .json (JSON Schema)."
        ),
    ] = None,
    subject: Annotated[
        str | None, typer.Option("--subject", show_default="TOPIC-value", help="The subject of the values' schema.")
    ] = None,
    dead_letter_topic: Annotated[
        str | None, typer.Option("--dead-letter-topic", help="Write lines that do not fit the schema here.")
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Write one record per input line. Ctrl-C stops after the lines already read are written.

    With a schema registry, lines are JSON, and are encoded with the latest schemas of TOPIC-value and TOPIC-key.

    Example: echo "user-1:hello" | ottla produce clicks -K :
    """
    if acks not in ("all", "-1", "0", "1"):
        raise typer.BadParameter("--acks takes all, 1 or 0")
    if compression not in COMPRESSIONS:
        raise typer.BadParameter(f"--compression takes one of {', '.join(COMPRESSIONS)}")
    if key_separator == "":
        raise typer.BadParameter("--key-separator is empty")
    headers = tuple((name, os.fsencode(value)) for name, value in key_values(header or []).items())
    parser = LineParser(
        key=_typed(key),
        key_separator=_typed(key_separator),
        key_is_optional=key_optional,
        null_marker=_typed(null_marker),
    )
    encoder = None
    if (schemas := open_registry(registry, bootstrap_server)) is not None:
        from ottla.cli.encoding import LineEncoder

        has_keys = key is not None or key_separator is not None
        encoder = LineEncoder(schemas, topic, subject, schema, has_keys=has_keys, is_required=registry is not None)
    elif schema or subject or dead_letter_topic:
        raise typer.BadParameter("--schema, --subject and --dead-letter-topic need --registry")
    interruption = Interruption()
    copier = LineCopier()

    async def main(source: BinaryIO) -> None:
        async with Producer(
            bootstrap_server,
            acks="all" if acks in ("all", "-1") else (1 if acks == "1" else 0),
            compression_type=cast(Compression, compression),
        ) as producer:

            async def connect() -> None:
                await reach(producer.network, bootstrap_server, timeout_ms=REACH_TIMEOUT_MS)
                await find_topic(producer.network, topic, auto_create=True)
                offline = offline_partitions(producer.network, [topic])
                if chosen := [at for at in offline if at.partition == partition]:
                    raise offline_error(chosen)
                if offline and partition is None:
                    print_notice(f"{offline_error(offline)}. Records whose keys belong there must wait")
                if encoder is None and registry is None:  # plain lines would break the topic's consumers
                    await check_topic_is_plain(producer.network, topic)
                if source.isatty():
                    print("Each line becomes a record. Ctrl-D ends.", file=sys.stderr)

            async def send(line: bytes) -> Delivery:
                own_key, value = parser.parse(line)
                try:
                    own_key, value = (own_key, value) if encoder is None else encoder.encode(own_key, value)
                except ValueError as error:
                    if dead_letter_topic is None:
                        raise UnusableLine(f"is not written to {topic}: {error}") from None
                    print_notice(f"line {copier.lines + 1} goes to {dead_letter_topic}: {error}")
                    about = {"topic": topic, "exception.message": str(error)}
                    described = [*headers, *error_headers("__connect.errors.", about)]
                    if (size_bytes := letter_bytes(own_key, value, described)) > LARGE_LETTER_BYTES:
                        await admit_dead_letter(producer.network, dead_letter_topic, size_bytes)
                    copier.dead_letters += 1
                    return await producer.send(dead_letter_topic, value, key=own_key, headers=described)
                return await producer.send(topic, value, key=own_key, partition=partition, headers=headers)

            reading = anyio.CancelScope()
            async with anyio.create_task_group() as tasks:
                await tasks.start(interruption.watch, reading)
                tasks.start_soon(copier.monitor, producer.network, reading)
                await copier.run(source, connect, send, reading)
                await copier.finish(producer)
                tasks.cancel_scope.cancel()

    with ExitStack() as stack:
        source = stack.enter_context(file.open("rb")) if file else sys.stdin.buffer
        run(partial(main, source))
    written = max(0, copier.written - copier.dead_letters)
    if as_json:
        dead_letters = {"dead_letters": copier.dead_letters} if dead_letter_topic else {}
        print_json({"topic": topic, "records": written, **dead_letters})
    elif written if copier.failure else sys.stderr.isatty():
        print(f"Wrote {written} record{'' if written == 1 else 's'} to {topic}.", file=sys.stderr)
    if copier.failure is not None:
        raise copier.failure
    interruption.exit_if_any()


def _typed(text: str | None) -> bytes | None:
    """Return an argument's original bytes, regardless of the locale, for comparison with input lines."""
    return None if text is None else os.fsencode(text)


class LineCopier:
    """The copy of input lines to a topic. Lines already read are written, however the reading ends."""

    def __init__(self) -> None:
        self.written = 0
        self.dead_letters = 0
        self.failure: KafkaError | None = None
        self.lines = 0
        self._splitter = LineSplitter()
        self._pending: deque[Delivery] = deque()
        self._settling = anyio.Lock()

    async def run(self, source: BinaryIO, connect: Connect, send: Send, reading: anyio.CancelScope) -> None:
        """Read until the end of input, a line that cannot be written, or the cancellation of `reading`."""
        is_connected = False
        try:
            with reading:
                await connect()
                is_connected = True
                while data := await _read_some(source):
                    with anyio.CancelScope(shield=True):
                        await self._send(self._splitter.feed(data), send)
            if reading.cancelled_caught and self.failure is None and (left := _left_in_pipe(source)):
                if not is_connected:
                    await connect()
                await self._send(self._splitter.feed(left), send)
            await self._send(self._splitter.finish(), send)
        except UnusableLine as error:
            self._fail(KafkaError(ErrorCode.INVALID_RECORD, f"line {self.lines + 1} {error}"))
        except KafkaError as error:
            self._fail(error)

    async def _send(self, lines: list[bytes], send: Send) -> None:
        for line in lines:
            self._pending.append(await send(line))
            self.lines += 1
            if self.lines % LINES_PER_CHECKPOINT == 0:
                await anyio.lowlevel.checkpoint()  # let full batches be sent
        await self._settle()

    async def finish(self, producer: Producer) -> None:
        """Wait until every record is acknowledged or has failed."""
        try:
            await producer.flush()
        except KafkaError as error:
            self._fail(error)
        await self._settle(all_of_it=True)

    async def _settle(self, *, all_of_it: bool = False) -> None:
        async with self._settling:
            while self._pending and (all_of_it or self._pending[0].is_done):
                try:
                    await self._pending.popleft().wait()
                    self.written += 1
                except KafkaError as error:
                    self._fail(error)

    def _fail(self, error: KafkaError) -> None:
        self.failure = self.failure or error

    async def monitor(self, network: Network, reading: anyio.CancelScope) -> None:
        """Monitor deliveries in the background: stop reading after a rejected record, and report stalls."""
        before: tuple[Delivery, bool] | None = None
        since = anyio.current_time()
        while True:
            await anyio.sleep(CHECK_INTERVAL_S)
            await self._settle()
            if self.failure is not None:
                reading.cancel()
            now, waiting = anyio.current_time(), (self._pending[0], reading.cancel_called) if self._pending else None
            if waiting is None or waiting != before:
                before, since = waiting, now
            elif now - since >= REPORT_AFTER_S:
                reason = network.current_error or "no broker has acknowledged them"
                next_step = "Ctrl-C discards them" if reading.cancel_called else "trying again"
                print(f"ottla: {len(self._pending)} records wait: {reason}; {next_step}", file=sys.stderr)
                since = float("inf")


async def _read_some(source: BinaryIO) -> bytes:
    """Wait for input and return it, or b"" at the end. Regular files need no wait."""
    try:
        await anyio.wait_readable(source.fileno())
    except OSError:
        await anyio.lowlevel.checkpoint()
    return source.read1(READ_BYTES_MAX)  # type: ignore[attr-defined, no-any-return]


def _left_in_pipe(source: BinaryIO) -> bytes:
    """Drain what the upstream program wrote before Ctrl-C stopped both, up to the pipe's capacity."""
    left = b""
    with suppress(io.UnsupportedOperation):
        if stat.S_ISFIFO(os.fstat(source.fileno()).st_mode):
            while len(left) < PIPE_BYTES_MAX and select.select([source], [], [], 0)[0]:
                if not (data := source.read1(READ_BYTES_MAX)):  # type: ignore[attr-defined]
                    break
                left += data
    return left
