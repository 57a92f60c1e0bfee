"""Fetches committed metadata for a broker-only node, and fails over between controllers."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Mapping, Sequence
from typing import Final

import trio

from ottla._protocol.errors import MalformedMessage
from ottla.broker.controller import messages
from ottla.broker.controller.leader import KnownLeader
from ottla.broker.controller.messages import MetadataRequest, Welcome, decode_part
from ottla.broker.controller.quorum import Voter
from ottla.broker.controller.runtime import MetadataFollower
from ottla.broker.metadata.core.delta import MetadataDelta
from ottla.broker.metadata.core.difference import records_between
from ottla.broker.metadata.core.history import check_same_history, position_of
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.metadata.core.records import decode_record
from ottla.broker.observability.event_log import EventLog
from ottla.broker.rpc.peer import Peer
from ottla.broker.rpc.values import decode_value, encode_value
from ottla.errors import ErrorCode, KafkaError

log = EventLog("metadata_puller")

WAIT_MS: Final = 500
REQUEST_TIMEOUT_S: Final = 1.5
RETRY_S: Final = 0.05


class MetadataPuller:
    """Tails the controllers' metadata log and passes the records to a `MetadataFollower`."""

    def __init__(
        self,
        peers: Mapping[int, Peer],
        leader: KnownLeader,
        follower: MetadataFollower,
        on_voters: Callable[[Sequence[Voter]], None],
    ) -> None:
        self._on_voters = on_voters
        self._peers = peers
        self._leader = leader
        self._follower = follower
        self._image = MetadataImage()

    async def run(self) -> None:
        """Fetch until cancelled.

        Raises:
            InconsistentMetadata: The records contradict each other, or are of another history.
            MalformedRecord: A record cannot be decoded.
        """
        turns = itertools.count()
        is_lost, timeout_s = False, REQUEST_TIMEOUT_S
        while True:
            peer = self._peers.get(self._leader.node_id) or list(self._peers.values())[next(turns) % len(self._peers)]
            position = position_of(self._image)
            request = MetadataRequest(
                offset=self._image.offset, wait_max_ms=WAIT_MS, position=position if position.term else None
            )
            try:
                part = decode_part(await peer.call(messages.METADATA, encode_value(request), timeout_s=timeout_s))
                # Offsets without a record are the quorum's control records, which may change the voters.
                if part.is_snapshot or part.last_offset - request.offset > len(part.records):
                    encoded = await peer.call(messages.VOTERS, b"", timeout_s=timeout_s)
                    self._on_voters(decode_value(Welcome, encoded).voters)
            except (KafkaError, MalformedMessage) as error:
                if isinstance(error, KafkaError) and error.code is ErrorCode.REQUEST_TIMED_OUT:
                    timeout_s = min(2 * timeout_s, 30.0)  # a large snapshot takes longer
                if not is_lost:
                    log.warning("metadata_fetch_failed", controller=peer.node_id, reason=str(error))
                is_lost = True
                if self._leader.node_id == peer.node_id:
                    self._leader.set(-1)
                await trio.sleep(RETRY_S)
                continue
            timeout_s = REQUEST_TIMEOUT_S
            if is_lost:
                log.info("metadata_fetch_resumed", controller=peer.node_id)
                is_lost = False
            self._leader.set(part.leader_id)
            if part.is_snapshot or part.last_offset > self._image.offset:
                self._apply(part)

    def _apply(self, part: messages.MetadataPart) -> None:
        records = [decode_record(value) for value in part.records]
        if part.is_snapshot:
            after = MetadataDelta().replay_all(records).image(offset=part.last_offset, epoch=part.epoch)
            check_same_history(self._image, after)
            if after.offset <= self._image.offset:
                return  # from a controller that does not know yet that it was replaced
            records = list(records_between(self._image, after))
            self._image = after
        else:
            delta = MetadataDelta(self._image).replay_all(records)
            self._image = delta.image(offset=part.last_offset, epoch=part.epoch)
        self._follower.on_committed(records, last_offset=part.last_offset, epoch=part.epoch)
