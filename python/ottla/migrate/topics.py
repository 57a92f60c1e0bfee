"""Finds the topics to copy, creates their read-only copies, and keeps their settings equal to the source's."""

from __future__ import annotations

import math
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

import anyio
from msgspec.structs import replace

from ottla._common.issued_ids import ISSUED_IDS
from ottla._common.queues import DELAY_TARGET, QUEUE_GROUP
from ottla._common.topics import is_valid_name
from ottla._protocol.messages.create_mirror_topics import CreatableMirrorTopic
from ottla._protocol.messages.create_topics import CreatableTopicConfig
from ottla._protocol.messages.describe_mirrors import DescribedMirrorTopic
from ottla.client import EARLIEST, LATEST, Admin, ConfigEntry, ConfigSource, ResourceType, TopicPartition, TopicView
from ottla.connect.connectors.mirror.config import matches
from ottla.connect.connectors.mirror.settings import (
    POLICY,
    RETENTION,
    Settings,
    changes_for,
    is_stricter,
    policies,
    values_of,
)
from ottla.errors import ErrorCode, KafkaError
from ottla.migrate.core.partition import TopicCopy
from ottla.migrate.plan import SCHEMAS_TOPIC, MigrationError, Report, Selection, some_of
from ottla.migrate.requests import Mirrors
from ottla.migrate.verify import Reader

REPLICATION_FACTOR: Final = 3
SETTINGS_INTERVAL_S: Final = 30.0
REPLACE_ATTEMPTS: Final = 3
"""A running client or registry may create a topic again between its deletion and the creation of the copy."""
NEVER_COPIED: Final = (r".*\.throttled\.replicas", r"ottla\.mirror\..*")
ESSENTIAL: Final = (*RETENTION, QUEUE_GROUP, DELAY_TARGET)
"""The settings without which a copy would lose records."""


class _Obstacle(Exception):
    """Why one topic cannot be copied."""


@dataclass(slots=True)
class SourceTopic:
    """A topic of the source whose copy exists, or would exist after a dry run."""

    view: TopicView
    settings: Settings
    mirror: DescribedMirrorTopic | None
    synced_s: float

    @property
    def partitions(self) -> list[TopicPartition]:
        return [TopicPartition(self.view.name, index) for index in self.view.partitions]

    @property
    def is_promoted(self) -> bool:
        return self.mirror is not None and self.mirror.is_promoted

    @property
    def is_queue(self) -> bool:
        """Whether the source itself writes to the topic, as it moves delayed jobs."""
        return bool(self.settings.get(QUEUE_GROUP) or self.settings.get(DELAY_TARGET))

    @property
    def is_tiered(self) -> bool:
        return "true" in (self.settings.get("remote.storage.enable"), self.settings.get("diskless.enable"))

    def to_copy(self, *, is_ottla: bool) -> TopicCopy:
        assert self.view.topic_id is not None
        is_compacted = "compact" in policies(self.settings)
        return TopicCopy(
            name=self.view.name,
            topic_id=self.view.topic_id,
            base_epoch=2**31 if self.mirror is None else self.mirror.base_epoch,
            tombstone_retention_s=int(self.settings.get("delete.retention.ms") or 0) / 1000
            if is_compacted
            else math.inf,
            may_end_in_gap=is_compacted and not is_ottla and not self.is_tiered,
            holds_delayed_jobs=bool(self.settings.get(DELAY_TARGET)),
        )


def overrides(entries: Sequence[ConfigEntry], source: ConfigSource = ConfigSource.TOPIC_CONFIG) -> dict[str, str]:
    return {entry.name: entry.value for entry in entries if entry.source is source and entry.value is not None}


async def apply_accepted(
    settings: Mapping[str, str], apply: Callable[[Mapping[str, str]], Awaitable[None]]
) -> dict[str, str]:
    """Apply settings, without those that the target rejects by name. Return the reason for each of those."""
    left, rejected = dict(settings), dict[str, str]()
    while True:
        try:
            await apply(left)
            return rejected
        except KafkaError as error:
            named = [word for word in re.findall(r"[\w.-]*\w", str(error)) if word in left and word not in ESSENTIAL]
            named += [name for name in ("remote.storage.enable", "diskless.enable") if left.get(name) == "true"]
            if error.code is not ErrorCode.INVALID_CONFIG or not named:
                raise
            rejected[named[0]] = f"{named[0]}={left.pop(named[0])}: {str(error).split(': ', 1)[-1]}"


class Topics:
    """The topics of a migration. `sync` raises KafkaError if a whole cluster fails, and reports other errors."""

    def __init__(
        self, source: Admin, target: Admin, mirrors: Mirrors, selection: Selection, report: Report, *, is_dry: bool
    ) -> None:
        self._source, self._target, self._mirrors = source, target, mirrors
        self._selection, self._report, self._is_dry = selection, report, is_dry
        self.found: dict[str, SourceTopic] = {}
        self.created: set[str] = set()
        """The copies that the last `sync` has created."""
        self._replication_factor = REPLICATION_FACTOR
        self._rejected: set[tuple[str, str]] = set()

    async def selected(self) -> dict[str, TopicView]:
        """List the source's topics to copy, and report named ones that do not exist."""
        selection, network = self._selection, self._source.network
        views = {view.name: view for view in await self._source.topics.list_topics()}
        if (cluster_id := network.view.cluster_id) != self._mirrors.source_cluster_id:
            raise MigrationError(f"the source is now the cluster {cluster_id}, not {self._mirrors.source_cluster_id}")
        if hidden := [n for n in views if matches(selection.topics, n) and n[:2] == "__" and not selection.names(n)]:
            self._report.omit(f"the topics {some_of(hidden)}: name them in --topics")
        for name in selection.topics:
            if is_valid_name(name) and not any(matches([name], each) for each in views):
                await network.refresh([name])
                self._report.fail(f"topic {name}", f"the source: {network.view.error_of(name).code.name}")
        return {name: view for name, view in views.items() if selection.copies(name)}

    async def is_compacted(self, topic: str) -> bool:
        """Return whether either cluster compacts a topic."""
        for admin in (self._source, self._target):
            if "compact" in policies(values_of(await admin.configs.describe(ResourceType.TOPIC, topic, keys=[POLICY]))):
                return True
        return False

    async def sync(self) -> None:
        """Bring `found` up to date, and give each of its topics a copy with all partitions and settings."""
        self._report.reconsider("topic")
        views, self.created = await self.selected(), set()
        there = {view.name: view for view in await self._target.topics.list_topics()}
        mirrors = {topic.name: topic for topic in (await self._mirrors.describe()).topics}
        for name, mirror in mirrors.items():
            is_ours = mirror.source_cluster_id == self._mirrors.source_cluster_id and not mirror.is_promoted
            if is_ours and name not in views and self._selection.copies(name):
                await self._source.network.refresh([name])
                code = self._source.network.view.error_of(name).code
                gone = "was deleted in the source" if code.retriable else f"is hidden in the source ({code.name})"
                self._report.fail(f"topic {name}", f"it {gone}. Its copy is kept: delete it, or --exclude it")
        self.found = {name: topic for name, topic in self.found.items() if name in views}
        # Schemas come first, since a conflict stops everything. A delay topic's name sorts after that of its queue.
        for name in sorted(views, key=lambda name: (name != SCHEMAS_TOPIC, name)):
            try:
                await self._sync_topic(views[name], there.get(name), mirrors.get(name))
            except (KafkaError, _Obstacle) as error:
                if isinstance(error, KafkaError) and error.code is ErrorCode.NETWORK_EXCEPTION:
                    raise
                if name == SCHEMAS_TOPIC and isinstance(error, _Obstacle) and not self._is_dry:
                    raise MigrationError(f"topic {name}: {error}. Nothing is copied without its schemas") from error
                self._report.fail(f"topic {name}", error)
                if isinstance(error, _Obstacle):
                    self.found.pop(name, None)
        if new := [name for name, topic in self.found.items() if topic.mirror is None]:
            for mirror in (await self._mirrors.describe(new)).topics:
                self.found[mirror.name].mirror = mirror

    async def _sync_topic(self, view: TopicView, there: TopicView | None, mirror: DescribedMirrorTopic | None) -> None:
        name, count = view.name, len(view.partitions)
        if view.topic_id is None:
            raise _Obstacle("the source has no topic ids. Upgrade it to Kafka 2.8 or later, or use MirrorSource")
        if mirror is not None and mirror.source_cluster_id != self._mirrors.source_cluster_id:
            text = f"the target has a copy from another cluster, {mirror.source_cluster_id}"
            raise _Obstacle(f"{text}. Correct --from, delete the topic in the target, or --exclude it")
        if mirror is not None and mirror.topic_id != view.topic_id:
            raise _Obstacle(
                "it was re-created in the source, and the target has the records of the earlier topic. "
                "Delete it in the target to copy the new one, or --exclude it"
            )
        known, now_s = self.found.get(name), anyio.current_time()
        is_whole = mirror is not None and (len(mirror.partitions) >= count or mirror.is_promoted)
        if known is not None and is_whole and now_s < known.synced_s + SETTINGS_INTERVAL_S:
            known.view, known.mirror = view, mirror
            return
        try:
            entries = await self._source.configs.describe(ResourceType.TOPIC, name)
        except KafkaError as error:
            advice = "" if error.retriable else ". Its login needs DescribeConfigs on the topic"
            raise KafkaError(error.code, f"the source: {str(error).rstrip('.')}{advice}") from error
        if mirror is None:
            await self._create(view, there, entries)
            self.created.add(name)
        elif not is_whole:
            await self._send_creation(view, {})
        if (mirror is None and not self._is_dry) or (mirror is not None and not mirror.is_promoted):
            await self._sync_settings(name, entries, is_new=mirror is None and there is None)
        self.found[name] = SourceTopic(view, values_of(entries), mirror, now_s)

    # ---- creation ----

    async def _create(self, view: TopicView, there: TopicView | None, entries: Sequence[ConfigEntry]) -> None:
        """Create a copy. An unused topic with its name is replaced, because it has another id."""
        own: dict[str, str] = {}
        if there is not None:
            await self._check_unused(view, there)
            own = overrides(await self._target.configs.describe(ResourceType.TOPIC, view.name))
            self._report.notice(f"{view.name} is empty in the target, and the copy takes its place")
        wanted = own | self._included(changes_for(entries, [], is_new=True, is_exact=True))
        if self._is_dry and (there is not None or DELAY_TARGET in wanted):
            return  # the target would reject it only because of what a real run changes first
        for attempt in range(REPLACE_ATTEMPTS, 0, -1):
            if there is not None:
                await self._target.topics.delete(view.name)
            try:
                self._omit(view.name, await apply_accepted(wanted, partial(self._send_creation, view)))
                return
            except KafkaError as error:
                if error.code is not ErrorCode.TOPIC_ALREADY_EXISTS or attempt == 1:
                    raise
            if any(each.topic_id == view.topic_id for each in (await self._mirrors.describe([view.name])).topics):
                return
            await self._target.network.refresh_until_known([view.name], auto_create=False, timeout_ms=10_000)
            await self._check_unused(view, there := self._target.network.view.topics[view.name])

    async def _check_unused(self, view: TopicView, there: TopicView) -> None:
        partitions = [TopicPartition(view.name, index) for index in there.partitions]
        ends = await self._target.offsets.list_offsets(dict.fromkeys(partitions, LATEST))
        used = [at for at in partitions if ends[at].offset]
        if view.name == SCHEMAS_TOPIC:
            starts = await self._target.offsets.list_offsets(dict.fromkeys(used, EARLIEST))
            for at in used:
                reader = Reader(self._target.network, at, starts[at].offset)
                while reader.position < ends[at].offset:
                    # Registries also write records without content, to find the end of the topic and their writer.
                    keys = [record.key or b"" for record in await reader.read(ends[at].offset)]
                    if any(b'"NOOP"' not in key or ISSUED_IDS.encode() in key for key in keys):
                        text = "the target has other schemas or registry settings, so the ids cannot be kept"
                        raise _Obstacle(f"{text}. Use an empty target, or --exclude {view.name}")
        elif used:
            raise _Obstacle(
                f"the target already has records in {some_of(used)}. Delete the topic there, or --exclude it"
            )
        if len(there.partitions) > len(view.partitions):
            text = f"it has {len(view.partitions)} partitions in the source and {len(there.partitions)} in the target"
            raise _Obstacle(f"{text}. Delete it in the target, or --exclude it")

    async def _send_creation(self, view: TopicView, settings: Mapping[str, str]) -> None:
        topic = CreatableMirrorTopic(
            name=view.name,
            source_topic_id=view.topic_id,
            source_leader_epoch=max(0, *(partition.leader_epoch for partition in view.partitions.values())),
            num_partitions=len(view.partitions),
            configs=tuple(CreatableTopicConfig(name=name, value=value) for name, value in settings.items()),
        )
        while True:
            topic = replace(topic, replication_factor=self._replication_factor)
            error = (await self._mirrors.create([topic], validate_only=self._is_dry)).get(view.name)
            if error is None:
                return
            # Metadata omits a broker that is down, and the controller counts it.
            can_lower = self._replication_factor > max(1, len(self._target.network.view.brokers))
            if error.code is not ErrorCode.INVALID_REPLICATION_FACTOR or not can_lower:
                raise KafkaError(error.code, f"the target: {error}")
            self._replication_factor -= 1

    # ---- settings ----

    def _included(self, settings: Mapping[str, str]) -> dict[str, str]:
        excluded = (*NEVER_COPIED, *self._selection.exclude_configs)
        return {name: value for name, value in settings.items() if not matches(excluded, name)}

    def _omit(self, topic: str, rejected: Mapping[str, str]) -> None:
        for name, text in rejected.items():
            self._rejected.add((topic, name))
            self._report.omit(f"{topic}'s setting {text}")

    async def _sync_settings(self, topic: str, source: Sequence[ConfigEntry], *, is_new: bool) -> None:
        configs = self._target.configs
        target = await self._target.network.retrying(partial(configs.describe, ResourceType.TOPIC, topic))
        changes = self._included(changes_for(source, target, is_new=is_new, is_exact=True))
        changes = {name: value for name, value in changes.items() if (topic, name) not in self._rejected}

        async def alter(settings: Mapping[str, str]) -> None:
            if settings:
                await configs.alter(ResourceType.TOPIC, topic, settings, validate_only=self._is_dry)

        self._omit(topic, await apply_accepted(changes, alter))
        here, there = values_of(source), values_of(target) | changes
        for name, value in self._included(overrides(target) | changes).items():
            if name in here and value != here[name]:
                self._report.notice(f"{topic} keeps {name}={value} in the target, and has {here[name]} in the source")
        for name in RETENTION:
            if is_stricter(name, there, here) and (name == POLICY or "delete" in policies(there)):
                raise _Obstacle(
                    f"it has {name}={there[name]} in the target and {here[name]} in the source, so the target would "
                    "delete records that the source retains. Change it there, or remove it from --exclude-configs"
                )
