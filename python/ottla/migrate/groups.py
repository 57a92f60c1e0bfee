"""Copies the offsets and settings of consumer, streams and share groups."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import suppress
from typing import Any, Final

import anyio

from ottla._common.topics import is_valid_name
from ottla._protocol.messages.heartbeat import HeartbeatRequest
from ottla._protocol.versions import ApiKey
from ottla.client import Admin, ConfigSource, GroupListing, ResourceType, TopicPartition
from ottla.connect.connectors.mirror.config import matches
from ottla.console.formatting import counted
from ottla.errors import ErrorCode, KafkaError
from ottla.migrate.core.groups import offsets_to_commit
from ottla.migrate.plan import Report, Selection
from ottla.migrate.requests import Mirrors
from ottla.migrate.topics import apply_accepted, overrides

CONCURRENT_GROUPS: Final = 16
RENEWAL_S: Final = 3600.0
"""How often unchanged offsets are committed again, since the target expires those of a group without members."""
UNUSED: Final = "unused"
"""The kind of a group that has only settings."""
DEAD_LETTER_TOPIC: Final = "errors.deadletterqueue.topic.name"
HAS_MEMBERS: Final = (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.NON_EMPTY_GROUP)
PERMISSIONS: Final = "The source's login needs Describe on it, and the target's Read, DescribeConfigs and AlterConfigs"


def _with_members(groups: Collection[GroupListing]) -> set[str]:
    return {group.group_id for group in groups if group.state.lower() not in ("empty", "dead")}


class Groups:
    """The groups of a migration. Only offsets of read-only topics are set: after a promotion they are the target's."""

    def __init__(
        self,
        source: Admin,
        target: Admin,
        mirrors: Mirrors,
        selection: Selection,
        report: Report,
        *,
        is_dry: bool,
        source_is_ottla: bool,
    ) -> None:
        self._source, self._target, self._mirrors = source, target, mirrors
        self._selection, self._report, self._is_dry = selection, report, is_dry
        self._source_is_ottla = source_is_ottla
        self.copied: set[str] = set()
        self.active: set[str] = set()
        """The groups that have members in the target, and keep their offsets there."""
        self.active_in_source: set[str] = set()
        self._written: dict[str, tuple[Any, float]] = {}
        self._own: dict[str, tuple[str, dict[TopicPartition, Any]]] = {}
        """Each group's kind, and the last offset that this process has set for each partition."""
        self._absent: dict[str, set[TopicPartition]] = {}
        """Those of the partitions for which the source had no offset in the last round."""
        self._settings: dict[str, Mapping[str, str]] = {}
        self._planned: set[str] = set()
        """The topics that a dry run would have copied."""

    async def sync(self, ends: Mapping[TopicPartition, int], queues: Collection[str], *, is_final: bool) -> None:
        """Copy every group, and report the errors.

        Args:
            ends: The copied partitions, with their ends in the target.
            queues: The share groups of queues, which have settings before they have a first member.
            is_final: Whether the offsets must include those of open transactions.
        """
        try:
            listed = await self._source.groups.list_groups(complete=True)
        except KafkaError as error:
            self._report.fail("groups", f"the source cannot list all of them: {error}")
            return
        self._report.succeed("groups")
        self._report.reconsider("group")
        self._planned = {at.topic for at in ends} if self._is_dry else set()
        kinds = dict.fromkeys(queues, "share") | {group.group_id: group.kind.lower() for group in listed}
        existing = {group.group_id for group in listed}
        for name in self._selection.groups:
            if is_valid_name(name) and not any(matches([name], group) for group in kinds):
                self._report.notice(f"the source shows no group {name}")
        # An unlisted group may only be hidden, so its offsets are still requested.
        unlisted = {group: kind for group, (kind, own) in self._own.items() if own and group not in existing}
        kinds, existing = kinds | unlisted, existing | unlisted.keys()
        # A group may have settings before it exists. Listing those needs DescribeConfigs on the cluster.
        with suppress(KafkaError):
            configured = await self._source.configs.list_resources(ResourceType.GROUP) if ends else []
            kinds = {group: UNUSED for _, group in configured} | kinds
        waiting = iter([group for group in sorted(kinds) if self._selection.copies_group(group)])

        async def work() -> None:
            for group in waiting:
                try:
                    await self._sync_group(group, kinds[group], ends if group in existing else {}, queues, is_final)
                    if group in unlisted and not self._own[group][1]:
                        await self._delete_if_unused(group)
                except KafkaError as error:
                    if error.code in HAS_MEMBERS:
                        self.active.add(group)
                        self.copied.discard(group)
                    else:
                        advice = f". {PERMISSIONS}" if error.code is ErrorCode.GROUP_AUTHORIZATION_FAILED else ""
                        self._report.fail(f"group {group}", f"{str(error).rstrip('.')}{advice}")

        async with anyio.create_task_group() as tasks:
            for _ in range(CONCURRENT_GROUPS):
                tasks.start_soon(work)
        self.active_in_source = _with_members(listed) & self.copied
        if self._is_dry:
            self.active = _with_members(await self._target.groups.list_groups()) & self.copied
            self.copied -= self.active

    async def _sync_group(
        self, group: str, kind: str, ends: Mapping[TopicPartition, int], queues: Collection[str], is_final: bool
    ) -> None:
        if kind == UNUSED:
            await self._sync_settings(group, keeps_own=True)
            return
        offsets: Mapping[TopicPartition, Any] = {}
        write: Callable[[str, Any], Awaitable[None]] = self._target.groups.set_offsets
        if ends and kind == "share":
            write, offsets = self._target.groups.set_share_offsets, await self._share_offsets(group, ends, is_final)
        elif ends:
            offsets = offsets_to_commit(await self._source.offsets.committed(group, require_stable=is_final), ends)
        if kind not in ("", "classic") and (offsets or group in queues):
            await self._sync_settings(group)
        before, written_s = self._written.get(group, (None, 0.0))
        if offsets and not self._is_dry and (offsets != before or anyio.current_time() > written_s + RENEWAL_S):
            # Another command may have promoted the topics since `ends` was read.
            described = await self._mirrors.describe({partition.topic for partition in offsets})
            read_only = {topic.name for topic in described.topics if not topic.is_promoted}
            if allowed := {partition: at for partition, at in offsets.items() if partition.topic in read_only}:
                await write(group, allowed)
                self._own.setdefault(group, (kind, {}))[1].update(allowed)
            self._written[group] = offsets, anyio.current_time()
        if offsets and self._is_dry:
            # It needs the same permission as a commit, and changes nothing.
            beat = await self._target.network.send_any(ApiKey.HEARTBEAT, HeartbeatRequest(group_id=group))
            if beat.error_code is ErrorCode.GROUP_AUTHORIZATION_FAILED:
                raise KafkaError(beat.error_code, f"the target: {beat.error_code.name}")
        if offsets:
            self.copied.add(group)
            self.active.discard(group)
        if ends and group in self._own:
            absent = (self._own[group][1].keys() & ends.keys()) - offsets.keys()
            # Deleting a topic deletes its offsets too, and a broker's metadata may show that only in the next round.
            if gone := absent & self._absent.get(group, set()):
                await self._remove_offsets(group, gone)
            self._absent[group] = absent - gone

    async def _target_offsets(self, group: str) -> Mapping[TopicPartition, Any]:
        if self._own[group][0] == "share":
            return await self._target.groups.share_offsets(group)
        return await self._target.offsets.committed(group)

    async def _remove_offsets(self, group: str, gone: Collection[TopicPartition]) -> None:
        """Remove the copies of deleted offsets, unless the group has changed them in the target."""
        (kind, own), network, groups = self._own[group], self._source.network, self._target.groups
        await network.refresh(names := {at.topic for at in gone})
        there, copies = await self._target_offsets(group), (await self._mirrors.describe(names)).topics
        topics = {t.name for t in copies if not t.is_promoted and t.topic_id == network.view.topic_id(t.name)}
        stale = [at for at in gone if at.topic in topics and there.get(at) == own[at]]
        try:
            if kind == "share":  # its state can be deleted only by topic
                if whole := {at.topic for at in stale} - {at.topic for at in there.keys() - stale}:
                    await groups.delete_share_offsets(group, whole)
            elif stale:
                await groups.delete_offsets(group, stale)
        except KafkaError as error:
            if error.retriable:
                raise
            advice = ". Its login needs Delete on the group" * (error.code is ErrorCode.GROUP_AUTHORIZATION_FAILED)
            self._report.notice(f"the target keeps offsets that the source has deleted: {error}{advice}")
        for at in gone:
            del own[at]
        self._written.pop(group, None)
        if not own:
            self.copied.discard(group)

    async def _delete_if_unused(self, group: str) -> None:
        with suppress(KafkaError):  # a group without offsets is harmless, and expires
            if not await self._target_offsets(group):
                await self._target.groups.delete(group)

    async def _share_offsets(
        self, group: str, ends: Mapping[TopicPartition, int], is_final: bool
    ) -> dict[TopicPartition, int]:
        """Return the start offsets. No request reads or sets the state of the records after them."""
        groups = self._source.groups
        if not (begun := await groups.share_offsets(group)):
            # Its settings decide where it starts.
            await self._sync_settings(group, keeps_own=True)
        starts = {at: min(start, ends[at]) for at, start in begun.items() if at in ends}
        needs_lag = starts and (is_final or not self._source_is_ottla)
        for row in await groups.lag(await groups.describe(group)) if needs_lag else ():
            if row.partition not in starts or row.committed is None or row.lag is None:
                continue
            if row.lag == 0 and not self._source_is_ottla:
                # Kafka stores a new start offset only with the next acknowledgement.
                starts[row.partition] = min(row.log_end_offset, ends[row.partition])
            elif is_final and (done := row.log_end_offset - row.committed - row.lag) > 0:
                self._report.omit(
                    f"the acknowledgements of share group {group} after offset {row.committed} of {row.partition}, "
                    f"its start offset. Up to {counted(done, 'finished record')} will be delivered again"
                )
        return starts

    async def _sync_settings(self, group: str, *, keeps_own: bool = False) -> None:
        """Copy a group's settings. `keeps_own` is for a group that may already run in the target, on other topics."""
        try:
            wanted = overrides(
                await self._source.configs.describe(ResourceType.GROUP, group), ConfigSource.GROUP_CONFIG
            )
        except KafkaError as error:
            if error.retriable:
                raise
            self._report.omit(f"the settings of group {group}, which the source does not show: {error}")
            return

        if wanted.get(DEAD_LETTER_TOPIC) in self._planned:  # the target accepts the name once the topic exists
            wanted = {name: text for name, text in wanted.items() if name != DEAD_LETTER_TOPIC}

        async def alter(settings: Mapping[str, str]) -> None:
            if settings:
                await self._target.configs.alter(ResourceType.GROUP, group, settings, validate_only=self._is_dry)

        if keeps_own and wanted:
            there = await self._target.configs.describe(ResourceType.GROUP, group)
            own = overrides(there, ConfigSource.GROUP_CONFIG)
            wanted = {name: value for name, value in wanted.items() if name not in own}
        if wanted and wanted != self._settings.get(group):
            for text in (await apply_accepted(wanted, alter)).values():
                self._report.omit(f"group {group}'s setting {text}")
            self._settings[group] = wanted
