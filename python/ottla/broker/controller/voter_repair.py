"""Replaces a controller's corrupt or missing metadata log with a copy from the quorum.

A voter that has lost records or votes could help elect a leader that lacks committed metadata. So it is first removed
from the voters. It then replicates the log as an observer, and is added again (KIP-853). Nothing changes unless the
other voters have a leader, whose log has everything that was committed.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, Final

import trio

from ottla._common.files import sync_path
from ottla._common.topics import METADATA_PARTITION
from ottla._protocol.messages.add_raft_voter import AddRaftVoterRequest, Listener
from ottla._protocol.messages.describe_quorum import DescribeQuorumRequest, DescribeQuorumResponse
from ottla._protocol.messages.remove_raft_voter import RemoveRaftVoterRequest
from ottla.broker.controller.quorum import Voter
from ottla.broker.observability.event_log import EventLog
from ottla.broker.storage.data_dirs import InvalidDataDirectory
from ottla.broker.threads import in_thread
from ottla.errors import ErrorCode, KafkaError

log = EventLog("voters")

REJOINING: Final = "voter-rejoining"
"""Exists in the metadata directory from before a voter's removal until it has been added again."""
CORRUPT: Final = "corrupt"
"""The folder of the metadata log that keeps the replaced files."""
REMOVAL_TIMEOUT_S: Final = 20.0
"""How long a node with a corrupt log waits for the other voters, before it exits with the original error."""
ADDITION_TIMEOUT_MS: Final = 10_000
RETRY_S: Final = 0.5

Send = Callable[[Any], Awaitable[Any]]
"""Sends a request to the active controller and returns its response, or raises `KafkaError`."""


class MetadataLogMissing(InvalidDataDirectory):
    """A voter's directory is there, but its metadata log is not."""


class VoterRepair:
    def __init__(self, metadata_dir: Path, node_id: int) -> None:
        self._node_id = node_id
        self._metadata_log = metadata_dir / METADATA_PARTITION
        self._marker = metadata_dir / REJOINING

    def is_rejoining(self) -> bool:
        """Return whether this node has given up its vote, and has yet to get it back. Blocking."""
        return self._marker.exists()

    async def discard_log(self, send: Send) -> bool:
        """Leave the voters and set the log's files aside. Return False if the quorum does not allow that in time.

        Raises:
            OSError: The directory cannot be written.
        """
        with trio.move_on_after(REMOVAL_TIMEOUT_S) as waiting:
            await _retry(lambda: self._leave(send), "voter_not_removed")
        if waiting.cancelled_caught:
            return False
        await in_thread(lambda: set_aside(self._metadata_log))
        log.warning("metadata_log_discarded", old_files=str(self._metadata_log / CORRUPT))
        return True

    async def _leave(self, send: Send) -> None:
        described: DescribeQuorumResponse = await send(DescribeQuorumRequest())
        voters = [voter for topic in described.topics for each in topic.partitions for voter in each.current_voters]
        if not voters:
            raise KafkaError(ErrorCode.NOT_CONTROLLER, "The other voters have no leader.")
        own = next((voter for voter in voters if voter.replica_id == self._node_id), None)
        if own is None:
            return  # an observer, or a repair that was interrupted after this step
        # The marker comes first, so that a crash cannot leave the cluster with one voter fewer for good.
        await in_thread(self._create_marker)
        request = RemoveRaftVoterRequest(voter_id=self._node_id, voter_directory_id=own.replica_directory_id)
        response = await send(request)
        if response.error_code is not ErrorCode.NONE:
            raise KafkaError(response.error_code, response.error_message)

    def _create_marker(self) -> None:
        self._marker.touch()
        sync_path(self._marker.parent)

    async def rejoin(self, own: Voter, send: Send) -> None:
        """Become a voter again. The leader waits until this node has caught up."""
        request = AddRaftVoterRequest(
            timeout_ms=ADDITION_TIMEOUT_MS,
            voter_id=own.node_id,
            voter_directory_id=own.directory_id,
            listeners=tuple(Listener(name=at.name, host=at.host, port=at.port) for at in own.endpoints),
        )

        async def add() -> None:
            response = await send(request)
            if response.error_code not in (ErrorCode.NONE, ErrorCode.DUPLICATE_VOTER):
                raise KafkaError(response.error_code, response.error_message)

        await _retry(add, "voter_not_added")
        await in_thread(self._remove_marker)
        log.info("metadata_log_repaired")

    def _remove_marker(self) -> None:
        self._marker.unlink(missing_ok=True)
        sync_path(self._marker.parent)


def set_aside(metadata_log: Path) -> None:
    """Move a metadata log's files to its folder `CORRUPT`, where they replace any of the same name. Blocking."""
    (metadata_log / CORRUPT).mkdir(parents=True, exist_ok=True)
    for path in sorted(metadata_log.iterdir()):
        if path.is_file():
            path.replace(metadata_log / CORRUPT / path.name)
    sync_path(metadata_log / CORRUPT)
    sync_path(metadata_log)


async def _retry(attempt: Callable[[], Awaitable[None]], event: str) -> None:
    while True:
        try:
            return await attempt()
        except KafkaError as error:
            log.warning(event, reason=str(error), retry_s=RETRY_S)
        await trio.sleep(RETRY_S)
