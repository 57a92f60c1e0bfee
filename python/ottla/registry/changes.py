"""Write operations. Each function validates a request and returns the records to write and the response."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

from ottla._common.issued_ids import encode_issued_ids
from ottla.registry.contexts import DEFAULT_CONTEXT, GLOBAL_SCOPE, context_of, scopes, split
from ottla.registry.errors import (
    RegistryError,
    incompatible_schema,
    invalid_schema,
    not_permitted,
    schema_not_found,
    subject_not_found,
    version_not_found,
)
from ottla.registry.formats.base import ParsedSchema, SchemaError
from ottla.registry.records import (
    CONFIG,
    DELETE_SUBJECT,
    MODE,
    SCHEMA,
    SchemaRecord,
    SchemaReference,
    encode_context,
    encode_key,
    to_json,
)
from ottla.registry.subjects import LATEST, VERSION_MAX, Subjects, parse_version

LEVELS: Final = ("NONE", "BACKWARD", "BACKWARD_TRANSITIVE", "FORWARD", "FORWARD_TRANSITIVE", "FULL", "FULL_TRANSITIVE")
MODES: Final = ("READWRITE", "READONLY", "READONLY_OVERRIDE", "IMPORT", "FORWARD")
IMPORTING: Final = ("IMPORT", "FORWARD")
EXTRAS: Final = {"metadata": "Metadata", "ruleSet": "RuleSet"}
"""The optional parts of a version, with their names in the settings `default...` and `override...`."""
SETTINGS: Final[dict[str, type]] = {
    "alias": str,
    "normalize": bool,
    "compatibilityGroup": str,
    "validateNewSchemas": bool,
} | {when + name: dict for when in ("default", "override") for name in EXTRAS.values()}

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
        if not isinstance(body.get("references"), list | None):
            raise RegistryError(422, "Invalid request: references must be a list")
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
                extra={k: _checked_extra(body[k]) for k in EXTRAS if body.get(k) is not None},
            )
        except (KeyError, TypeError, ValueError) as error:
            raise RegistryError(422, f"Invalid request: {error!r}") from error


def _int32(value: Any) -> int:
    """Parse a 32-bit integer, the size of a schema id on the wire. Raise ValueError or TypeError if invalid."""
    number = int(value)
    if abs(number) > VERSION_MAX:
        raise ValueError(f"{number} exceeds 2^31-1")
    return number


def _checked_extra(value: Any) -> dict[str, Any]:
    if not isinstance(value, dict) or not isinstance(value.get("properties") or {}, dict):
        raise TypeError("metadata, its properties and a rule set must be objects")
    return value


def _merge(base: Any, top: Any) -> Any:
    """Merge metadata or rule sets. `top` takes precedence; rules are matched by name, and other items by value."""
    if isinstance(base, dict) and isinstance(top, dict):
        return {key: _merge(base.get(key), top.get(key)) for key in base | top}
    if isinstance(base, list) and isinstance(top, list):
        return list({to_json(i.get("name") if isinstance(i, dict) else i): i for i in [*base, *top]}.values())
    return base if top is None else top


def _effective_extra(state: Subjects, subject: str, request: SchemaRequest) -> dict[str, Any]:
    """Return a new version's metadata and rule set: the request's or the previous version's, with the subject's."""
    config, versions = state.config(subject), state.of(subject)
    found = {}
    for key, name in EXTRAS.items():
        own = request.extra.get(key, versions[-1].extra.get(key) if versions else None)
        if merged := _merge(_merge(config.get(f"default{name}"), own), config.get(f"override{name}")):
            found[key] = merged
    return found


def _text(parsed: ParsedSchema, normalize: bool) -> str:
    return parsed.normalized if normalize else parsed.canonical


def _parse(state: Subjects, subject: str, request: SchemaRequest) -> tuple[SchemaRequest, ParsedSchema]:
    request = replace(request, references=state.resolve_latest(subject, request.references))
    return request, state.parsed(subject, request.schema_type, request.schema, request.references)


def _validate(state: Subjects, subject: str, parsed: ParsedSchema, request: SchemaRequest) -> None:
    if request.schema_type == "AVRO" and state.config(subject).get("validateNewSchemas") is False:
        return
    try:
        parsed.validate()
    except SchemaError as error:
        raise invalid_schema(f"Invalid schema of type {request.schema_type}: {error}") from error


def lookup(
    state: Subjects, subject: str, request: SchemaRequest, *, normalize: bool = False, deleted: bool = False
) -> SchemaRecord:
    """Return the version of the subject that has this schema, or raise `RegistryError`."""
    found = _find(state, subject, state.existing(subject, deleted=deleted), request, normalize=normalize)
    if found is None:
        raise schema_not_found()
    return found


def registered(state: Subjects, subject: str, request: SchemaRequest, *, normalize: bool) -> SchemaRecord | None:
    """Return the version that makes a request to register unnecessary, if there is one."""
    found = _find(state, subject, state.of(subject), request, normalize=normalize)
    return found if found and request.version in (0, found.version) and request.id in (-1, found.id) else None


def _find(
    state: Subjects, subject: str, versions: Sequence[SchemaRecord], request: SchemaRequest, *, normalize: bool
) -> SchemaRecord | None:
    if not versions:
        return None
    request, parsed = _parse(state, subject, request)
    normalize = normalize or bool(state.config(subject).get("normalize"))
    wanted, effective = _text(parsed, normalize), _effective_extra(state, subject, request)
    candidates = [
        record
        for record in reversed(versions)
        if record.schema_type == request.schema_type
        and all(record.extra.get(k) in (v or None, effective.get(k)) for k, v in request.extra.items())
    ]
    for record in candidates:
        if (record.schema, record.references) == (wanted, request.references):
            return record
    for record in candidates:
        try:
            other = state.parsed_record(record)
        except RegistryError:  # stored by a registry with other rules
            continue
        if record.references == request.references and _text(other, normalize) == wanted:
            return record
        if record.references and not request.references and other.resolved == parsed.canonical:
            return record
    return None


def incompatibilities(
    state: Subjects, subject: str, request: SchemaRequest, parsed: ParsedSchema, versions: Sequence[SchemaRecord]
) -> list[str]:
    """Return the reasons why the schema is incompatible with `versions` at the subject's compatibility level."""
    config = state.config(subject)
    level = str(config["compatibilityLevel"])
    if (name := config.get("compatibilityGroup")) is not None:
        group = _property(_effective_extra(state, subject, request), name)
        versions = [record for record in versions if _property(record.extra, name) == group]
    if level == "NONE":
        return []
    found: list[str] = []
    for record in reversed(versions if level.endswith("_TRANSITIVE") else versions[-1:]):
        if record.schema_type != request.schema_type:
            found.append(f"version {record.version} is of type {record.schema_type}, not {request.schema_type}")
            continue
        try:
            before = state.parsed_record(record)
            if level.startswith(("BACKWARD", "FULL")):
                found += [f"cannot read version {record.version}: {why}" for why in parsed.cannot_read(before)]
            if level.startswith(("FORWARD", "FULL")):
                found += [f"version {record.version} cannot read it: {why}" for why in before.cannot_read(parsed)]
        except (RegistryError, SchemaError) as error:
            found.append(f"version {record.version} is invalid, so delete it or set the level to NONE: {error}")
    return [*found, f"compatibility level of {subject}: {level}"] if found else []


def _property(extra: dict[str, Any], name: str) -> object:
    return (extra.get("metadata", {}).get("properties") or {}).get(name)


def register(state: Subjects, subject: str, request: SchemaRequest, *, normalize: bool = False) -> Change:
    """Register the schema under the subject, unless it is already registered. The response is its record."""
    context, name = split(subject)
    if name in ("", "__GLOBAL", "__EMPTY") or subject.startswith(GLOBAL_SCOPE) or any(c < " " for c in subject):
        raise RegistryError(42208, f"The specified subject {subject!r} is not valid")
    if (same := registered(state, subject, request, normalize=normalize)) is not None:
        return Change(same)
    _may_write(state, subject)
    importing = request.id >= 0
    if importing != (state.mode(subject) in IMPORTING):
        raise not_permitted(f"Subject {subject} is not in {'import' if importing else 'read-write'} mode")
    request, parsed = _parse(state, subject, request)
    everything = state.of(subject, deleted=True)
    next_version = everything[-1].version + 1 if everything else 1
    if not importing:
        _validate(state, subject, parsed, request)
        if problems := incompatibilities(state, subject, request, parsed, state.of(subject)):
            raise incompatible_schema(problems)
        if request.version not in (0, LATEST, next_version):
            raise invalid_schema("Version is not one more than previous version")
    record = SchemaRecord(
        subject=subject,
        version=request.version if request.version > 0 else next_version,
        id=request.id,
        schema=_text(parsed, normalize or bool(state.config(subject).get("normalize"))),
        schema_type=request.schema_type,
        references=request.references,
        extra=request.extra if importing else _effective_extra(state, subject, request),
    )
    if importing:
        _check_import(state, record, parsed)
    else:
        record = _with_id(state, record)
    records: Records = [] if context in (DEFAULT_CONTEXT, *state.contexts) else [encode_context(context)]
    records += [
        (encode_key(SCHEMA, subject, r.version), None)
        for r in everything
        if r.deleted and r.id == record.id and not state.referring_to(subject, r.version, deleted=True)
    ]
    return Change(record, [*records, record.encode()])


def _check_import(state: Subjects, record: SchemaRecord, parsed: ParsedSchema) -> None:
    """Reject an import that would change the meaning of an id or a version."""
    for other in state.using_id(record.id, context_of(record.subject))[:1]:
        if other.schema != record.schema and state.parsed_record(other).canonical != parsed.canonical:
            raise not_permitted(f"Overwrite new schema with id {record.id} is not permitted.")
    replaced = state.versions.get(record.subject, {}).get(record.version)
    if replaced is not None and replaced.id != record.id:
        raise not_permitted(f"Version {record.version} of {record.subject} already has the id {replaced.id}")


def _with_id(state: Subjects, record: SchemaRecord) -> SchemaRecord:
    """Assign the schema's existing id, which is the same in all subjects of a context, or a new id."""
    context = context_of(record.subject)
    for other in state.with_text(record.schema, context):
        if (other.schema_type, other.references, other.extra) == (record.schema_type, record.references, record.extra):
            return replace(record, id=other.id, stored_guid=other.stored_guid)
    if state.highest_id(context) >= VERSION_MAX:
        raise not_permitted(f"The context {context} has used its highest id, {VERSION_MAX}")
    return replace(record, id=state.highest_id(context) + 1)


def skip_ids(state: Subjects, count: int) -> Records:
    """Return the records that reserve the next `count` ids of every context, also of one that is not known."""
    contexts = sorted({*state.max_ids, *state.issued_ids, ""})
    return [encode_issued_ids(state.highest_id(context) + count, context) for context in contexts]


def _may_write(state: Subjects, subject: str | None) -> None:
    if state.mode(subject).startswith("READONLY"):
        raise not_permitted(f"{f'Subject {subject}' if subject else 'The registry'} is in read-only mode")


def delete_version(state: Subjects, subject: str, version: int, *, permanent: bool = False) -> Change:
    """Delete a version. A soft delete keeps it readable by id, and must precede a permanent delete."""
    _may_write(state, subject)
    if not state.of(subject, deleted=True):
        raise subject_not_found(subject)
    record = state.version(subject, version, deleted=permanent or version != LATEST)
    if permanent and not record.deleted:
        text = f"Subject '{subject}' Version {record.version} was not deleted first before being permanently deleted"
        raise RegistryError(40407, text)
    if record.deleted and not permanent:
        text = f"Subject '{subject}' Version {record.version} was soft deleted.Set permanent=true to delete permanently"
        raise RegistryError(40406, text)
    _reject_if_referenced(state, [record], permanent=permanent)
    if not permanent:
        return Change(record.version, [record.as_deleted().encode()])
    records: Records = [*_keep_ids_issued(state, [record]), (encode_key(SCHEMA, subject, record.version), None)]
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
        records = _keep_ids_issued(state, gone)
        records += [(encode_key(SCHEMA, subject, r.version), None) for r in reversed(gone)]
        records += _delete_settings(state, subject)
    else:
        value = to_json({"subject": subject, "version": gone[-1].version}).encode()
        records = [(encode_key(DELETE_SUBJECT, subject), value)]
    return Change([r.version for r in gone], records)


def _keep_ids_issued(state: Subjects, deleted: Sequence[SchemaRecord]) -> Records:
    """Record the highest id if it is among the deleted ones. After a compaction, no other record would have it."""
    context = context_of(deleted[0].subject)
    highest_id = state.highest_id(context)
    return [encode_issued_ids(highest_id, context)] if any(record.id == highest_id for record in deleted) else []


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
    _may_write(state, subject)
    if not isinstance(body, dict):
        raise RegistryError(422, "Invalid request: an object was expected")
    settings = {k: v for k, v in body.items() if v is not None}
    level = settings.pop("compatibility", settings.pop("compatibilityLevel", None))
    if level is not None and str(level).upper() not in LEVELS:
        allowed = ", ".join(name.lower() for name in LEVELS)
        raise RegistryError(42203, f"Invalid compatibility level. Valid values are {allowed}")
    for name, setting in settings.items():
        if name not in SETTINGS:
            raise RegistryError(422, f"Unrecognized field: {name}")
        if not isinstance(setting, SETTINGS[name]) or (
            isinstance(setting, dict) and not isinstance(setting.get("properties") or {}, dict)
        ):
            raise RegistryError(422, f"Invalid value of {name}: {to_json(setting)}")
    value = state.configs.get(subject, {}) | settings
    response = dict(settings)
    if level is not None:
        value["compatibilityLevel"] = response["compatibility"] = str(level).upper()
    stored = ({} if subject is None else {"subject": subject}) | value
    return Change(response, [(encode_key(CONFIG, subject), to_json(stored).encode())])


def delete_config(state: Subjects, subject: str | None) -> Change:
    """Delete a configuration. The response is the previous value."""
    _may_write(state, subject)
    if subject not in state.configs:
        if subject is not None:
            raise subject_not_found(subject)
        return Change(state.config(None))
    return Change(state.configs[subject], [(encode_key(CONFIG, subject), None)])


def _may_change_mode(state: Subjects) -> None:
    if not state.defaults.is_mode_mutable:
        raise not_permitted("Mode changes are not allowed: the registry has mode.mutability=false")


def set_mode(state: Subjects, subject: str | None, body: object, *, force: bool = False) -> Change:
    _may_change_mode(state)
    mode = str(body.get("mode", "")).upper() if isinstance(body, dict) else ""
    if mode not in MODES:
        raise RegistryError(42204, f"Invalid mode. Valid values are {', '.join(MODES)}")
    begins_import = mode == "IMPORT" and state.mode(subject) != "IMPORT" and not force
    if begins_import and any(subject in scopes(r.subject) for r in state.records()):
        raise not_permitted("Cannot import since found existing subjects")
    stored = ({} if subject is None else {"subject": subject}) | {"mode": mode}
    return Change({"mode": mode}, [(encode_key(MODE, subject), to_json(stored).encode())])


def delete_mode(state: Subjects, subject: str | None) -> Change:
    _may_change_mode(state)
    if subject not in state.modes:
        if subject is not None:
            raise subject_not_found(subject)
        return Change({"mode": state.mode(None)})
    return Change({"mode": state.modes[subject]}, [(encode_key(MODE, subject), None)])


def delete_context(state: Subjects, context: str) -> Change:
    if context == DEFAULT_CONTEXT or any(context_of(subject) == context for subject in state.versions):
        raise RegistryError(42211, f"The context {context} is not empty: permanently delete its subjects first")
    return Change(None, [(encode_context(context)[0], None)] if context in state.contexts else [])


def test_compatibility(state: Subjects, subject: str, request: SchemaRequest, version: str | None) -> list[str]:
    """Check compatibility with one version or, if `version` is None, with those that the level selects."""
    versions = state.of(subject)
    if version is not None and ((wanted := parse_version(version)) != LATEST or versions):
        if not versions:
            raise version_not_found(wanted)  # Confluent's registry does not report a missing subject here
        versions = [state.version(subject, wanted)]
    request, parsed = _parse(state, subject, request)
    _validate(state, subject, parsed, request)
    return incompatibilities(state, subject, request, parsed, versions)
