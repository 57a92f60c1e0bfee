"""Starting on the directories and `server.properties` of a stopped Apache Kafka cluster.

`inspect_directories` only reads, so a node that cannot be taken over stays usable by Kafka. See
docs/decisions/kafka-takeover.md.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from msgspec import Struct

from ottla._common.files import sync_path
from ottla._common.topics import METADATA_PARTITION
from ottla._native import Quorum
from ottla.broker.config import BrokerConfig, InvalidConfig
from ottla.broker.config.roles import Membership
from ottla.broker.controller.runtime import check_feature_levels
from ottla.broker.metadata import last_registration
from ottla.broker.metadata.core.delta import InconsistentMetadata, MetadataDelta
from ottla.broker.metadata.core.records import MalformedRecord, decode_record, encode_record
from ottla.broker.observability.event_log import EventLog
from ottla.broker.storage.data_dirs import InvalidDataDirectory, known_identity
from ottla.broker.threads import in_thread

log = EventLog("takeover")

KAFKA_MARKER: Final = "leader-epoch-checkpoint"
"""A file in the metadata log's directory that only Kafka writes. A node of a cluster removes it last."""
BACKUP: Final = "kafka-backup"
"""The subdirectory of the metadata log's directory that keeps Kafka's files, for the way back."""
_KAFKA_SUFFIXES: Final = (".index", ".timeindex", ".snapshot")
_CLEAN_SHUTDOWN: Final = ".kafka_cleanshutdown"
_RECOVERY_POINT: Final = "recovery-point"
"""A file in the metadata log's directory that only Ottla writes."""

Endpoints = Sequence[tuple[str, str, int]]


class Takeover(Struct, frozen=True, kw_only=True):
    """A node of a Kafka cluster that has passed all checks."""

    metadata_dir: Path
    voters: Sequence[int]
    records: Sequence[bytes]
    """The metadata at the end of this node's log, as a snapshot."""
    broker_epoch: int
    """The epoch in which Kafka's broker shut down cleanly, or -1."""

    async def check_kafka_stopped(self, config: BrokerConfig, member: Membership) -> None:
        """Raise `InvalidConfig` if Kafka still runs on a voter."""
        # Imported here to keep the startup of a single broker short.
        from ottla.broker.rpc.dialer import explain_non_controller
        from ottla.broker.security.cluster_security import controller_credentials

        credentials = await in_thread(partial(controller_credentials, config, listens=False))
        for address in member.voters.values():
            if (wrong := await explain_non_controller(address, credentials)) is not None:
                raise InvalidConfig(wrong)

    def run(self) -> None:
        """Convert the metadata log. Blocking; the caller holds the directory's lock. A crash only repeats the work."""
        directory = self.metadata_dir / METADATA_PARTITION
        _back_up(directory)
        try:
            Quorum.take_over(str(directory), self.voters, self.records)
        except ValueError as error:
            raise InvalidDataDirectory(f"{directory}: {error}") from None
        last_registration.record_clean_shutdown(self.metadata_dir, self.broker_epoch)
        for path in directory.iterdir():
            if path.suffix in _KAFKA_SUFFIXES:
                path.unlink()
        voters = ", ".join(map(str, self.voters))
        log.info("kafka_directory_taken_over", voters=voters, note="the first election waits for every voter")


class Inspection(Struct, frozen=True, kw_only=True):
    """What the directories require of a startup."""

    settings: Mapping[str, str] = {}
    """The settings that follow from the metadata log: the voters of a dynamic quorum."""
    takeover: Takeover | None = None


def remove_kafka_marker(metadata_dir: str) -> None:
    """Record that the metadata log is Ottla's from now on, before it joins a cluster. Blocking."""
    marker = Path(metadata_dir, METADATA_PARTITION, KAFKA_MARKER)
    if marker.exists():
        marker.unlink()
        sync_path(marker.parent)


def inspect_directories(
    config: BrokerConfig, log_dirs: Sequence[str], metadata_dir: str, node_id: int | None
) -> Inspection:
    """Check that the directories match the configured quorum, without writing. Blocking.

    Raises:
        InvalidConfig, InvalidDataDirectory: The directories belong to a cluster that this node cannot join as it is.
        OSError: They cannot be read.
    """
    directory = Path(metadata_dir, METADATA_PARTITION)
    configured = config.names("controller.quorum.voters")
    was_member = Path(metadata_dir, last_registration.FILE).exists()
    # A log that was opened in place keeps the marker, and may since have become part of an Ottla cluster.
    is_ours = (directory / _RECOVERY_POINT).exists() and (was_member or not configured)
    is_kafkas = (directory / KAFKA_MARKER).exists() and not is_ours
    if not is_kafkas and (configured or not was_member or not directory.exists()):
        return Inspection()
    _, node_id = known_identity((), node_id=node_id, metadata_dir=metadata_dir)
    end_offset, records, recorded, defect = Quorum.read(str(directory))
    endpoints = {voter_id: its for voter_id, _, its in recorded}
    voters = sorted(endpoints or _static_voters(directory))
    settings = {}
    if endpoints and not configured and config.names("controller.quorum.bootstrap.servers"):
        settings["controller.quorum.voters"] = _voters_setting(endpoints, config)
    has_other_voters = bool(set(voters) - {node_id})
    if not is_kafkas or end_offset == 0:
        if has_other_voters and not configured and not settings:
            problem = f"the metadata log belongs to a cluster with the voters {voters}"
            raise InvalidConfig(f"{problem}: set controller.quorum.voters")
        return Inspection(settings=settings if was_member or has_other_voters else {})

    try:
        metadata = MetadataDelta().replay_all(map(decode_record, records))
        check_feature_levels(metadata)
    except (InconsistentMetadata, MalformedRecord):
        if has_other_voters:
            raise
        return Inspection()  # a single node reports this error later, when it opens the metadata log
    nodes = sorted({*voters, *metadata.brokers, node_id})
    if nodes == [node_id]:
        return Inspection()
    subject = f"{metadata_dir} belongs to an Apache Kafka cluster with the nodes {', '.join(map(str, nodes))}"
    if not configured and not settings:
        raise InvalidConfig(f"{subject}: start every node with --config and its own server.properties")
    if not endpoints and sorted(text.partition("@")[0].strip() for text in configured) != sorted(map(str, voters)):
        raise InvalidConfig(f"{subject}: controller.quorum.voters must list its voters, {', '.join(map(str, voters))}")
    if defect is not None:
        raise InvalidDataDirectory(f"{subject}, and cannot be read ({defect}): start Kafka and stop it cleanly")
    roles = config.names("process.roles")
    broker_epoch = _clean_epoch(log_dirs, subject) if not roles or "broker" in roles else -1
    image = metadata.image(offset=end_offset - 1, epoch=0)
    snapshot = [encode_record(record, image.metadata_version) for record in image.records()]
    takeover = Takeover(metadata_dir=Path(metadata_dir), voters=voters, records=snapshot, broker_epoch=broker_epoch)
    return Inspection(settings=settings, takeover=takeover)


def _back_up(directory: Path) -> None:
    """Copy the files durably, unless an interrupted takeover has done so: it may have removed some since."""
    if (directory / BACKUP).exists():
        return
    unfinished = directory / f"{BACKUP}-unfinished"
    unfinished.mkdir(exist_ok=True)
    for path in filter(Path.is_file, directory.iterdir()):
        if path.name == _RECOVERY_POINT:
            continue  # from an earlier run as a single node; the restored copy would count as Ottla's
        with path.open("rb") as original, (unfinished / path.name).open("wb") as copy:
            shutil.copyfileobj(original, copy)
            copy.flush()
            os.fsync(copy.fileno())
    sync_path(unfinished)
    unfinished.rename(directory / BACKUP)
    sync_path(directory)


def _static_voters(directory: Path) -> list[int]:
    """Return the voters in `quorum-state`, or none if it does not list them."""
    with contextlib.suppress(FileNotFoundError, ValueError, KeyError, TypeError):
        return [int(v["voterId"]) for v in json.loads((directory / "quorum-state").read_text())["currentVoters"]]
    return []


def _voters_setting(endpoints: Mapping[int, Endpoints], config: BrokerConfig) -> str:
    """Format recorded voters as `controller.quorum.voters`, with their addresses on this node's controller listener."""
    listener = next(iter(config.names("controller.listener.names")), "").upper()
    texts = []
    for voter_id, its in endpoints.items():
        for _, host, port in sorted(its, key=lambda endpoint: endpoint[0] != listener)[:1]:
            texts.append(f"{voter_id}@[{host}]:{port}" if ":" in host else f"{voter_id}@{host}:{port}")
    return ",".join(texts)


def _clean_epoch(log_dirs: Sequence[str], subject: str) -> int:
    """Return the broker epoch of Kafka's clean shutdown (KIP-966), or -1 if the directories do not agree on one."""
    epochs = set()
    for log_dir in log_dirs:
        try:
            epochs.add(int(json.loads(Path(log_dir, _CLEAN_SHUTDOWN).read_text())["brokerEpoch"]))
        except FileNotFoundError:
            problem = f"{log_dir} has no {_CLEAN_SHUTDOWN}, so Kafka is running or has crashed"
            raise InvalidDataDirectory(f"{subject}, and {problem}: stop Kafka cleanly") from None
        except (ValueError, KeyError, TypeError):
            epochs.add(-1)
    return epochs.pop() if len(epochs) == 1 else -1
