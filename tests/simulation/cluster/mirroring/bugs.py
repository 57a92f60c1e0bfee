"""The planted bugs of a migration. Each also narrows the scenario to one in which it has an effect."""

from __future__ import annotations

import contextlib
from typing import Any

from msgspec.structs import replace

from ottla._native import decode_batches
from ottla._protocol.messages.offset_for_leader_epoch import EpochEndOffset
from ottla._protocol.versions import ApiKey
from ottla.broker.clock import wall_ms
from ottla.broker.config import ResourceType
from ottla.broker.config.mirror import PROMOTED_EPOCH, base_epoch
from ottla.broker.controller.core import mirror_control
from ottla.broker.replication.api import OffsetApi
from ottla.broker.replication.manager import ReplicaManager
from ottla.broker.replication.mirror_api import MirrorApi
from ottla.broker.transactions import wiring as transactions
from ottla.client import OffsetAndMetadata
from ottla.client._network.core.cluster import ClusterView
from ottla.migrate import groups
from ottla.migrate.core import partition
from ottla.migrate.core.partition import PartitionCopy
from tests.simulation.cluster.bugs import _replace
from tests.simulation.cluster.checks import before
from tests.simulation.cluster.mirroring import actions, command
from tests.simulation.cluster.mirroring.world import MirrorWorld
from tests.simulation.cluster.node import Node


def _set(owner: Any, name: str, value: Any) -> None:
    assert hasattr(owner, name), name
    setattr(owner, name, value)


def aborted_across_fetches(world: MirrorWorld) -> None:
    """An aborted transaction counts only in the response in which it begins."""
    world.fetch_bytes_max, aborted_in = 200, partition.aborted_in

    def from_here(data: Any) -> list[tuple[int, int]]:
        return [each for each in aborted_in(data) if each[1] >= int.from_bytes((data.records or b"")[:8])]

    _set(partition, "aborted_in", from_here)


def ignored_log_end(world: MirrorWorld) -> None:
    """The target appends wherever its log ends."""
    world.followers = 2

    def append(append: Any, api: MirrorApi, topic: Any, wanted: Any, *rest: Any) -> Any:
        found = api.plane.partition(topic.name, wanted.partition_index)
        if found is not None and wanted.expected_end_offset >= 0:
            wanted = replace(wanted, expected_end_offset=found.offsets().log_end_offset)
        return append(api, topic, wanted, *rest)

    _replace(MirrorApi, "_append", append)


def append_after_promotion(world: MirrorWorld) -> None:
    """A promotion does not fence a running command."""
    world.is_forced = world.keeps_source = True

    def append(append: Any, api: MirrorApi, topic: Any, wanted: Any, *rest: Any) -> Any:
        found = api.plane.partition(topic.name, wanted.partition_index)
        if found and PROMOTED_EPOCH in api.metadata.image.config(ResourceType.TOPIC, topic.name):
            with contextlib.suppress(Exception):
                found.append_records(wanted.records, wall_ms())
        return append(api, topic, wanted, *rest)

    _replace(MirrorApi, "_append", append)


def write_before_promotion(_: MirrorWorld) -> None:
    """The data plane treats a copy as read-only only during the command's appends."""
    configs: dict[Any, dict[str, str]] = {}

    def log_config(log_config: Any, manager: Any, image: Any, topic: str) -> dict[str, str]:
        config = configs[manager._plane, topic] = log_config(manager, image, topic)
        return {PROMOTED_EPOCH: "0"} | config

    def append(append: Any, api: MirrorApi, topic: Any, wanted: Any, *rest: Any) -> Any:
        at = topic.name, wanted.partition_index
        if api.plane.partition(*at) is None:
            return append(api, topic, wanted, *rest)
        api.plane.update_config(*at, config := configs[api.plane, topic.name])
        try:
            return append(api, topic, wanted, *rest)
        finally:
            api.plane.update_config(*at, {PROMOTED_EPOCH: "0"} | config)

    _replace(ReplicaManager, "_log_config", log_config)
    _replace(MirrorApi, "_append", append)


def source_epochs_stamped(world: MirrorWorld) -> None:
    """The copy's leader epochs are among those of the source."""
    world.actions = [actions.kill_source]
    _set(mirror_control, "EPOCH_MARGIN", 1)


def source_never_validated(world: MirrorWorld) -> None:
    """The command continues after a truncation that the source has outgrown."""
    world.actions, world.is_forced = [actions.truncate_source], True
    _set(PartitionCopy, "check_epoch_end", lambda *_: None)
    _set(PartitionCopy, "check_record", lambda *_: True)


def foreign_epoch_at_log_start(_: MirrorWorld) -> None:
    """OffsetForLeaderEpoch follows the ordinary rule for an epoch that is older than the log."""

    def epoch_end(epoch_end: Any, api: OffsetApi, topic: str, wanted: Any) -> EpochEndOffset:
        found: EpochEndOffset = epoch_end(api, topic, wanted)
        log = api.plane.partition(topic, wanted.partition)
        is_foreign = wanted.leader_epoch < base_epoch(api.metadata.image.config(ResourceType.TOPIC, topic))
        return replace(found, end_offset=log.offsets().log_start_offset) if log and is_foreign else found

    _replace(OffsetApi, "_epoch_end", epoch_end)


def allocator_not_moved(_: MirrorWorld) -> None:
    _set(mirror_control.MirrorControl, "_move_producer_ids", lambda *_: [])


def cached_producer_ids_kept(world: MirrorWorld) -> None:
    world.actions = [actions.kill_command]
    _set(transactions, "producer_id_min", lambda _: 0)


def group_offsets_uncapped(_: MirrorWorld) -> None:
    cap = groups.offsets_to_commit  # type: ignore[attr-defined]
    _set(groups, "offsets_to_commit", lambda committed, copied: cap(committed, dict.fromkeys(copied, 2**62)))


def group_offsets_with_epoch(_: MirrorWorld) -> None:
    cap = groups.offsets_to_commit  # type: ignore[attr-defined]

    def with_epoch(committed: Any, copied: Any) -> Any:
        capped = cap(committed, copied).items()
        return {at: OffsetAndMetadata(each.offset, committed[at].leader_epoch, each.metadata) for at, each in capped}

    _set(groups, "offsets_to_commit", with_epoch)


def topic_id_unchecked(world: MirrorWorld) -> None:
    """The command knows topics only by name."""
    world.actions = [actions.recreate_source_topic]
    first_ids: dict[str, Any] = {}

    def update(update: Any, view: ClusterView, response: Any, **options: Any) -> None:
        topics = (t.topic_id and replace(t, topic_id=first_ids.setdefault(t.name, t.topic_id)) for t in response.topics)
        update(view, replace(response, topics=tuple(filter(None, topics))), **options)

    def send(send: Any, network: Any, node_id: int, api: ApiKey, message: Any, **options: Any) -> Any:
        return send(network, node_id, api, message, **options | ({"version_max": 12} if api is ApiKey.FETCH else {}))

    _replace(ClusterView, "update", update)
    _replace(command._Network, "send", send)


def trailing_gap_omitted(world: MirrorWorld) -> None:
    """The target's log ends with the last batch, and not with the marker after it."""
    world.is_forced = False

    def append(append: Any, api: MirrorApi, topic: Any, wanted: Any, *rest: Any) -> Any:
        found = api.plane.partition(topic.name, wanted.partition_index)
        if found is None or wanted.expected_end_offset < found.offsets().log_end_offset:
            return append(api, topic, wanted, *rest)
        log_end = found.offsets().log_end_offset
        end = max((batch.last_offset + 1 for batch in decode_batches(wanted.records)), default=log_end)
        return append(api, topic, replace(wanted, expected_end_offset=log_end, end_offset=end), *rest)

    _replace(MirrorApi, "_append", append)


def gaps_file_omitted(world: MirrorWorld) -> None:
    """Recovery does not know that the log may have gaps."""
    world.actions = [actions.kill_target_leader]

    def remove(node: Node) -> None:
        for name in actions.TOPICS if node in world.target.nodes and node.process is None else ():
            with contextlib.suppress(OSError):
                node.disk.remove_file(f"{node.log_dirs[0]}/{name}-0/.has-gaps")

    before(Node, "start", remove)
