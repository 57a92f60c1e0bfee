"""The registry's in-memory state, built by replaying the schemas topic."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import Any, Final, NamedTuple

from ottla._common.issued_ids import ISSUED_IDS
from ottla.registry.contexts import DEFAULT_CONTEXT, context_of, qualify, scopes, split
from ottla.registry.errors import (
    RegistryError,
    invalid_schema,
    schema_not_found,
    subject_not_found,
    version_not_found,
)
from ottla.registry.formats import FORMATS
from ottla.registry.formats.base import ParsedSchema, SchemaError
from ottla.registry.records import (
    CLEAR_SUBJECT,
    CONFIG,
    CONTEXT,
    DELETE_SUBJECT,
    MODE,
    NOOP,
    SCHEMA,
    SchemaRecord,
    SchemaReference,
)

LATEST: Final = -1
VERSION_MAX: Final = 2**31 - 1
PARSED_SCHEMAS_MAX: Final = 1000
DEFAULT_LEVEL: Final = "BACKWARD"
DEFAULT_MODE: Final = "READWRITE"


def parse_version(text: str) -> int:
    """Parse a version in a URL path: a positive integer or "latest" (-1). Raise `RegistryError` if invalid."""
    wanted = text.strip()
    if wanted.lower() == "latest" or wanted == "-1":
        return LATEST
    if not re.fullmatch(r"\+?[0-9]{1,10}", wanted) or not 1 <= int(wanted) <= VERSION_MAX:
        allowed = 'Allowed values are between [1, 2^31-1] and the string "latest"'
        raise RegistryError(42202, f"The specified version '{text}' is not a valid version id. {allowed}")
    return int(wanted)


@lru_cache(PARSED_SCHEMAS_MAX)
def _parse(schema_type: str, text: str, references: tuple[tuple[str, str], ...]) -> ParsedSchema:
    return FORMATS[schema_type](text, dict(references))


class Defaults(NamedTuple):
    """What the registry's own settings decide. Records in the topic override the first two."""

    level: str = DEFAULT_LEVEL
    validates_new_schemas: bool = True
    is_mode_mutable: bool = True


@dataclass(slots=True)
class Subjects:
    """The versions and settings of all subjects. The subject None holds the settings of the default context."""

    defaults: Defaults = field(default_factory=Defaults, compare=False)
    versions: dict[str, dict[int, SchemaRecord]] = field(default_factory=dict)
    configs: dict[str | None, dict[str, Any]] = field(default_factory=dict)
    modes: dict[str | None, str] = field(default_factory=dict)
    contexts: set[str] = field(default_factory=set)
    """All contexts but the default one."""
    max_ids: dict[str, int] = field(default_factory=dict)
    """The highest id in each context."""
    issued_ids: dict[str, int] = field(default_factory=dict)
    """The highest id that a deleted or lost schema may have had, by context. "" stands for all contexts."""
    _by_id: dict[tuple[str, int], set[tuple[str, int]]] = field(default_factory=dict)
    """Subjects and versions, by context and id."""
    _by_guid: dict[str, set[tuple[str, int]]] = field(default_factory=dict)
    _by_text: dict[str, set[tuple[str, int]]] = field(default_factory=dict)
    warnings: list[str] = field(default_factory=list)
    """Messages about records that could not be parsed, for the log."""

    def replay(self, key: bytes | None, value: bytes | None) -> None:
        """Apply a record of the topic. An invalid record is skipped and reported in `warnings`."""
        try:
            fields = json.loads(key or b"")
            content = None if value is None else json.loads(value)
            self._apply(fields["keytype"], fields, content)
        except (ValueError, KeyError, TypeError, AttributeError, OverflowError, RecursionError) as error:
            self.warnings.append(f"skipped an invalid record of the schemas topic: {error!r}, key {key!r}")

    def _apply(self, keytype: str, key: dict[str, Any], value: dict[str, Any] | None) -> None:
        subject = key.get("subject")
        if keytype == SCHEMA:
            record = None if value is None else SchemaRecord.from_dict(value)
            self._remove(key["subject"], key["version"])
            if record is not None:
                self._add(record)
        elif keytype == NOOP and value is not None and (subject or "").startswith(ISSUED_IDS):
            self.issued_ids[key["subject"].removeprefix(ISSUED_IDS)] = int(value["id"])
        elif keytype == CONTEXT:
            (self.contexts.discard if value is None else self.contexts.add)(key["context"])
        elif keytype == CONFIG:
            self.configs.pop(subject, None)
            if value is not None:
                self.configs[subject] = {k: v for k, v in value.items() if k != "subject"}
        elif keytype == MODE:
            self.modes.pop(subject, None)
            if value is not None:
                self.modes[subject] = value["mode"]
        elif keytype == DELETE_SUBJECT and value is not None:
            versions = self.versions.get(value["subject"], {})
            for version, record in versions.items():
                if version <= value["version"]:
                    versions[version] = replace(record, deleted=True)
        elif keytype == CLEAR_SUBJECT and value is not None:
            for record in list(self.records(deleted=True)):
                if record.deleted and subject in (None, record.subject):
                    self._remove(record.subject, record.version)

    def highest_id(self, context: str) -> int:
        """Return the highest id that may have been issued in a context."""
        return max(self.max_ids.get(context, 0), self.issued_ids.get(context, 0), self.issued_ids.get("", 0))

    def _indexes(self, record: SchemaRecord) -> list[tuple[dict[Any, set[tuple[str, int]]], object]]:
        by_id = (context_of(record.subject), record.id)
        return [(self._by_id, by_id), (self._by_guid, record.guid), (self._by_text, record.schema)]

    def _add(self, record: SchemaRecord) -> None:
        context, indexes = context_of(record.subject), self._indexes(record)
        self.max_ids[context] = max(self.max_ids.get(context, 0), record.id)
        self.versions.setdefault(record.subject, {})[record.version] = record
        for index, key in indexes:
            index.setdefault(key, set()).add((record.subject, record.version))
        if context != DEFAULT_CONTEXT:
            self.contexts.add(context)

    def _remove(self, subject: str, version: int) -> None:
        if (record := self.versions.get(subject, {}).pop(version, None)) is None:
            return
        if not self.versions[subject]:
            del self.versions[subject]
        for index, key in self._indexes(record):
            index[key].discard((subject, version))
            if not index[key]:
                del index[key]

    def _indexed(self, found: Iterable[tuple[str, int]]) -> list[SchemaRecord]:
        return [self.versions[subject][version] for subject, version in sorted(found)]

    # Queries

    def records(self, *, deleted: bool = False) -> Iterator[SchemaRecord]:
        for subject in sorted(self.versions):
            yield from self.of(subject, deleted=deleted)

    def of(self, subject: str, *, deleted: bool = False) -> list[SchemaRecord]:
        """Return the versions of a subject, oldest first."""
        return [r for _, r in sorted(self.versions.get(subject, {}).items()) if deleted or not r.deleted]

    def existing(self, subject: str, *, deleted: bool = False) -> list[SchemaRecord]:
        """Like `of`, but raise `RegistryError` if the subject has no versions."""
        found = self.of(subject, deleted=deleted)
        if not found:
            raise subject_not_found(subject)
        return found

    def version(self, subject: str, version: int, *, deleted: bool = False) -> SchemaRecord:
        """Return one version, or raise `RegistryError`: 40401 for an unknown subject, 40402 for an unknown version."""
        found = self.existing(subject, deleted=deleted)
        if version == LATEST:
            return found[-1]
        for record in found:
            if record.version == version:
                return record
        raise version_not_found(version)

    def with_id(self, schema_id: int, subject: str = "") -> list[SchemaRecord]:
        """Return all versions with this id, or raise `RegistryError`. Deleted ones count, to keep data readable.

        The id is looked up in the context of `subject`. If that is the default context and has no such id, another
        context is used in which the subject has it: consumers do not know the context of a topic's schemas.
        """
        context, name = split(subject)
        if found := self.using_id(schema_id, context):
            return found
        for other in sorted(self.contexts) if name and context == DEFAULT_CONTEXT else ():
            found = self.using_id(schema_id, other)
            if any(record.subject == qualify(name, other) for record in found):
                return found
        raise schema_not_found(schema_id)

    def using_id(self, schema_id: int, context: str) -> list[SchemaRecord]:
        return self._indexed(self._by_id.get((context, schema_id), ()))

    def with_text(self, text: str, context: str) -> list[SchemaRecord]:
        return [r for r in self._indexed(self._by_text.get(text, ())) if context_of(r.subject) == context]

    def with_guid(self, guid: str) -> list[SchemaRecord]:
        if found := self._indexed(self._by_guid.get(guid.lower(), ())):
            return found
        raise schema_not_found(guid)

    def referring_to(self, subject: str, version: int, *, deleted: bool = False) -> list[SchemaRecord]:
        return [
            record
            for versions in self.versions.values()
            for record in versions.values()
            if record.references and (deleted or not record.deleted)
            if any(r.version == version and _target(r, record.subject) == subject for r in record.references)
        ]

    def config(self, subject: str | None) -> dict[str, Any]:
        """Return the settings in effect for a subject, with those that it inherits."""
        found: dict[str, Any] = {"compatibilityLevel": self.defaults.level}
        found |= {} if self.defaults.validates_new_schemas else {"validateNewSchemas": False}
        for scope in reversed(scopes(subject)):
            found |= {key: value for key, value in self.configs.get(scope, {}).items() if value is not None}
        return found

    def mode(self, subject: str | None) -> str:
        found = [self.modes[scope] for scope in scopes(subject) if scope in self.modes]
        if "READONLY_OVERRIDE" in (*found, self.modes.get(None)):
            return "READONLY_OVERRIDE"
        return found[0] if found else DEFAULT_MODE

    def follow_alias(self, subject: str) -> str:
        """Return the subject for which this one is an alias, or else this one."""
        alias = self.configs.get(subject, {}).get("alias")
        return qualify(str(alias), context_of(subject)) if alias else subject

    def parsed(self, subject: str, schema_type: str, text: str, references: Iterable[SchemaReference]) -> ParsedSchema:
        """Parse a subject's schema. Raise `RegistryError` 42201 if it is invalid or has an unregistered reference."""
        if schema_type not in FORMATS:
            raise invalid_schema(f"Invalid schema type {schema_type}: the supported types are {', '.join(FORMATS)}")
        texts: dict[str, str] = {}
        self._collect(subject, references, texts, ())
        try:
            return _parse(schema_type, text, tuple(texts.items()))
        except SchemaError as error:
            raise invalid_schema(f"Invalid schema of type {schema_type}: {error}") from error

    def resolve_latest(self, subject: str, references: Iterable[SchemaReference]) -> tuple[SchemaReference, ...]:
        """Resolve "latest" (-1) to the current version, so that a stored reference never changes its meaning."""
        return tuple(replace(r, version=self._referred(r, subject).version) for r in references)

    def _referred(self, reference: SchemaReference, subject: str) -> SchemaRecord:
        try:
            return self.version(_target(reference, subject), reference.version, deleted=reference.version != LATEST)
        except RegistryError as error:
            raise invalid_schema(f"no schema reference {reference.name}: {error.message}") from error

    def _collect(
        self, subject: str, references: Iterable[SchemaReference], texts: dict[str, str], above: tuple[str, ...]
    ) -> None:
        for reference in references:
            if reference.name in texts or reference.name in above:
                continue
            record = self._referred(reference, subject)
            self._collect(record.subject, record.references, texts, (*above, reference.name))
            texts[reference.name] = record.schema

    def parsed_record(self, record: SchemaRecord) -> ParsedSchema:
        return self.parsed(record.subject, record.schema_type, record.schema, record.references)


def _target(reference: SchemaReference, subject: str) -> str:
    """Return the subject that a reference names. By default, it is in the context of the referring `subject`."""
    return qualify(reference.subject, context_of(subject))
