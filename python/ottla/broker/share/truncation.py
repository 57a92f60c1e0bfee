"""Truncation of a share partition's state to the log, when a new leader loads it.

A power failure can lose unsynced records from a log while `__share_group_state` still marks them as processed. New
records would reuse those offsets and be skipped. The state includes the leader epoch that wrote it, and the log has the
end offset of each epoch (as for followers and consumers, KIP-320). State from that offset on is discarded, even if the
log has grown again.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace

from ottla._native import Partition
from ottla._protocol.messages import (
    initialize_share_group_state,
    read_share_group_state,
    read_share_group_state_summary,
    write_share_group_state,
)
from ottla.broker.observability.event_log import EventLog
from ottla.broker.share.core.coordinator.state import NO_EPOCH, NO_OFFSET
from ottla.broker.share.core.records import RecordState
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla._protocol.messages.read_share_group_state import PartitionResult
    from ottla.broker.share.core.sessions import ShareKey
    from ottla.broker.share.routing import ShareStateRouter

log = EventLog("share_partitions")

_UNKNOWN: Final = -1


async def read_state(
    states: ShareStateRouter, key: ShareKey, native: Partition, *, leader_epoch: int, on_lost: Callable[[range], None]
) -> PartitionResult:
    """Read a share partition's state, and fence leaders with older epochs. May raise the coordinator's `KafkaError`.

    `on_lost` is called with the offsets that the state covered, and that the log has lost.
    """
    written_by, start_offset = await _summary(states, key)
    if start_offset != NO_OFFSET and written_by < leader_epoch:
        end_offset = _end_of_epoch(native, written_by)
        try:
            # Read with the leader epoch that wrote the state. This leaves the stored epoch unchanged, so if this broker
            # dies, the next leader still truncates the state.
            state = await _read(states, key, max(written_by, 0))
        except KafkaError as error:
            if error.code is not ErrorCode.FENCED_LEADER_EPOCH:
                raise
            state = await _read(states, key, leader_epoch)
        if (reached := _reached(state)) > end_offset:
            await _truncate(states, key, state, end_offset, leader_epoch=leader_epoch)
            on_lost(range(end_offset, reached))
    return await _read(states, key, leader_epoch)


async def peek_state(states: ShareStateRouter, key: ShareKey, native: Partition) -> PartitionResult:
    """Read a share partition's state as `read_state` would leave it, but change nothing. May raise `KafkaError`."""
    written_by, start_offset = await _summary(states, key) if states.has_topic() else (NO_EPOCH, NO_OFFSET)
    if start_offset == NO_OFFSET:
        return read_share_group_state.PartitionResult(partition=key.partition, start_offset=NO_OFFSET)
    state = await _read(states, key, max(written_by, 0))
    if written_by < native.offsets().leader_epoch and _reached(state) > (end := _end_of_epoch(native, written_by)):
        return _clipped(state, end)
    return state


def _end_of_epoch(native: Partition, leader_epoch: int) -> int:
    _, end_offset = native.end_offset_for_epoch(leader_epoch)
    # If it is unknown, the log has no record of that epoch or an earlier one, and none has been appended since.
    return native.offsets().log_end_offset if end_offset == _UNKNOWN else end_offset


def _reached(state: PartitionResult) -> int:
    """Return the offset after the last one that a state covers."""
    return max([state.start_offset, *(batch.last_offset + 1 for batch in state.state_batches)])


def _clipped(state: PartitionResult, end_offset: int) -> PartitionResult:
    batches = tuple(
        replace(batch, last_offset=min(batch.last_offset, end_offset - 1))
        for batch in state.state_batches
        if batch.first_offset < end_offset
    )
    return replace(state, start_offset=min(state.start_offset, end_offset), state_batches=batches)


async def _truncate(
    states: ShareStateRouter,
    key: ShareKey,
    state: PartitionResult,
    end_offset: int,
    *,
    leader_epoch: int,
) -> None:
    """Discard the state of all offsets from `end_offset` on."""
    clipped = _clipped(state, end_offset)
    start_offset = clipped.start_offset
    kept = [
        write_share_group_state.StateBatch(
            first_offset=batch.first_offset,
            last_offset=batch.last_offset,
            delivery_state=batch.delivery_state,
            delivery_count=batch.delivery_count,
        )
        for batch in clipped.state_batches
    ]
    log.warning(
        "share_state_truncated",
        group=key.group_id,
        topic_id=key.topic_id,
        partition=key.partition,
        start_offset=state.start_offset,
        log_end_offset=end_offset,
        reason="the log has lost records that were delivered to the group",
    )
    # Writes are merged with the existing state, so reinitialize it first. If this broker dies before the remaining
    # state is written back, records are redelivered.
    begun = initialize_share_group_state.PartitionData(
        partition=key.partition, state_epoch=state.state_epoch, start_offset=start_offset
    )
    beginning = initialize_share_group_state.InitializeStateData(topic_id=key.topic_id, partitions=(begun,))
    _result(
        await states.initialize_share_group_state(
            initialize_share_group_state.InitializeShareGroupStateRequest(group_id=key.group_id, topics=(beginning,))
        )
    )
    if kept:
        data = write_share_group_state.PartitionData(
            partition=key.partition,
            state_epoch=state.state_epoch,
            leader_epoch=leader_epoch,
            start_offset=start_offset,
            delivery_complete_count=sum(
                batch.last_offset - batch.first_offset + 1
                for batch in kept
                if RecordState(batch.delivery_state).is_final
            ),
            state_batches=tuple(kept),
        )
        rest = write_share_group_state.WriteStateData(topic_id=key.topic_id, partitions=(data,))
        _result(
            await states.write_share_group_state(
                write_share_group_state.WriteShareGroupStateRequest(group_id=key.group_id, topics=(rest,))
            )
        )


async def _summary(states: ShareStateRouter, key: ShareKey) -> tuple[int, int]:
    """Return the leader epoch that wrote the state, and its start offset (-1 if there is none yet)."""
    found = await read_summary(states, key)
    return found.leader_epoch, found.start_offset


async def read_summary(states: ShareStateRouter, key: ShareKey) -> read_share_group_state_summary.PartitionResult:
    """Read a share partition's epochs and start offset, or raise `KafkaError`."""
    wanted = read_share_group_state_summary.PartitionData(partition=key.partition, leader_epoch=NO_EPOCH)
    topic = read_share_group_state_summary.ReadStateSummaryData(topic_id=key.topic_id, partitions=(wanted,))
    request = read_share_group_state_summary.ReadShareGroupStateSummaryRequest(group_id=key.group_id, topics=(topic,))
    found: read_share_group_state_summary.PartitionResult = _result(
        await states.read_share_group_state_summary(request)
    )
    return found


async def _read(states: ShareStateRouter, key: ShareKey, leader_epoch: int) -> PartitionResult:
    wanted = read_share_group_state.PartitionData(partition=key.partition, leader_epoch=leader_epoch)
    topic = read_share_group_state.ReadStateData(topic_id=key.topic_id, partitions=(wanted,))
    request = read_share_group_state.ReadShareGroupStateRequest(group_id=key.group_id, topics=(topic,))
    found: PartitionResult = _result(await states.read_share_group_state(request))
    return found


def _result(response: Any) -> Any:
    """Return the result of a single-partition response, or raise its error as `KafkaError`."""
    found = [result for topic in response.results for result in topic.partitions]
    if not found:
        raise KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR, "The share coordinator returned no result.")
    (result,) = found
    if result.error_code is not ErrorCode.NONE:
        raise KafkaError(result.error_code, result.error_message)
    return result
