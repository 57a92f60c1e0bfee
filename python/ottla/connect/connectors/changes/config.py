"""The settings common to the CDC sources, with Debezium's names."""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import cache
from typing import Annotated

from ottla._common.expressions import InvalidExpression, Pattern
from ottla.connect.api import Json, Setting
from ottla.connect.connectors.changes.envelope import TableId
from ottla.connect.connectors.changes.types import Modes

_MASK = "use column.exclude.list, or the transforms ExtractNewRecordState and MaskField"
_DROP = "drop the fields with the transforms ExtractNewRecordState (MongoDB: ExtractNewDocumentState) and ReplaceField"
_FILTER = "exclude the whole table, or drop the records with ottla.SqlTransform or ottla.PythonTransform"


@cache
def _pattern(text: str) -> Pattern:
    parts = (part.strip().replace(r"\,", ",") for part in re.split(r"(?<!\\),(?!\d*\})", text))  # not in `{1,3}`
    return Pattern("|".join(f"(?:{part})" for part in parts), flags="i")


def _check_names(text: str) -> str | None:
    try:
        _pattern(text)
    except InvalidExpression as error:
        return f"Not a list of regular expressions: {error}"
    return None


def names(what: str) -> Setting:
    """Create the setting for an include or exclude list."""
    how = "Comma-separated regular expressions, each matched against the whole name."
    return Setting(f"{what}. {how}", group="Tables", check=_check_names)


def plain_names(listed: str | None) -> list[str]:
    """Return the entries of an include list that are literal names rather than patterns."""
    entries = (re.sub(r"\\\.|\[\.]", ".", entry.strip()) for entry in (listed or "").split(","))
    return [entry for entry in entries if re.fullmatch(r"[\w-]+(\.[\w-]+)?", entry)]


def is_listed(name: str, include: str | None, exclude: str | None) -> bool:
    if include and not _pattern(include).fullmatch(name):
        return False
    return not (exclude and _pattern(exclude).fullmatch(name))


@dataclass(frozen=True, kw_only=True)
class ChangesConfig:
    refused = (
        (r"column\.(mask\.hash|mask\..*|truncate\..*)", _MASK),  # the name of a hash setting ends in its secret salt
        (r"(field|column)\.(in|ex)clude\.list$", _DROP),
        (r"cursor\.pipeline$|skipped\.operations$", _FILTER),
        (
            r"(database|schema|table|collection|column|field)\.(black|white)list$",
            "use *.exclude.list or *.include.list",
        ),
        (r"snapshot\.(select\.statement|collection\.filter)\.overrides$|snapshot\.include\.collection\.list$", _FILTER),
        (r"gtid\.source\.(in|ex)cludes$|log\.mining\.(username|clientid)\.(in|ex)clude\.list$", _FILTER),
    )
    topic_prefix: Annotated[str, Setting("A name for this server. Topics are named PREFIX.DATABASE.TABLE.")]
    snapshot_mode: Annotated[
        str,
        Setting(
            "initial: take a snapshot, then stream changes. initial_only: snapshot only. no_data (never, schema_only): "
            "changes only. when_needed: take a new snapshot if the server's log no longer has the stored position. "
            "always: take a snapshot at every startup.",
            choices=("initial", "initial_only", "no_data", "never", "schema_only", "when_needed", "always"),
        ),
    ] = "initial"
    max_batch_size: Annotated[int, Setting("Approximate maximum number of records per poll.", minimum=1)] = 2048
    tombstones_on_delete: Annotated[bool, Setting("Write a tombstone after each deletion.")] = True

    @property
    def partition(self) -> Json:
        return {"server": self.topic_prefix}

    @property
    def takes_snapshot(self) -> bool:
        return self.snapshot_mode not in ("no_data", "never", "schema_only")


@dataclass(frozen=True, kw_only=True)
class TablesConfig(ChangesConfig):
    table_include_list: Annotated[str | None, names("The tables to read, as SCHEMA.TABLE")] = None
    table_exclude_list: Annotated[str | None, names("The tables to exclude, as SCHEMA.TABLE")] = None
    column_include_list: Annotated[str | None, names("The columns to read, as SCHEMA.TABLE.COLUMN")] = None
    column_exclude_list: Annotated[str | None, names("The columns to exclude, as SCHEMA.TABLE.COLUMN")] = None
    skipped_operations: Annotated[
        tuple[str, ...],
        Setting("Operations to skip: create, update, delete, truncate.", choices=("c", "u", "d", "t", "none")),
    ] = ("t",)
    decimal_handling_mode: Annotated[
        str, Setting("How decimals are written.", choices=("precise", "double", "string"))
    ] = "precise"
    time_precision_mode: Annotated[
        str,
        Setting(
            "How dates and times are written: as Debezium's types, as Connect's types, or as strings.",
            choices=("adaptive", "adaptive_time_microseconds", "connect", "isostring"),
        ),
    ] = "adaptive"

    @property
    def modes(self) -> Modes:
        return Modes(self.decimal_handling_mode, self.time_precision_mode)

    def wants(self, table: TableId) -> bool:
        return is_listed(str(table), self.table_include_list, self.table_exclude_list)

    def wants_column(self, table: TableId, column: str) -> bool:
        return is_listed(f"{table}.{column}", self.column_include_list, self.column_exclude_list)
