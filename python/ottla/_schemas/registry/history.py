"""What only the other versions of a subject say about a schema: reused Protobuf numbers, and outdated Avro aliases."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace

from ottla._schemas.registry.core import Operation, Registry, RequestRejected
from ottla._schemas.registry.framing import SchemaId
from ottla._schemas.resolution import counterparts, short_name
from ottla._schemas.types import Field, Type

if TYPE_CHECKING:
    from ottla._schemas.formats.codec import Codec

log = logging.getLogger("ottla.client")

SUBJECTS_MAX: Final = 100
"""The limit for the subjects of one schema that are searched for a renamed field."""
Run = Callable[[Operation[Any]], Any]


class Histories:
    """The versions of subjects. Its methods block, and raise `ValueError` for too many versions or subjects.

    A registry that does not list them, for example because of its ACLs, gives none.

    Args:
        run: Runs an operation.
        registry: Returns a client.
        codec: Returns a schema by its id, or None if it cannot be used.
    """

    def __init__(self, run: Run, registry: Callable[[], Registry], codec: Callable[[int], Codec | None]) -> None:
        self._run, self._registry, self._codec = run, registry, codec
        self._ids: dict[str, list[int]] = {}

    def subjects(self, schema_id: SchemaId, own: str | None = None) -> Iterator[str]:
        """Yield the subjects that have a schema, or only `own` if that is one of them."""

        def find() -> Operation[list[str]]:
            with suppress(ValueError, RequestRejected):
                return (yield from self._registry().subjects_of(schema_id))
            return []

        found = sorted(self._run(find()))
        yield from [own] if own is not None and own in found else found[:SUBJECTS_MAX]
        if own not in found and len(found) > SUBJECTS_MAX:
            raise ValueError(f"the schema {schema_id} is in more than {SUBJECTS_MAX} subjects: give the serde subject=")

    def versions(self, subject: str, schema_id: SchemaId) -> list[Codec]:
        """Return a subject's versions, oldest first. They are requested again unless this schema is among them."""

        def find() -> Operation[list[int]]:
            try:
                return (yield from self._registry().version_ids(subject))
            except RequestRejected as error:
                log.warning("The fields of %s are matched without its other versions: %s", subject, error)
                return []

        if schema_id not in self._ids.get(subject, ()):
            self._ids[subject] = self._run(find())
        return list(filter(None, map(self._codec, self._ids[subject])))

    def revised(self, codec: Codec, schema_id: SchemaId, subject: str) -> Codec:
        """Return a codec whose types match those of other versions as the history of a topic's subject says."""
        if codec.format != "PROTOBUF" and not _has_aliases(codec.type):
            return codec
        versions = self.versions(subject, schema_id)
        if not versions and (other := next(self.subjects(schema_id), None)) is not None:
            versions = self.versions(other, schema_id)
        if codec.format == "PROTOBUF":
            return codec.revised(partial(_with_fields, Numbers(versions).marked))
        latest = {short_name(one.name): one for version in versions[-1:] for one in _records(version.type)}
        return codec.revised(partial(_with_fields, partial(_with_current_aliases, latest)))


def _records(type_: Type) -> Iterator[Type]:
    yield from [type_] if type_.fields else ()
    for part in (*type_.parts, *(field.type for field in type_.fields)):
        yield from _records(part)


def _has_aliases(type_: Type) -> bool:
    return any(field.aliases for record in _records(type_) for field in record.fields)


def _with_fields(change: Callable[[str, Field], Field], type_: Type) -> Type:
    """Change each field in a type. `change` also gets the name of its record."""
    fields = (replace(change(type_.name, field), type=_with_fields(change, field.type)) for field in type_.fields)
    return replace(type_, fields=tuple(fields), parts=tuple(_with_fields(change, part) for part in type_.parts))


def _with_current_aliases(latest: dict[str, Type], record: str, field: Field) -> Field:
    """Avro follows only the reader's aliases, so keep those that the latest version reads into the same field."""
    if not field.aliases or (reader := latest.get(short_name(record))) is None:
        return field

    def readers(name: str) -> list[bool]:
        return list(map(bool, counterparts(reader.fields, Type("record", fields=(Field(name, field.type),)))))

    return replace(field, aliases=tuple(name for name in field.aliases if readers(name) == readers(field.name)))


class Numbers:
    """The names that the numbers of Protobuf fields have had in the versions of one subject.

    A new name is another field, and begins a generation of its number, if the version before it lacks the number, if
    the old name is reserved, or if the types are incompatible. Otherwise the field was renamed.
    """

    def __init__(self, versions: Sequence[Any]) -> None:
        self._versions = [version for version in versions if version.format == "PROTOBUF"]
        self._messages: dict[str, _Generations] = {}

    def of(self, message: str) -> _Generations:
        if message not in self._messages:
            self._messages[message] = _Generations()
            for described in filter(None, (version.message_named(message) for version in self._versions)):
                self._messages[message].add(described)
        return self._messages[message]

    def marked(self, message: str, field: Field) -> Field:
        return replace(field, generation=self.of(message).generation(field.number, field.name))


class _Generations:
    """The fields of one message. `by_name` has the last number of each name."""

    def __init__(self) -> None:
        self.by_name: dict[str, int] = {}
        self.known: dict[int, dict[str, int]] = {}
        self._last: dict[int, Any] = {}

    def add(self, message: Any) -> None:
        for field in message.fields:
            self.known.setdefault(field.number, {})[field.name] = self.generation(field.number, field.name, field)
            self.by_name[field.name] = field.number
        self._last = dict(message.fields_by_number)

    def generation(self, number: int, name: str, field: Any = None) -> int:
        """A name that no version has counts as that of the next one. `field` is its descriptor, if it has one."""
        from ottla._schemas.formats.protobuf import replaces

        names = self.known.get(number)
        if not names:
            return 0
        if name in names:
            return names[name]
        previous = self._last.get(number)
        if previous is None or (field is not None and replaces(field, previous)):
            return max(names.values()) + 1
        return names[previous.name]  # the field was renamed


def is_reused(subjects: Sequence[Numbers], message: str, number: int, written: str, name: str, own: Any = None) -> bool:
    """Return whether a reader's name for a number is another field than the writer's. `own` is its descriptor.

    Raises:
        ValueError: The subjects disagree.
    """
    found = [subject.of(message) for subject in subjects]
    found = [one for one in found if name in one.known.get(number, ())] or found
    verdicts = {one.generation(number, written) != one.generation(number, name, own) for one in found}
    if len(verdicts) > 1:
        problem = f"the field {written!r} was renamed to {name!r} in one subject, and removed in another"
        raise ValueError(f"{problem}: give the serde subject=")
    return True in verdicts
