"""The options of commands that decode or encode through a schema registry."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, Annotated, Any, Final, Literal

import anyio
import typer

from ottla._schemas.registry.framing import has_schema_id
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla._schemas.registry.lookup import Schemas
    from ottla.client import ConsumerRecord
    from ottla.client.lowlevel import Network

SAMPLE_RECORDS: Final = 10
SAMPLE_BYTES: Final = 64 << 10
SAMPLE_TIMEOUT_S: Final = 3.0
RegistryUrl = Annotated[
    str | None,
    typer.Option(
        "--registry",
        show_default="OTTLA_REGISTRY_URL, or the connection file's",
        help="The URL of the schema registry. '' leaves values with schema ids undecoded.",
    ),
]
SkipInvalid = Annotated[
    bool, typer.Option("--skip-invalid", help="Report a record that cannot be decoded, and continue.")
]
DeadLetterTopic = Annotated[
    str | None, typer.Option("--dead-letter-topic", help="Like --skip-invalid, and copy the record to this topic.")
]


def open_registry(url: str | None, servers: str) -> Schemas | None:
    """Return the registry of `--registry`, or else that of the cluster, without querying it; None if there is none.

    Raises:
        typer.BadParameter: The URL or the login is invalid.
    """
    from ottla.client.lowlevel import load_client_config

    if url == "" or (service := load_client_config().registry(url, servers=servers)) is None:
        return None
    from ottla._schemas.registry.lookup import Schemas

    try:
        return Schemas(service.url, service.settings, note=service.note)
    except ValueError as error:
        raise typer.BadParameter(str(error)) from None


def no_registry(topic: str) -> KafkaError:
    """Return the error of every command that meets schema ids without a registry. None guesses an address."""
    text = f"the values of {topic} have schema ids, and no schema registry is known"
    remedy = "pass --registry URL, or set schema.registry.url in the connection file"
    return KafkaError(ErrorCode.INVALID_CONFIG, f"{text}: {remedy}. --registry '' does without one")


def reject_schema_ids(topic: str, sample: Iterable[tuple[bytes, Any]]) -> None:
    """Raise the error of `no_registry` if most of these values, each given with its headers, have a schema id."""
    found = [has_schema_id(value, headers) for value, headers in sample]
    if 2 * sum(found) > len(found):
        raise no_registry(topic)


async def check_topic_is_plain(network: Network, topic: str) -> None:
    """Apply `reject_schema_ids` to the newest records of a known topic, if this client can read them soon."""
    from ottla.cli.clients import chosen_partitions
    from ottla.client import EARLIEST, LATEST
    from ottla.client.lowlevel import fetch, list_offsets, records_of

    records: list[ConsumerRecord] = []
    with anyio.move_on_after(SAMPLE_TIMEOUT_S), suppress(KafkaError):
        ends = await list_offsets(network, chosen_partitions(network, topic, None), LATEST)
        starts = await list_offsets(network, [at for at, end in ends.items() if end.offset > 0], EARLIEST)
        if at := next((at for at, start in starts.items() if start.offset < ends[at].offset), None):
            offset = max(starts[at].offset, ends[at].offset - SAMPLE_RECORDS)
            records = records_of(at, offset, await fetch(network, at, offset, bytes_max=SAMPLE_BYTES))[0]
    reject_schema_ids(topic, [(record.value, record.headers) for record in records if record.value is not None])


def decode_policy(skip_invalid: bool, dead_letter_topic: str | None) -> Literal["raise", "skip", "dead_letter"]:
    """Return the client's `on_decode_error`."""
    return "dead_letter" if dead_letter_topic is not None else "skip" if skip_invalid else "raise"


def with_options_named(error: KafkaError) -> KafkaError:
    """Replace the advice in a `DecodeError`, which names the client's keywords."""
    advice = 'on_decode_error="skip" or "dead_letter"'
    return KafkaError(error.code, str(error).replace(advice, "--skip-invalid or --dead-letter-topic"))
