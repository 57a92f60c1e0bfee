"""Records of the schemas topic: JSON keys and values in Confluent's format."""

from __future__ import annotations

import hashlib
import json
import uuid
from dataclasses import dataclass, field, replace
from typing import Any, Final

DELETE_SUBJECT: Final = "DELETE_SUBJECT"
CLEAR_SUBJECT: Final = "CLEAR_SUBJECT"
SCHEMA: Final = "SCHEMA"
CONFIG: Final = "CONFIG"
MODE: Final = "MODE"
CONTEXT: Final = "CONTEXT"
NOOP: Final = "NOOP"
MAGIC: Final = {SCHEMA: 1}
"""The key format version by key type. The default is 0."""


def to_json(value: object) -> str:
    """Serialize to compact JSON without escaping non-ASCII characters."""
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False)


def from_json(text: str | bytes) -> Any:
    """Parse JSON, accepting only values that can be serialized again.

    Raises:
        ValueError: The JSON is invalid, has a number outside the range of a double or a lone surrogate, or is nested
            too deeply.
    """
    try:
        value = json.loads(text)
        json.dumps(value, ensure_ascii=False, allow_nan=False).encode()
    except RecursionError as error:
        raise ValueError("nested too deeply") from error
    return value


def encode_key(keytype: str, subject: str | None = None, version: int | None = None) -> bytes:
    """Encode a record key. The field order is fixed because compaction compares keys as bytes."""
    key: dict[str, object] = {"keytype": keytype}
    if subject is not None:
        key["subject"] = subject
    if version is not None:
        key["version"] = version
    return to_json(key | {"magic": MAGIC.get(keytype, 0)}).encode()


def encode_context(context: str) -> tuple[bytes, bytes]:
    """Return the key and value of the record that creates a context."""
    value = {"tenant": "default", "context": context}
    return to_json({"keytype": CONTEXT} | value | {"magic": 0}).encode(), to_json(value).encode()


@dataclass(frozen=True, slots=True)
class SchemaReference:
    """A reference to a registered schema. `name` is the name under which the referring schema imports it."""

    name: str
    subject: str
    version: int

    def to_dict(self) -> dict[str, object]:
        return {"name": self.name, "subject": self.subject, "version": self.version}


@dataclass(frozen=True, slots=True)
class SchemaRecord:
    """One version of a subject."""

    subject: str
    version: int
    id: int
    schema: str
    schema_type: str = "AVRO"
    references: tuple[SchemaReference, ...] = ()
    deleted: bool = False
    extra: dict[str, Any] = field(default_factory=dict)
    """Other fields of the value, such as metadata and rule sets. They are stored and returned unchanged."""
    stored_guid: str | None = None
    """The GUID that another registry assigned."""

    @property
    def guid(self) -> str:
        """The stored GUID, or else a digest of the schema, which is the same in every registry."""
        if self.stored_guid:
            return self.stored_guid
        digest = hashlib.md5(self.schema.encode(), usedforsecurity=False)
        for reference in self.references:
            digest.update(f"{reference.name}{reference.subject}".encode())
            digest.update(reference.version.to_bytes(4, "big", signed=True))
        for name in ("metadata", "ruleSet"):
            if name in self.extra:
                digest.update(b"\x01" + json.dumps(self.extra[name], sort_keys=True).encode())
        return str(uuid.UUID(bytes=digest.digest()))

    @classmethod
    def from_dict(cls, value: dict[str, Any]) -> SchemaRecord:
        known = {
            "subject",
            "version",
            "id",
            "schema",
            "schemaType",
            "references",
            "deleted",
            "md5",
            "guid",
            "ts",
            "offset",
        }
        return cls(
            subject=value["subject"],
            version=value["version"],
            id=value["id"],
            schema=value["schema"],
            schema_type=value.get("schemaType") or "AVRO",
            references=tuple(
                SchemaReference(r["name"], r["subject"], r["version"]) for r in value.get("references") or ()
            ),
            deleted=bool(value.get("deleted")),
            extra={k: v for k, v in value.items() if k not in known and v is not None},
            stored_guid=value.get("guid"),
        )

    def encode(self) -> tuple[bytes, bytes]:
        """Return the record's key and value."""
        value: dict[str, object] = {"subject": self.subject, "version": self.version, "id": self.id}
        if self.stored_guid:
            value["guid"] = self.stored_guid
        if self.schema_type != "AVRO":
            value["schemaType"] = self.schema_type
        if self.references:
            value["references"] = [r.to_dict() for r in self.references]
        value |= self.extra
        value |= {"schema": self.schema, "deleted": self.deleted}
        return encode_key(SCHEMA, self.subject, self.version), to_json(value).encode()

    def as_deleted(self) -> SchemaRecord:
        return replace(self, deleted=True)
