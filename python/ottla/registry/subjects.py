"""The registry's in-memory state, built by replaying the schemas topic."""

from __future__ import annotations

import hashlib
import json
import re
import uuid
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import Any, Final

from ottla.registry.errors import (
    RegistryError,
    invalid_schema,
    schema_not_found,
    subject_not_found,
    version_not_found,
)
from ottla.registry.formats import FORMATS
from ottla.registry.formats.base import ParsedSchema, SchemaError
from ottla.registry.records import CLEAR_SUBJECT, CONFIG, DELETE_SUBJECT, MODE, SCHEMA, SchemaRecord, SchemaReference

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


@dataclass(slots=True)
class Subjects:
    """The versions and settings of all subjects. The subject None holds the global settings."""

    versions: dict[str, dict[int, SchemaRecord]] = field(default_factory=dict)
    configs: dict[str | None, dict[str, Any]] = field(default_factory=dict)
    modes: dict[str | None, str] = field(default_factory=dict)
    max_id: int = 0
    warnings: list[str] = field(default_factory=list)
    """Messages about records that could not be parsed, for the log."""

    def replay(self, key: bytes | None, value: bytes | None) -> None:
        """Apply a record of the topic. An invalid record is skipped and reported in `warnings`."""
        try:
            fields = json.loads(key or b"")
            content = None if value is None else json.loads(value)
            self._apply(fields["keytype"], fields, content)
        except (ValueError, KeyError, TypeError, AttributeError, RecursionError) as error:
            self.warnings.append(f"skipped an invalid record of the schemas topic: {error!r}, key {key!r}")

    def _apply(self, keytype: str, key: dict[str, Any], value: dict[str, Any] | None) -> None:
        subject = key.get("subject")
        if keytype == SCHEMA:
            if value is None:
                versions = self.versions.get(key["subject"], {})
                versions.pop(key["version"], None)
                if not versions:
                    self.versions.pop(key["subject"], None)
            else:
                record = SchemaRecord.from_dict(value)
                self.versions.setdefault(record.subject, {})[record.version] = record
                self.max_id = max(self.max_id, record.id)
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
            for name in [n for n in self.versions if subject in (None, n)]:
                del self.versions[name]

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

    def with_id(self, schema_id: int) -> list[SchemaRecord]:
        """Return all versions with this id, or raise `RegistryError`. Deleted ones count, to keep data readable."""
        found = [r for r in self.records(deleted=True) if r.id == schema_id]
        if not found:
            raise schema_not_found(schema_id)
        return found

    def with_guid(self, guid: str) -> SchemaRecord:
        for record in self.records(deleted=True):
            if guid_of(record) == guid.lower():
                return record
        raise schema_not_found(guid)

    def referring_to(self, subject: str, version: int, *, deleted: bool = False) -> list[SchemaRecord]:
        return [
            r
            for r in self.records(deleted=deleted)
            if any((x.subject, x.version) == (subject, version) for x in r.references)
        ]

    def level(self, subject: str) -> str:
        for scope in (subject, None):
            if (found := self.configs.get(scope, {}).get("compatibilityLevel")) is not None:
                return str(found)
        return DEFAULT_LEVEL

    def normalizes(self, subject: str) -> bool:
        for scope in (subject, None):
            if (found := self.configs.get(scope, {}).get("normalize")) is not None:
                return bool(found)
        return False

    def mode(self, subject: str) -> str:
        everywhere = self.modes.get(None, DEFAULT_MODE)
        return everywhere if everywhere == "READONLY_OVERRIDE" else self.modes.get(subject, everywhere)

    def parsed(self, schema_type: str, text: str, references: Iterable[SchemaReference]) -> ParsedSchema:
        """Parse a schema. Raise `RegistryError` 42201 if it is invalid or has an unregistered reference."""
        if schema_type not in FORMATS:
            raise invalid_schema(f"Invalid schema type {schema_type}: the supported types are {', '.join(FORMATS)}")
        texts: dict[str, str] = {}
        self._collect(references, texts, ())
        try:
            return _parse(schema_type, text, tuple(texts.items()))
        except SchemaError as error:
            raise invalid_schema(f"Invalid schema of type {schema_type}: {error}") from error

    def resolve_latest(self, references: Iterable[SchemaReference]) -> tuple[SchemaReference, ...]:
        """Resolve "latest" (-1) to the current version, so that a stored reference never changes its meaning."""
        return tuple(replace(r, version=self._referred(r).version) if r.version == LATEST else r for r in references)

    def _referred(self, reference: SchemaReference) -> SchemaRecord:
        try:
            return self.version(reference.subject, reference.version, deleted=reference.version != LATEST)
        except RegistryError as error:
            raise invalid_schema(f"no schema reference {reference.name}: {error.message}") from error

    def _collect(self, references: Iterable[SchemaReference], texts: dict[str, str], above: tuple[str, ...]) -> None:
        for reference in references:
            if reference.name in texts or reference.name in above:
                continue
            record = self._referred(reference)
            self._collect(record.references, texts, (*above, reference.name))
            texts[reference.name] = record.schema

    def parsed_record(self, record: SchemaRecord) -> ParsedSchema:
        return self.parsed(record.schema_type, record.schema, record.references)


def guid_of(record: SchemaRecord) -> str:
    """Return the schema's GUID: a digest of its text and references, which is the same in every registry."""
    digest = hashlib.md5(record.schema.encode(), usedforsecurity=False)
    for reference in record.references:
        digest.update(
            reference.name.encode() + reference.subject.encode() + reference.version.to_bytes(4, "big", signed=True)
        )
    for name in ("metadata", "ruleSet"):
        if name in record.extra:
            digest.update(b"\x01" + json.dumps(record.extra[name], sort_keys=True).encode())
    return str(uuid.UUID(bytes=digest.digest()))
