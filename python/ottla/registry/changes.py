"""Write operations. Each function validates a request and returns the records to write and the response."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

from ottla.registry.errors import (
    RegistryError,
    incompatible_schema,
    invalid_schema,
    not_permitted,
    schema_not_found,
    subject_not_found,
)
from ottla.registry.formats.base import ParsedSchema
from ottla.registry.records import (
    CONFIG,
    DELETE_SUBJECT,
    MODE,
    SCHEMA,
    SchemaRecord,
    SchemaReference,
    encode_key,
    to_json,
)
from ottla.registry.subjects import VERSION_MAX, Subjects, parse_version

LEVELS: Final = ("NONE", "BACKWARD", "BACKWARD_TRANSITIVE", "FORWARD", "FORWARD_TRANSITIVE", "FULL", "FULL_TRANSITIVE")
MODES: Final = ("READWRITE", "READONLY", "READONLY_OVERRIDE", "IMPORT", "FORWARD")
IMPORTING: Final = ("IMPORT", "FORWARD")

Records = list[tuple[bytes, bytes | None]]


@dataclass(frozen=True, slots=True)
class Change:
    """Records to write together and in order, and the response to send after they are written."""

    response: Any
    records: Records = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class SchemaRequest:
    """A schema as clients send it."""

    schema: str
    schema_type: str = "AVRO"
    references: tuple[SchemaReference, ...] = ()
    id: int = -1
    version: int = 0
    extra: dict[str, Any] = field(default_factory=dict)

    @classmethod
    def from_dict(cls, body: object) -> SchemaRequest:
        if not isinstance(body, dict) or not isinstance(body.get("schema"), str) or not body["schema"].strip():
            raise invalid_schema("Empty schema")
        try:
            references = tuple(
                SchemaReference(str(r["name"]), str(r["subject"]), _int32(r["version"]))
                for r in body.get("references") or ()
            )
            return cls(
                schema=body["schema"],
                schema_type=str(body.get("schemaType") or "AVRO").upper(),
                references=references,
                id=_int32(-1 if body.get("id") is None else body["id"]),
                version=_int32(body.get("version") or 0),
                extra={k: body[k] for k in ("metadata", "ruleSet") if body.get(k)},
            )
        except (KeyError, TypeError, ValueError) as error:
            raise RegistryError(422, f"Invalid request: {error!r}") from error


def _int32(value: Any) -> int:
    """Parse a 32-bit integer, the size of a schema id on the wire. Raise ValueError or TypeError if invalid."""
    number = int(value)
    if abs(number) > VERSION_MAX:
        raise ValueError(f"{number} exceeds 2^31-1")
    return number


def _text(parsed: ParsedSchema, normalize: bool) -> str:
    return parsed.normalized if normalize else parsed.canonical


def lookup(
    state: Subjects, subject: str, request: SchemaRequest, *, normalize: bool = False, deleted: bool = False
) -> SchemaRecord:
    """Return the version of the subject that has this schema, or raise `RegistryError`."""
    versions = state.existing(subject, deleted=deleted)
    request = replace(request, references=state.resolve_latest(request.references))
    parsed = state.parsed(request.schema_type, request.schema, request.references)
    found = _same(state, versions, request, parsed, normalize=normalize or state.normalizes(subject))
    if found is None:
        raise schema_not_found()
    return found


def _same(
    state: Subjects, versions: Sequence[SchemaRecord], request: SchemaRequest, parsed: ParsedSchema, *, normalize: bool
) -> SchemaRecord | None:
    wanted = _text(parsed, normalize)
    for record in reversed(versions):
        alike = (record.schema_type, record.references) == (request.schema_type, request.references)
        alike = alike and all(record.extra.get(k) == v for k, v in request.extra.items())
        if alike and (record.schema == wanted or _text(state.parsed_record(record), normalize) == wanted):
            return record
    return None


def incompatibilities(
    state: Subjects, subject: str, request: SchemaRequest, versions: Sequence[SchemaRecord]
) -> list[str]:
    """Return the reasons why the schema is incompatible with `versions` at the subject's compatibility level."""
    parsed = state.parsed(request.schema_type, request.schema, request.references)
    level = state.level(subject)
    if level == "NONE" or not versions:
        return []
    found: list[str] = []
    for record in reversed(versions if level.endswith("_TRANSITIVE") else versions[-1:]):
        if record.schema_type != request.schema_type:
            found.append(f"version {record.version} is of type {record.schema_type}, not {request.schema_type}")
            continue
        before = state.parsed_record(record)
        if level.startswith(("BACKWARD", "FULL")):
            found += [f"cannot read version {record.version}: {why}" for why in parsed.cannot_read(before)]
        if level.startswith(("FORWARD", "FULL")):
            found += [f"version {record.version} cannot read it: {why}" for why in before.cannot_read(parsed)]
    return [*found, f"compatibility level of {subject}: {level}"] if found else []


def register(state: Subjects, subject: str, request: SchemaRequest, *, normalize: bool = False) -> Change:
    """Register the schema under the subject, unless it is already registered. The response is its record."""
    mode = state.mode(subject)
    importing = mode in IMPORTING
    if mode.startswith("READONLY") or (request.id >= 0 and not importing):
        wanted = "import" if request.id >= 0 else "read-write"
        raise not_permitted(f"Subject {subject} is not in {wanted} mode")
    normalize = normalize or state.normalizes(subject)
    request = replace(request, references=state.resolve_latest(request.references))
    parsed = state.parsed(request.schema_type, request.schema, request.references)
    versions = state.of(subject)
    same = _same(state, versions, request, parsed, normalize=normalize)
    if same is not None and request.version in (0, same.version) and request.id in (-1, same.id):
        return Change(same)
    if not importing and (problems := incompatibilities(state, subject, request, versions)):
        raise incompatible_schema(problems)
    everything = state.of(subject, deleted=True)
    next_version = everything[-1].version + 1 if everything else 1
    if request.version not in (0, next_version) and not importing:
        raise invalid_schema("Version is not one more than previous version")
    record = SchemaRecord(
        subject=subject,
        version=request.version or next_version,
        id=request.id if request.id >= 0 else _id_of(state, request, parsed, normalize=normalize),
        schema=_text(parsed, normalize),
        schema_type=request.schema_type,
        references=request.references,
        extra=request.extra,
    )
    if request.id >= 0:
        others = [r for r in state.records(deleted=True) if r.id == request.id]
        if others and others[0].schema != record.schema:
            raise RegistryError(42205, f"Overwrite new schema with id {request.id} is not permitted.")
    replaced: Records = [
        (encode_key(SCHEMA, subject, r.version), None)
        for r in everything
        if r.deleted and r.id == record.id and not state.referring_to(subject, r.version, deleted=True)
    ]
    return Change(record, [*replaced, record.encode()])


def _id_of(state: Subjects, request: SchemaRequest, parsed: ParsedSchema, *, normalize: bool) -> int:
    """Return the schema's existing id, which is the same in all subjects, or a new id."""
    wanted = _text(parsed, normalize), request.schema_type, request.references, request.extra
    for record in state.records(deleted=True):
        if (record.schema, record.schema_type, record.references, record.extra) == wanted:
            return record.id
    return state.max_id + 1


def _may_write(state: Subjects, subject: str) -> None:
    if state.mode(subject).startswith("READONLY"):
        raise not_permitted(f"Subject {subject} is in read-only mode")


def delete_version(state: Subjects, subject: str, version: int, *, permanent: bool = False) -> Change:
    """Delete a version. A soft delete keeps it readable by id, and must precede a permanent delete."""
    _may_write(state, subject)
    if not state.of(subject, deleted=True):
        raise subject_not_found(subject)
    record = state.version(subject, version, deleted=True)
    if permanent and not record.deleted:
        text = f"Subject '{subject}' Version {record.version} was not deleted first before being permanently deleted"
        raise RegistryError(40407, text)
    if record.deleted and not permanent:
        text = f"Subject '{subject}' Version {record.version} was soft deleted.Set permanent=true to delete permanently"
        raise RegistryError(40406, text)
    _reject_if_referenced(state, [record], permanent=permanent)
    if not permanent:
        return Change(record.version, [record.as_deleted().encode()])
    records: Records = [(encode_key(SCHEMA, subject, record.version), None)]
    last = len(state.of(subject, deleted=True)) == 1
    return Change(record.version, records + (_delete_settings(state, subject) if last else []))


def delete_subject(state: Subjects, subject: str, *, permanent: bool = False) -> Change:
    """Delete a subject. The response lists the deleted versions."""
    _may_write(state, subject)
    everything = state.of(subject, deleted=True)
    if not everything:
        raise subject_not_found(subject)
    alive = state.of(subject)
    if permanent and alive:
        raise RegistryError(40405, f"Subject '{subject}' was not deleted first before being permanently deleted")
    if not permanent and not alive:
        raise RegistryError(40404, f"Subject '{subject}' was soft deleted.Set permanent=true to delete permanently")
    gone = everything if permanent else alive
    _reject_if_referenced(state, gone, permanent=permanent, within=subject)
    if permanent:
        records: Records = [(encode_key(SCHEMA, subject, r.version), None) for r in reversed(gone)]
        records += _delete_settings(state, subject)
    else:
        value = to_json({"subject": subject, "version": gone[-1].version}).encode()
        records = [(encode_key(DELETE_SUBJECT, subject), value)]
    return Change([r.version for r in gone], records)


def _reject_if_referenced(
    state: Subjects, records: Sequence[SchemaRecord], *, permanent: bool, within: str | None = None
) -> None:
    for record in records:
        others = state.referring_to(record.subject, record.version, deleted=permanent)
        if any(r.subject != within for r in others):
            text = f"One or more references exist to the schema {record.subject} version {record.version}"
            raise RegistryError(42206, text)


def _delete_settings(state: Subjects, subject: str) -> Records:
    found: Records = [(encode_key(CONFIG, subject), None)] if subject in state.configs else []
    return found + ([(encode_key(MODE, subject), None)] if subject in state.modes else [])


def set_config(state: Subjects, subject: str | None, body: object) -> Change:
    """Update a configuration. The response echoes the request, as in Confluent's registry."""
    if not isinstance(body, dict):
        raise RegistryError(422, "Invalid request: an object was expected")
    settings = {k: v for k, v in body.items() if v is not None}
    level = settings.pop("compatibility", settings.pop("compatibilityLevel", None))
    if level is not None and str(level).upper() not in LEVELS:
        allowed = ", ".join(name.lower() for name in LEVELS)
        raise RegistryError(42203, f"Invalid compatibility level. Valid values are {allowed}")
    known = (
        "alias",
        "normalize",
        "compatibilityGroup",
        "defaultMetadata",
        "overrideMetadata",
        "defaultRuleSet",
        "overrideRuleSet",
    )
    if unknown := [k for k in settings if k not in known]:
        raise RegistryError(422, f"Unrecognized field: {unknown[0]}")
    value = state.configs.get(subject, {}) | settings
    response = dict(settings)
    if level is not None:
        value["compatibilityLevel"] = response["compatibility"] = str(level).upper()
    stored = ({} if subject is None else {"subject": subject}) | value
    return Change(response, [(encode_key(CONFIG, subject), to_json(stored).encode())])


def delete_config(state: Subjects, subject: str | None) -> Change:
    """Delete a configuration. The response is the previous value."""
    if subject not in state.configs:
        if subject is not None:
            raise subject_not_found(subject)
        return Change({"compatibilityLevel": state.level("")})
    return Change(state.configs[subject], [(encode_key(CONFIG, subject), None)])


def set_mode(state: Subjects, subject: str | None, body: object, *, force: bool = False) -> Change:
    mode = str(body.get("mode", "")).upper() if isinstance(body, dict) else ""
    if mode not in MODES:
        raise RegistryError(42204, f"Invalid mode. Valid values are {', '.join(MODES)}")
    begins_import = mode == "IMPORT" and state.mode(subject or "") != "IMPORT" and not force
    if begins_import and any(subject in (None, r.subject) for r in state.records()):
        raise not_permitted("Cannot import since found existing subjects")
    stored = ({} if subject is None else {"subject": subject}) | {"mode": mode}
    return Change({"mode": mode}, [(encode_key(MODE, subject), to_json(stored).encode())])


def delete_mode(state: Subjects, subject: str | None) -> Change:
    if subject not in state.modes:
        if subject is not None:
            raise subject_not_found(subject)
        return Change({"mode": state.mode("")})
    return Change({"mode": state.modes[subject]}, [(encode_key(MODE, subject), None)])


def test_compatibility(state: Subjects, subject: str, request: SchemaRequest, version: str | None) -> list[str]:
    """Check compatibility with one version or, if `version` is None, with those that the level selects."""
    if version is None:
        return incompatibilities(state, subject, request, state.of(subject))
    wanted = parse_version(version)
    if wanted < 0 and not state.of(subject):
        return incompatibilities(state, subject, request, [])
    return incompatibilities(state, subject, request, [state.version(subject, wanted)])
