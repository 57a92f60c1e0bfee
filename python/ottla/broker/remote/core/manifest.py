"""A partition's manifest, which says what the bucket holds of it, and the changes that a leader makes to it."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from itertools import groupby
from typing import Final, NamedTuple, TypeAlias

from msgspec import Struct
from msgspec.structs import replace

PAGE_ROWS: Final = 512
ARRIVALS_MAX: Final = 64

Aborted: TypeAlias = tuple[int, int, int, int]
"""Producer id, first offset, offset of the marker, and the last stable offset after it."""


class Arrival(NamedTuple):
    """A partition's high watermark and log start offset at a time on its leader's clock."""

    wall_ms: int
    leader_epoch: int
    offset: int
    start_offset: int = -1
    """-1 if it is unknown."""


class Chunk(NamedTuple):
    """The unit of downloads: whole batches, which begin where the chunk before ends."""

    end_offset: int
    end_position: int
    max_timestamp: int
    crc: int


class Footer(Struct, frozen=True):
    """The index at the end of an object."""

    chunks: tuple[Chunk, ...]
    aborted: tuple[Aborted, ...] = ()
    """The aborted transactions whose marker is in this object."""

    def span(self, number: int) -> tuple[int, int]:
        """Return the byte range of a chunk."""
        return self.chunks[number - 1].end_position if number else 0, self.chunks[number].end_position

    def runs(self, offset: int, bytes_max: int, run_bytes: int) -> list[range]:
        """Return the numbers of about `bytes_max` of chunks from `offset` on, in runs of about `run_bytes`.

        A run ends at the same chunk whatever `offset` is, so a reader that advances adds whole runs.
        """
        runs: list[range] = []
        later = range(bisect_right(self.chunks, offset, key=lambda chunk: chunk.end_offset), len(self.chunks))
        for _, group in groupby(later, lambda number: self.span(number)[0] // run_bytes):
            numbers = list(group)
            if self.span(numbers[0])[0] - self.span(later[0])[0] >= bytes_max:
                break
            runs.append(range(numbers[0], numbers[-1] + 1))
        return runs


class Row(Struct, frozen=True, array_like=True, kw_only=True):
    """One object of record batches."""

    name: str
    base_offset: int
    end_offset: int
    size_bytes: int
    """The size of the batches. The footer begins here."""
    footer_bytes: int
    max_timestamp: int
    uploaded_ms: int
    aborted_from: int | None
    """The lowest first offset of the aborted transactions that end in this object."""
    crc: int | None
    """Set if the object is one chunk without aborted transactions, so that no reader needs its footer."""

    @property
    def newest_ms(self) -> int:
        return self.max_timestamp if self.max_timestamp >= 0 else self.uploaded_ms

    def implied_footer(self) -> Footer | None:
        if self.crc is None:
            return None
        return Footer((Chunk(self.end_offset, self.size_bytes, self.max_timestamp, self.crc),))


class Manifest(Struct, frozen=True, kw_only=True):
    """The state of one partition in the bucket. Records from `start_offset` to `end_offset` are in `rows`."""

    topic: str = ""
    config: dict[str, str] = {}
    """The topic's own settings, for a restore whose metadata snapshot is older than the topic."""
    broker_settings: dict[str, str] = {}
    """The writer's `recorded_settings`, which apply where the topic has none."""
    generation: int = 0
    tiering_epoch: int = 0
    """The topic's, which rises when tiering is turned off. A manifest of a lower one is void."""
    term: str = ""
    """The controller's term at the time of the claim. A cluster that does not know it has another history."""
    leader_epoch: int = -1
    writer: str = ""
    counter: int = 0
    """Increases with each write, so that no two versions have the same content or tag."""
    claim: int = 0
    """The counter of the write with which the writer took the partition over."""
    wal: str | None = None
    """The write-ahead log whose entries of this claim continue the partition after `end_offset`."""
    start_offset: int = 0
    trimmed_ms: int = 0
    """The Unix time at which `start_offset` last rose."""
    end_offset: int = 0
    clean_offset: int = 0
    rewrites: int = 0
    """How often objects were replaced by compaction or merging."""
    epochs: tuple[tuple[int, int], ...] = ()
    """Each leader epoch that has records, with its first offset."""
    producers: bytes = b""
    """The producer state at `end_offset`, with all five batches of each producer."""
    open_from: int | None = None
    """The first offset of the oldest transaction that is open at `end_offset`."""
    pages: tuple[tuple[str, int], ...] = ()
    """The name and end offset of each immutable page of old rows."""
    rows: tuple[Row, ...] = ()
    """In memory, all rows. In the bucket, those after the last page."""
    trimmed: tuple[Row, ...] = ()
    """The rows before `rows` that a restore to an earlier time needs, until they are copied to the folder `past`."""
    garbage: tuple[tuple[str, int], ...] = ()
    """Objects that are no longer needed, each with the Unix time in ms since when. Readers may still use them."""
    arrivals: tuple[Arrival, ...] = ()
    """The latest ones, which may not be in the folder `arrivals` yet."""

    @property
    def offsets(self) -> tuple[int, int, int]:
        return self.start_offset, self.end_offset, self.clean_offset

    @property
    def last_epoch(self) -> int:
        return self.epochs[-1][0] if self.epochs else -1

    @property
    def size_bytes(self) -> int:
        return sum(row.size_bytes for row in self.rows)

    def names(self) -> set[str]:
        """Return the names of all objects that readers need."""
        return {row.name for row in (*self.trimmed, *self.rows)} | {name for name, _ in self.pages}

    def row_number(self, offset: int) -> int:
        """Return the index of the first row that ends after `offset`."""
        return bisect_right(self.rows, offset, key=lambda row: row.end_offset)

    def unpaged_rows(self) -> tuple[Row, ...]:
        return self.rows[self.row_number(self.pages[-1][1]) :] if self.pages else self.rows

    def with_pages(self, paged: Iterable[Row]) -> Manifest:
        """Return the manifest with all rows, given a stored one and the rows of its pages."""
        return replace(self, rows=(*(row for row in paged if row.end_offset > self.start_offset), *self.rows))

    def rows_with_aborts(self, from_offset: int, end_offset: int) -> list[Row]:
        """Return the rows whose footers may list an aborted transaction that overlaps these offsets."""
        later = self.rows[self.row_number(from_offset) :]
        return [row for row in later if row.aborted_from is not None and row.aborted_from < end_offset]

    def deposes(self, generation: int, leader_epoch: int) -> bool:
        """Return whether a later leader has claimed the partition."""
        return (self.generation, self.leader_epoch) > (generation, leader_epoch)

    def with_arrivals(self, arrivals: Iterable[Arrival]) -> Manifest:
        return replace(self, arrivals=tuple(sorted({*self.arrivals, *arrivals})[-ARRIVALS_MAX:]))

    def appended(self, row: Row, epochs: Iterable[tuple[int, int]]) -> Manifest:
        known = self.last_epoch
        new = tuple((epoch, max(offset, self.end_offset)) for epoch, offset in epochs if epoch > known)
        return replace(self, rows=(*self.rows, row), end_offset=row.end_offset, epochs=self.epochs + new)

    def _without(self, names: Iterable[str], wall_ms: int) -> tuple[tuple[str, int], ...]:
        return (*self.garbage, *((name, wall_ms) for name in names))

    def emptied(self, offset: int, wall_ms: int) -> Manifest:
        """Return the manifest of a log that has no records and no history, and continues at `offset`."""
        empty = replace(self, rows=(), trimmed=(), pages=(), epochs=(), producers=b"", open_from=None, clean_offset=0)
        garbage = self._without(sorted(self.names()), wall_ms)
        return replace(empty, start_offset=offset, trimmed_ms=wall_ms, end_offset=offset, garbage=garbage)

    def starting_at(self, offset: int, wall_ms: int, *, keeps_past: bool = False) -> Manifest:
        """Return the manifest without the records below `offset`. With `keeps_past`, their rows go to `trimmed`."""
        if offset <= self.start_offset:
            return self
        if offset > self.end_offset:
            return self.emptied(offset, wall_ms)
        count = self.row_number(offset)
        names = [] if keeps_past else [row.name for row in self.rows[:count]]
        names += [name for name, end in self.pages if end <= offset]
        # Keep the epoch of the last deleted record, with which a new replica of an empty log fetches.
        first_epoch = max(bisect_right(self.epochs, offset - 1, key=lambda entry: entry[1]) - 1, 0)
        return replace(
            self,
            start_offset=offset,
            trimmed_ms=wall_ms,
            rows=self.rows[count:],
            trimmed=self.trimmed + self.rows[:count] if keeps_past else self.trimmed,
            pages=tuple(page for page in self.pages if page[1] > offset),
            epochs=self.epochs[first_epoch:],
            garbage=self._without(names, wall_ms),
        )

    def without_trimmed(self, count: int, wall_ms: int) -> Manifest:
        """Return the manifest in which the first rows of `trimmed` are garbage."""
        garbage = self._without((row.name for row in self.trimmed[:count]), wall_ms)
        return replace(self, trimmed=self.trimmed[count:], garbage=garbage)

    def rewritten(self, old: Sequence[Row], new: Sequence[Row], clean_offset: int, wall_ms: int) -> Manifest:
        """Replace consecutive rows in one change, so that no tombstone goes before the values that it hides.

        Rows may have been appended, and the start may have advanced, since `old` was read.
        """
        first, after = self.row_number(old[0].base_offset), self.row_number(old[-1].end_offset)
        pages = tuple(page for page in self.pages if page[1] <= old[0].base_offset)
        names = [row.name for row in self.rows[first:after]] + [name for name, _ in self.pages[len(pages) :]]
        names += [row.name for row in new if row.end_offset <= self.start_offset]
        return replace(
            self,
            rows=(*self.rows[:first], *(row for row in new if row.end_offset > self.start_offset), *self.rows[after:]),
            pages=pages,
            clean_offset=clean_offset,
            rewrites=self.rewrites + 1,
            garbage=self._without(names, wall_ms),
        )


def describe_object(name: str, base_offset: int, footer: Footer, *, footer_bytes: int, wall_ms: int) -> Row:
    """Return the row of a new object."""
    last = footer.chunks[-1]
    return Row(
        name=name,
        base_offset=base_offset,
        end_offset=last.end_offset,
        size_bytes=last.end_position,
        footer_bytes=footer_bytes,
        max_timestamp=max(chunk.max_timestamp for chunk in footer.chunks),
        uploaded_ms=wall_ms,
        aborted_from=min((aborted[1] for aborted in footer.aborted), default=None),
        crc=last.crc if len(footer.chunks) == 1 and not footer.aborted else None,
    )
