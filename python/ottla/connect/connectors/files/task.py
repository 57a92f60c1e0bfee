"""The task shared by all file sinks. It buffers records in memory and commits them as files."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple, TypeVar
from urllib.parse import quote

from ottla.connect.api import BatchRejected, ConnectError, DataError, Position, SinkRecord, SinkTask, TopicPartition
from ottla.connect.connectors.files.commits import Commits, Store, is_first_of_its_name
from ottla.connect.connectors.files.config import FilesConfig
from ottla.connect.connectors.files.formats import Encoder
from ottla.connect.connectors.files.writers import Claim, first_claim

C = TypeVar("C", bound=FilesConfig)


@dataclass(slots=True)
class _Batch:
    """The unfinished files of one partition, by directory."""

    first_offset: int
    last: SinkRecord
    since: float = field(default_factory=time.monotonic)
    contents: dict[str, list[list[SinkRecord]]] = field(default_factory=dict)
    count: int = 0
    size_bytes: int = 0


class _Sealed(NamedTuple):
    partition: TopicPartition
    files: dict[str, bytes]
    position: Position


def _route(record: SinkRecord) -> tuple[str, str]:
    """Return the topic before and after the transforms. In a replay, `original_topic` is the dead-letter topic."""
    return getattr(record.consumed, "topic", None) or record.original_topic, record.topic


class FilesTask(SinkTask[C]):
    """A sink task that resumes from the commits in the target, regardless of the consumer group's offsets.

    Only `flush` writes to the target. By then the runtime has handled the records that `put` reported as errors, so a
    commit never skips a record that is neither in a file nor in the dead-letter topic.
    """

    def make_store(self) -> Store:
        raise NotImplementedError

    def start(self) -> None:
        self._store = self.make_store()
        self._store.names(".ottla")  # fail at startup if the address or password is wrong
        self._commits: dict[TopicPartition, Commits] = {}
        self._next_offsets: dict[TopicPartition, int] = {}
        self._batches: dict[TopicPartition, _Batch] = {}
        self._sealed: deque[_Sealed] = deque()
        self._size_bytes = 0
        self._encoder = Encoder(self.config)
        self._writer = self.config.writer_name or self.context.connector
        self._claimed: set[tuple[str, str]] = set()
        self._shared: set[tuple[str, str]] = set()
        """The results of `_route` in whose folder another connector was first."""

    def stop(self) -> None:
        if hasattr(self, "_store"):
            self._store.close()

    def _directory(self, partition: TopicPartition) -> str:
        return f".ottla/{quote(self._writer, safe='')}+{partition.topic}+{partition.partition}"

    def open(self, partitions: Sequence[TopicPartition]) -> Mapping[TopicPartition, Position]:
        ids = self.context.topic_ids
        topics = {partition.topic for partition in partitions}
        is_first = {t: t not in ids or is_first_of_its_name(self._store, t, ids[t]) for t in topics}
        self._claimed.clear()  # a topic may have been recreated
        for p in partitions:
            self._commits[p] = Commits(self._store, self._directory(p), ids.get(p.topic), is_first=is_first[p.topic])
        found = {p: position for p in partitions if (position := self._commits[p].position) is not None}
        self._next_offsets |= dict.fromkeys(partitions, 0)
        self._next_offsets |= {p: at.offset for p, at in found.items() if at.is_in_topic(ids.get(p.topic))}
        return found

    def remedy(self, partition: TopicPartition, shared_offset: int) -> str:
        return f"to write it again from its start, move its files and {self._directory(partition)} away"

    def _claim(self, topic: str, routed: str) -> None:
        """Claim the folder for a topic, or raise `ConfigError` if another connector has."""
        own = Claim(self._writer, topic, self.context.topic_ids.get(topic), self.config.folder_of(routed))
        if (first := first_claim(self._store, own)) != own:
            if self.config.on_other_writer == "fail":
                raise first.rejection()
            self._shared.add((topic, routed))
        self._claimed.add((topic, routed))

    def put(self, records: Sequence[SinkRecord]) -> None:
        for route in set(map(_route, records)) - self._claimed:
            self._claim(*route)
        for record, place in zip(records, list(map(self._place, records)), strict=True):
            self._take(record, record.origin, place)
        oldest = time.monotonic() - self.config.age_ms / 1000
        self.finish([partition for partition, batch in self._batches.items() if batch.since <= oldest])

    def _place(self, record: SinkRecord) -> str | DataError | None:
        """Return a record's directory, the reason why it has none, or None if it is ignored."""
        try:
            if record.value is not None or self.config.behavior_on_null_values.lower() == "write":
                self._encoder.check(record)
                return self.config.directory_of(record)
            if self.config.behavior_on_null_values.lower() == "fail":
                raise DataError("the record has no value (behavior.on.null.values=fail)")
        except DataError as error:
            if self.stops_at_error:  # the runtime then has the records before this one written
                raise BatchRejected(str(error)) from error
            return error
        return None

    def _take(self, record: SinkRecord, partition: TopicPartition, place: str | DataError | None) -> None:
        if record.offset < self._next_offsets[partition]:
            raise ConnectError(
                f"{partition} is back at offset {record.offset}, and its files reach {self._next_offsets[partition]}: "
                f"its log was truncated or restored; {self.remedy(partition, record.offset)}"
            )
        self._next_offsets[partition] = record.offset + 1
        batch = self._batches.get(partition) or self._batches.setdefault(partition, _Batch(record.offset, record))
        batch.last = record
        if isinstance(place, str):
            self._add(record, batch.contents.setdefault(place, []))
        elif place is not None:
            self.context.report(record, place)
        size_bytes = len(record.consumed.value or b"") + record.expanded_bytes
        batch.count, batch.size_bytes = batch.count + 1, batch.size_bytes + size_bytes
        self._size_bytes += size_bytes
        if batch.count >= self.config.flush_size:
            self.finish([partition])
        elif self._size_bytes >= self.config.max_bytes:
            self.finish([max(self._batches, key=lambda p: self._batches[p].size_bytes)])

    def _add(self, record: SinkRecord, contents: list[list[SinkRecord]]) -> None:
        """Add a record to the last file, or start a new file if the record has other columns."""
        if contents and self._encoder.belongs(record, contents[-1][0]):
            contents[-1].append(record)
        else:
            contents.append([record])

    def finish(self, partitions: Sequence[TopicPartition]) -> None:
        for partition in self._batches.keys() & partitions:
            batch, files = self._batches.pop(partition), dict[str, bytes]()
            self._size_bytes -= batch.size_bytes
            for directory, contents in batch.contents.items():
                for content in contents:
                    files |= self._files(directory, content)
            self._sealed.append(_Sealed(partition, files, self.context.position_after(batch.last)))
            self.context.request_commit()

    def _files(self, directory: str, content: Sequence[SinkRecord]) -> dict[str, bytes]:
        files = {}
        for records, data in self._encoder.files(content, self.context.report):
            (topic, partition), first, last = records[0].origin, records[0].offset, records[-1].offset
            name = f"{topic}+{partition}+{first:010}+{last:010}{self._commits[records[0].origin].name_suffix}"
            if _route(records[0]) in self._shared:  # the other connector's file may have this name
                name += "+" + quote(self._writer, safe="")
            files[f"{directory}/{name}.{self.config.suffix}".lstrip("/")] = data
        return files

    def flush(self) -> Mapping[TopicPartition, int]:
        while self._sealed:
            partition, files, position = self._sealed[0]
            self._commits[partition].commit(files, position)
            self._sealed.popleft()
        return {partition: batch.first_offset for partition, batch in self._batches.items()}
