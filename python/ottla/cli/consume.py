"""`ottla consume`."""

from __future__ import annotations

import base64
import json
import select
import sys
from collections.abc import Callable
from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any, Literal

import anyio
import typer

from ottla._common.durations import milliseconds
from ottla._common.extras import MissingExtra
from ottla._schemas.registry.framing import has_schema_id, is_framed, taking_ids
from ottla._schemas.registry.subjects import subject_for
from ottla.cli.clients import (
    REACH_TIMEOUT_MS,
    chosen_partitions,
    explain_missing_topic,
    find_topic,
    offline_error,
    reach,
)
from ottla.cli.completion import complete_groups, complete_topics
from ottla.cli.consume_progress import Ends, Offline, incomplete
from ottla.cli.interruption import Interruption
from ottla.cli.options import BOOTSTRAP_DEFAULT, AsJson, Bootstrap, duration_option
from ottla.cli.output import run
from ottla.cli.schema_options import (
    DeadLetterTopic,
    RegistryUrl,
    SkipInvalid,
    decode_policy,
    no_registry,
    open_registry,
    with_options_named,
)
from ottla.client import Consumer, ConsumerRecord, DecodeError, TopicPartition
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla._schemas.registry.lookup import Schemas

app = typer.Typer(add_completion=False)
WAITING_NOTICE = "Waiting for new records; --from-beginning shows old ones, too. Ctrl-C ends."
POLL_MS = 200
RECORDS_PER_POLL = 500
HELD_BYTES_MAX = 64 << 10
"""What a decoded key or value may hold until it is printed, beyond 16 times its size in the topic."""
REPORT_AFTER_MS = 2_000
"""The time for which a broker or topic may be unavailable before that is reported."""


@app.command()
def consume(
    topic: Annotated[str, typer.Argument(help="The topic to read.", autocompletion=complete_topics)],
    bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT,
    group: Annotated[
        str | None,
        typer.Option(
            "--group",
            "-g",
            help="Share the partitions with the other members of this group.",
            autocompletion=complete_groups,
        ),
    ] = None,
    from_beginning: Annotated[
        bool, typer.Option("--from-beginning", help="Start at the oldest record where no offset is committed.")
    ] = False,
    partition: Annotated[int | None, typer.Option("--partition", "-p", help="Read only this partition.", min=0)] = None,
    offset: Annotated[int | None, typer.Option("--offset", help="Start here; needs --partition.", min=0)] = None,
    max_messages: Annotated[
        int | None, typer.Option("--max-messages", "-n", help="Stop after N records.", min=0)
    ] = None,
    until_end: Annotated[
        bool, typer.Option("--until-end", help="Stop at the end that the topic has now. Implies --from-beginning.")
    ] = False,
    timeout: Annotated[
        timedelta | None, duration_option("--timeout", "Stop after this time without a record, such as 5s.")
    ] = None,
    read_uncommitted: Annotated[
        bool, typer.Option("--read-uncommitted", help="Also print the records of open and aborted transactions.")
    ] = False,
    keys: Annotated[bool, typer.Option("--keys", help="Print the key and a tab before the value.")] = False,
    registry: RegistryUrl = None,
    skip_invalid: SkipInvalid = False,
    dead_letter_topic: DeadLetterTopic = None,
    as_json: AsJson = False,
) -> None:
    """Print records as they arrive, one per line, until interrupted.

    With --until-end or --timeout, the exit status is 1 if the output lacks records, as when a partition is offline.

    With a schema registry, Avro, Protobuf and JSON Schema are decoded and printed as JSON.

    Example: ottla consume clicks --from-beginning -n 10 --json
    """
    if offset is not None and partition is None:
        raise typer.BadParameter("--offset needs --partition")
    if group is not None and partition is not None:
        raise typer.BadParameter("--partition reads without a group: omit --group")
    from_beginning |= until_end
    isolation: Literal["read_committed", "read_uncommitted"] = (
        "read_uncommitted" if read_uncommitted else "read_committed"
    )
    schemas = open_registry(registry, bootstrap_server)
    if schemas is None and (skip_invalid or dead_letter_topic):
        raise typer.BadParameter("--skip-invalid and --dead-letter-topic need --registry")
    decoding: dict[str, Any] = {} if schemas is None else _deserializers(schemas, topic, keys=keys or as_json)
    interruption, timeout_ms = Interruption(), None if timeout is None else milliseconds(timeout)

    async def main() -> None:
        async with Consumer(
            bootstrap_server,
            group_id=group,
            auto_offset_reset="earliest" if from_beginning else "latest",
            isolation_level=isolation,
            allow_auto_create_topics=False,
            on_decode_error=decode_policy(skip_invalid, dead_letter_topic),
            dead_letter_topic=dead_letter_topic,
            **decoding,
        ) as consumer:
            await reach(consumer.network, bootstrap_server, timeout_ms=REACH_TIMEOUT_MS)
            await find_topic(consumer.network, topic, auto_create=False)
            partitions = chosen_partitions(consumer.network, topic, partition)
            offline, ends = Offline(consumer, partitions), None
            if until_end:
                ends = Ends(consumer, partitions, read_committed=not read_uncommitted, has_group=group is not None)
            await (consumer.assign(partitions) if group is None else consumer.subscribe([topic]))
            if offset is not None:
                consumer.seek(partitions[0], offset)
            failure: Exception | None = None
            async with anyio.create_task_group() as tasks:
                # Commit and leave the group even when interrupted, so that the partitions are reassigned at once.
                reading = anyio.CancelScope()
                await tasks.start(interruption.watch, reading)
                if sys.stderr.isatty() and not (from_beginning or group or partition):
                    print(WAITING_NOTICE, file=sys.stderr)
                with reading:
                    try:
                        await _read(consumer, write, offline, ends, count_max=max_messages, idle_ms_max=timeout_ms)
                    except (KafkaError, ConnectionError, MissingExtra) as error:
                        failure = error
                tasks.cancel_scope.cancel()
            if isinstance(failure, KafkaError):
                failure = await explain_missing_topic(consumer.network, failure, [topic])
        if isinstance(failure, DecodeError):
            raise with_options_named(failure)
        if failure is not None:
            raise failure

    rejects_ids = schemas is None and registry is None

    def write(record: ConsumerRecord) -> None:
        if rejects_ids and record.value is not None and has_schema_id(record.value, record.headers):
            raise no_registry(topic)
        sys.stdout.buffer.write(_line(record, keys=keys, as_json=as_json) + b"\n")

    run(main)
    interruption.exit_if_any()


class _Json(bytes):
    """A decoded key or value, which `--json` embeds instead of quoting it."""


def _deserializers(schemas: Schemas, topic: str, *, keys: bool) -> dict[str, Any]:
    """Return the consumer's keywords. Plain values are printed as they are, unless the topic has a schema."""
    from ottla._schemas.values import to_json

    subject = subject_for(topic)

    def of_value(data: bytes) -> bytes:
        if not is_framed(data) and not schemas.cached((subject,), lambda: schemas.latest_id(subject) is not None):
            return data
        value = schemas.shown(data)
        return value.encode(errors="replace") if isinstance(value, str) else _Json(to_json(value))

    def of_key(data: bytes) -> bytes:
        text = schemas.key_text(data)
        return data if text is data else text if isinstance(schemas.shown(data), str) else _Json(text)

    return {"value_deserializer": _bounded(of_value), "key_deserializer": _bounded(of_key) if keys else None}


def _bounded(decode: Callable[[bytes], bytes]) -> Callable[[bytes], object]:
    """A poll holds many records. One that expands greatly is only checked, and decoded again when it is printed."""

    @taking_ids
    def checked(data: bytes) -> object:
        text = decode(data)
        return text if len(text) <= HELD_BYTES_MAX + 16 * len(data) else partial(decode, data)

    return checked


async def _read(
    consumer: Consumer,
    write: Callable[[ConsumerRecord], None],
    offline: Offline,
    ends: Ends | None,
    *,
    count_max: int | None,
    idle_ms_max: int | None,
) -> None:
    """Read until the count, the ends or the idle timeout is reached. Report persistent errors on standard error."""
    left = count_max
    idle_since = failing_since = anyio.current_time()
    reported: str | None = None
    while left is None or left > 0:
        offline.update()
        if ends is not None and await ends.is_reached(offline.partitions):
            return
        wait_ms = POLL_MS if idle_ms_max is None else min(POLL_MS, idle_ms_max)
        records = await consumer.poll(
            wait_ms, max_records=RECORDS_PER_POLL if left is None else min(left, RECORDS_PER_POLL)
        )
        records = records if ends is None else ends.before_end(records)
        _print(consumer, records, write)
        if not records and _is_pipe_closed(sys.stdout.fileno()):
            raise BrokenPipeError
        if left is not None:
            left -= len(records)
        now, failure = anyio.current_time(), consumer.current_error
        if offline.partitions and failure is not None and failure.code is ErrorCode.LEADER_NOT_AVAILABLE:
            failure = None  # `offline` has reported it
        if records or (failure is None and not _is_reading(consumer, offline.partitions)):
            idle_since = now
        elif idle_ms_max is not None and now - idle_since >= idle_ms_max / 1000:
            if failure is not None:
                raise failure
            if offline.partitions:
                raise incomplete(offline_error(offline.partitions))
            if ends is not None:
                raise ends.unfinished()
            return
        if failure is None:
            failing_since, reported = now, None
        elif now - failing_since >= REPORT_AFTER_MS / 1000:
            if failure.code is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
                raise failure
            if reported is None:
                reported = str(failure)
                print(f"ottla: {reported}; trying again", file=sys.stderr)


def _print(consumer: Consumer, records: list[ConsumerRecord], write: Callable[[ConsumerRecord], None]) -> None:
    """Write records. After an error, seek back to those that may not have been printed, so that none is committed."""
    written = 0
    try:
        for record in records:
            write(record)
            written += 1
        sys.stdout.buffer.flush()
    except (OSError, KafkaError) as error:
        for record in reversed(records[0 if isinstance(error, OSError) else written :]):
            consumer.seek(TopicPartition(record.topic, record.partition), record.offset)
        raise


def _is_reading(consumer: Consumer, offline: list[TopicPartition]) -> bool:
    """Return whether the consumer can fetch yet. Joining a group does not count towards the idle timeout."""
    assigned = consumer.assignment()
    has_joined = bool(assigned) or consumer.generation_id() >= 0
    return has_joined and all(
        consumer.position(partition) is not None for partition in set(assigned).difference(offline)
    )


def _is_pipe_closed(pipe: int) -> bool:
    """Return whether the reader has closed the output pipe, as `| head -1` does after its line."""
    poll = select.poll()
    poll.register(pipe, select.POLLOUT)  # macOS reports nothing without an event to wait for
    return any(event & (select.POLLERR | select.POLLHUP) for _, event in poll.poll(0))


def _line(record: ConsumerRecord, *, keys: bool, as_json: bool) -> bytes:
    parts: tuple[Any, Any] = record.key, record.value
    if type(parts[0]) is partial or type(parts[1]) is partial:
        record = record.decoded(*(part() if isinstance(part, partial) else part for part in parts))
    if not as_json:
        value = b"" if record.value is None else record.value
        return (b"" if record.key is None else record.key) + b"\t" + value if keys else value
    row: dict[str, Any] = {
        "topic": record.topic,
        "partition": record.partition,
        "offset": record.offset,
        "timestamp_ms": record.timestamp_ms,
        **text_of("key", record.key),
        **text_of("value", record.value),
        "headers": [{"name": name, **text_of("value", value)} for name, value in record.headers],
    }
    if not (isinstance(record.key, _Json) or isinstance(record.value, _Json)):
        return json.dumps(row).encode()
    import msgspec  # keeps all digits of a decimal

    row |= {name: msgspec.Raw(data) for name in ("key", "value") if isinstance(data := getattr(record, name), _Json)}
    return msgspec.json.encode(row)


def text_of(name: str, data: bytes | None) -> dict[str, str | None]:
    """Return bytes as text under `name`, or as Base64 under `<name>_base64` if they are not UTF-8."""
    if data is None:
        return {name: None}
    try:
        return {name: data.decode()}
    except UnicodeDecodeError:
        return {f"{name}_base64": base64.b64encode(data).decode()}
