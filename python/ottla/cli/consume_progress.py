"""What `ottla consume` has not read: partitions that are offline, and those that have not reached their end."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import anyio

from ottla.cli.clients import offline_error
from ottla.cli.output import print_notice
from ottla.client import LATEST, Consumer, ConsumerRecord, TopicPartition
from ottla.client.lowlevel import list_offsets
from ottla.console.formatting import some
from ottla.errors import ErrorCode, KafkaError

OFFLINE_S: Final = 2.0
"""How long `--until-end` waits when only offline partitions are left."""
STALL_S: Final = 60.0
"""How long it waits without any progress. A member that has died keeps its partitions for 45 seconds."""
MARKERS_S: Final = 1.0
"""How long it waits for open transactions. A commit is acknowledged before its markers are written."""
OTHERS_S: Final = 2.0
"""When it reports that it waits for other members of the group."""


class Offline:
    """The partitions without a leader, among those that the command reads."""

    def __init__(self, consumer: Consumer, partitions: Sequence[TopicPartition]) -> None:
        self._consumer, self._all = consumer, partitions
        self._metadata: object = None
        self.partitions: list[TopicPartition] = []

    def update(self) -> None:
        """Apply the consumer's latest metadata, and report a change on standard error."""
        view = self._consumer.network.view
        if view.topics is self._metadata:  # each response replaces the dictionary
            return
        self._metadata, before = view.topics, self.partitions
        self.partitions = [at for at in self._all if at.topic in view.topics and view.leader(at) is None]
        if self.partitions and self.partitions != before:
            print_notice(f"{offline_error(self.partitions)}. The other partitions are read")
        elif before and not self.partitions:
            print_notice("no partition is offline any more")


class Ends:
    """The end offsets of `--until-end`. In a group, those of other members' partitions count too.

    A partition is finished by its position, not by its last record, which may be a marker or have been compacted away.
    """

    def __init__(
        self, consumer: Consumer, partitions: Sequence[TopicPartition], *, read_committed: bool, has_group: bool
    ) -> None:
        self._consumer, self._partitions = consumer, partitions
        self._read_committed, self._has_group = read_committed, has_group
        self._ends: dict[TopicPartition, int] = {}
        self._left: dict[TopicPartition, int | None] = dict.fromkeys(partitions)
        """The position in each unfinished partition."""
        self._moved_s = anyio.current_time()
        self._has_reported_others = False

    async def look_up(self) -> None:
        """Find the ends that are unknown yet, in the partitions whose leaders respond."""
        network, unknown = self._consumer.network, [at for at in self._left if at not in self._ends]
        # The high watermarks come first, so that only an open transaction can put an end below them.
        ends = written = await list_offsets(network, unknown, LATEST)
        deadline_s = anyio.current_time() + MARKERS_S
        while True:
            if self._read_committed:
                ends = await list_offsets(network, written, LATEST, read_committed=True)
            hidden = [at for at, end in ends.items() if end.offset < written[at].offset]
            if not hidden or anyio.current_time() >= deadline_s:
                break
            await anyio.sleep(MARKERS_S / 10)
        if hidden:
            print_notice(f"an open transaction hides the newest records of {some(sorted(hidden))}")
        self._ends |= {at: end.offset for at, end in ends.items()}

    def before_end(self, records: list[ConsumerRecord]) -> list[ConsumerRecord]:
        """Return the records to print, and seek back to the others, so that a group does not commit them."""
        ends = self._ends
        later: dict[TopicPartition, int] = {}
        wanted = []
        for record in records:
            if record.offset < ends.get(at := TopicPartition(record.topic, record.partition), 0):
                wanted.append(record)
            else:
                later.setdefault(at, record.offset)
        for at, offset in later.items():
            self._consumer.seek(at, offset)
        return wanted

    async def is_reached(self, offline: Sequence[TopicPartition]) -> bool:
        """Return whether all partitions are finished, and pause those that are.

        Raises:
            KafkaError: The unfinished partitions are offline, or have not advanced for `STALL_S`.
        """
        consumer = self._consumer
        await self.look_up()
        assigned = set(consumer.assignment())
        if finished := assigned - self._left.keys():
            consumer.pause(*finished)
        positions = {at: consumer.position(at) for at in self._left if at in assigned}
        others = [at for at in self._left if at not in assigned and at not in offline]
        waits_for_others = bool(others) and consumer.generation_id() >= 0 and positions.keys() <= set(offline)
        if waits_for_others:
            positions |= {at: found.offset for at, found in (await consumer.committed(others)).items()}
        left = {at: positions.get(at) for at in self._left if not self._is_finished(at, positions.get(at))}
        if finished := assigned & self._left.keys() - left.keys():
            consumer.pause(*finished)
            if self._has_group:
                consumer.commit_nowait()  # other members may be waiting for these partitions
        if left != self._left:
            self._left, self._moved_s = left, anyio.current_time()
        idle_s = anyio.current_time() - self._moved_s
        if left and left.keys() <= set(offline) and idle_s >= OFFLINE_S:
            raise incomplete(offline_error(sorted(left)))
        if left and idle_s >= STALL_S:
            raise self.unfinished()
        if waits_for_others and idle_s >= OTHERS_S and not self._has_reported_others:
            self._has_reported_others = True
            print_notice(f"waiting for other members of the group to finish {some(others)}")
        return not left

    def _is_finished(self, at: TopicPartition, position: int | None) -> bool:
        return at in self._ends and (position or 0) >= self._ends[at]

    def unfinished(self) -> KafkaError:
        """Return the error for a command that stops before the end."""
        cause = self._consumer.current_error or "no record has arrived in time"
        text = f"{some(sorted(self._left))} did not reach the end: {cause}"
        return incomplete(KafkaError(ErrorCode.REQUEST_TIMED_OUT, text))


def incomplete(cause: KafkaError) -> KafkaError:
    """Return the error for output that lacks records."""
    return KafkaError(cause.code, f"the output is incomplete, because {cause}")
