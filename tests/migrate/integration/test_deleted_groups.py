"""Groups and offsets that are deleted in the source while a standby follows it."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import anyio

from ottla.client import Admin, TopicPartition
from ottla.migrate.migration import Migration
from ottla.migrate.plan import Report, Selection
from ottla.testing.embedded import EmbeddedBroker
from tests.kit.buckets import numbered, produce
from tests.kit.waiting import wait_until


@asynccontextmanager
async def standby(
    old: EmbeddedBroker, new: EmbeddedBroker, topic: str
) -> AsyncIterator[tuple[Migration, Callable[[], Awaitable[None]]]]:
    """Copy a topic. Yield the migration, and a function that copies the groups twice, as `--follow` does."""
    async with Admin(old.bootstrap_servers) as source, Admin(new.bootstrap_servers) as target:
        cluster_id, report = (await source.describe_cluster()).cluster_id, Report(print)
        migration = Migration(
            source, target, cluster_id, Selection(topics=(topic,)), report, source_servers="", source_is_ottla=True
        )
        await migration.copy()

        async def sync() -> None:
            for _ in range(2):
                await migration.groups.sync(dict.fromkeys(migration.copier.copies, 5), (), is_final=False)

        yield migration, sync
        assert report.errors == {}


def test_only_the_copied_offsets_of_a_deleted_group_are_removed(old: EmbeddedBroker, new: EmbeddedBroker) -> None:
    at, own = TopicPartition(old.create_topic("read"), 0), TopicPartition(new.create_topic("own"), 0)
    produce(old.bootstrap_servers, "read", numbered(5))
    there, here, names = old.admin.groups, new.admin.groups, ("gone", "shared", "moved", "kept", "late")
    for group in (*names, "emptied"):
        there.set_offsets(group, {at: 1})
    there.set_share_offsets("workers", {at: 1})
    here.set_offsets("shared", {own: 0})

    def left() -> dict[str, object]:
        listed = [group.group_id for group in here.list_groups()]
        assert "workers" not in listed
        return {group: {p: each.offset for p, each in new.admin.offsets.committed(group).items()} for group in listed}

    async def main() -> None:
        async with standby(old, new, "read") as (migration, sync):
            assert here.share_offsets("workers") == {at: 1}
            here.set_offsets("moved", {at: 4})
            for group in ("gone", "shared", "moved", "workers"):
                there.delete(group)
            there.delete_offsets("emptied", [at])
            await sync()
            expected = {"shared": {own: 0}, "moved": {at: 4}, "kept": {at: 1}, "late": {at: 1}, "emptied": {}}
            assert (left(), migration.groups.copied) == (expected, {"kept", "late"})
            await migration.promote(force=False, verify=False)
            there.delete("late")
            await sync()
            assert left() == expected

    anyio.run(main)


def test_the_copy_of_a_deleted_topic_keeps_its_groups(old: EmbeddedBroker, new: EmbeddedBroker) -> None:
    at = TopicPartition(old.create_topic("mistake"), 0)
    produce(old.bootstrap_servers, "mistake", numbered(5))
    old.admin.groups.set_offsets("reader", {at: 1})

    async def main() -> None:
        async with standby(old, new, "mistake") as (_, sync):
            old.admin.topics.delete("mistake")
            wait_until(lambda: not old.admin.offsets.committed("reader"))
            old.create_topic("mistake")
            await sync()

    anyio.run(main)
    assert new.admin.offsets.committed("reader")[at].offset == 1
