"""The options of commands that decode or encode through a schema registry."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final, Literal

import typer

from ottla.cli.http_options import read_settings
from ottla.errors import KafkaError

if TYPE_CHECKING:
    from ottla._schemas.lookup import Schemas

REGISTRY_VARIABLE: Final = "OTTLA_REGISTRY_URL"
RegistryUrl = Annotated[
    str | None, typer.Option("--registry", show_default=REGISTRY_VARIABLE, help="The URL of the schema registry.")
]
RegistryConfig = Annotated[
    Path | None,
    typer.Option(
        "--registry-config", exists=True, dir_okay=False, help="A properties file with the registry's login and CAs."
    ),
]
SkipInvalid = Annotated[
    bool, typer.Option("--skip-invalid", help="Report a record that cannot be decoded, and continue.")
]
DeadLetterTopic = Annotated[
    str | None, typer.Option("--dead-letter-topic", help="Like --skip-invalid, and copy the record to this topic.")
]


def registry_url(option: str | None) -> str | None:
    """Return the option's URL, or else the environment's."""
    return os.environ.get(REGISTRY_VARIABLE) if option is None else option


def open_registry(url: str | None, config: Path | None) -> Schemas | None:
    """Return the registry without querying it; None without a URL. May raise `typer.BadParameter`."""
    if not url:
        if config is not None:
            raise typer.BadParameter("--registry-config needs --registry")
        return None
    from ottla._schemas.lookup import Schemas

    try:
        return Schemas(url, read_settings(config))
    except ValueError as error:
        raise typer.BadParameter(str(error).replace("registry_config", "--registry-config")) from None


def decode_policy(skip_invalid: bool, dead_letter_topic: str | None) -> Literal["raise", "skip", "dead_letter"]:
    """Return the client's `on_decode_error`."""
    return "dead_letter" if dead_letter_topic is not None else "skip" if skip_invalid else "raise"


def with_options_named(error: KafkaError) -> KafkaError:
    """Replace the advice in a `DecodeError`, which names the client's keywords."""
    advice = 'on_decode_error="skip" or "dead_letter"'
    return KafkaError(error.code, str(error).replace(advice, "--skip-invalid or --dead-letter-topic"))
