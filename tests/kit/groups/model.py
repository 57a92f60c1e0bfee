"""Rules and invariants that the stateful tests of the group coordinator share."""

from __future__ import annotations

from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from ottla.broker.groups.consumer.core.group import ConsumerGroup
from ottla.broker.groups.core import records
from tests.kit.groups.context import GROUP, GroupContext


class GroupModel(RuleBasedStateMachine):
    """A model of one group. Subclasses set `group` when they start."""

    group: GroupContext
    checked = 0
    """The number of log records that have been decoded and compared."""

    @rule()
    def hold_commits(self) -> None:
        self.group.holding = True

    @invariant()
    def what_stands_is_what_the_machine_would_say(self) -> None:
        self.group.cached.check()

    @invariant()
    def a_restart_finds_what_is_committed(self) -> None:
        assert self.group.restarted().durable() == self.group.durable()

    @invariant()
    def records_say_what_was_replayed(self) -> None:
        for record in self.group.log[self.checked :]:
            if record.content is None:  # replayed as `OffsetCommits`, which the restart compares with the bytes
                assert isinstance(records.decode_key(record.key), records.OffsetCommitKey)
            else:
                assert records.decode(record.key, record.value) == record.content
        self.checked = len(self.group.log)


class ConsumerProtocolModel(GroupModel):
    """A model of a group that may use the consumer protocol (KIP-848)."""

    @property
    def consumers(self) -> ConsumerGroup | None:
        return self.group.machine.table.consumers.get(GROUP)

    @invariant()
    def a_group_is_of_one_kind(self) -> None:
        table = self.group.machine.table
        assert self.consumers is None or GROUP not in table.metadata
        assert not table.superseded()

    @invariant()
    def no_partition_has_two_owners(self) -> None:
        group = self.consumers
        if group is not None:
            held = [at for _, member in group.members.items() for at in member.partitions()]
            assert len(held) == len(set(held))
            assert set(held) == set(group.owners)
            assert group.classic_count == sum(member.is_classic for _, member in group.members.items())
