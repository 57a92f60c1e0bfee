"""Which connector writes a topic into a folder.

Commits are stored by connector name, so the same settings under a new name would write every record again. The first
connector therefore leaves a claim, and the others are rejected.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterator
from contextlib import closing, suppress
from itertools import islice
from typing import Final, NamedTuple, TypeVar

from ottla.connect.api import ConfigError, ConnectError, Connector, Guarantee
from ottla.connect.connectors.files.commits import Store
from ottla.connect.connectors.files.config import FilesConfig
from ottla.connect.subscription import Subscription

C = TypeVar("C", bound=FilesConfig)

DIRECTORY: Final = ".ottla/writers"
VALIDATION_TIMEOUT_S: Final = 3
VALIDATED_CLAIMS_MAX: Final = 100
"""A validation reads no more claims than this. The tasks check all."""
_TOPIC_CHARACTERS_MAX: Final = 150


class Claim(NamedTuple):
    """A connector writes a topic, as it is named before any transform, into a folder below the sink's root."""

    connector: str
    topic: str
    topic_id: str | None
    folder: str

    @property
    def path(self) -> str:
        digest = hashlib.sha256(json.dumps(self[1:]).encode()).hexdigest()[:32]
        return f"{DIRECTORY}/.{self.topic[:_TOPIC_CHARACTERS_MAX]}.{digest}"

    def rejection(self) -> ConfigError:
        """Return the error for another connector with the same topic and folder."""
        return ConfigError(
            "on.other.writer",
            f"the connector {self.connector} writes {self.topic} into {self.folder or 'this folder'}, so every record "
            f"would be there twice. Choose another folder, set writer.name={self.connector} to resume where that "
            "connector stopped, or confirm the second copy with on.other.writer=continue",
        )


def _read(store: Store, path: str) -> Claim:
    try:
        return Claim(**json.loads(store.read(path)))
    except (ValueError, TypeError):
        raise ConnectError(f"{path} does not name a connector: delete it") from None


def first_claim(store: Store, own: Claim) -> Claim:
    """Store a claim unless there is one for its topic and folder, and return the one that counts."""
    if own.path.rpartition("/")[2] not in store.names(DIRECTORY):
        store.create(own.path, json.dumps(own._asdict()).encode())
    return _read(store, own.path)


def _claims(store: Store, subscription: Subscription) -> Iterator[Claim]:
    for name in store.names(DIRECTORY):
        topic, _, digest = name[1:].rpartition(".")  # a temporary file has a longer name
        if len(digest) == 32 and (subscription.includes(topic) or len(topic) == _TOPIC_CHARACTERS_MAX):
            yield _read(store, f"{DIRECTORY}/{name}")


class FilesConnector(Connector[C]):
    """The base class of the file sinks."""

    guarantees = (Guarantee("exactly once"),)

    def open_store(self, timeout_s: int) -> Store:
        """Return the store without writing to it."""
        raise NotImplementedError

    def validate_subscription(self, subscription: Subscription) -> None:
        """Reject a second writer. The tasks check what is unknown here, such as a store that is down."""
        config, claims = self.config, list[Claim]()
        if config.on_other_writer == "continue" or (subscription.is_routed and "{topic}" in config.template):
            return
        with suppress(ConnectError, OSError), closing(self.open_store(VALIDATION_TIMEOUT_S)) as store:
            claims += islice(_claims(store, subscription), VALIDATED_CLAIMS_MAX)
        for claim in claims:
            is_other = claim.connector != (config.writer_name or subscription.connector)
            is_same_place = subscription.includes(claim.topic) and claim.folder == config.folder_of(claim.topic)
            if is_other and is_same_place and not subscription.is_gone(claim.topic, claim.topic_id):
                raise claim.rejection()
