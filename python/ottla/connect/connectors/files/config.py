"""The settings common to all file sinks, and the mapping from records to directories."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import cache, cached_property
from importlib.util import find_spec
from itertools import takewhile
from typing import Annotated, ClassVar, Final
from zoneinfo import ZoneInfo

from ottla._schemas.logical import EPOCH
from ottla.connect.api import ConfigError, DataError, Setting, SinkRecord
from ottla.connect.connectors.templates import filled, time_of
from ottla.connect.transform.java_dates import JavaDateFormat

FORMATS: Final = ("jsonl", "json", "avro", "parquet", "csv", "txt")
_FORMAT_CLASSES: Final = {"JsonFormat": "json", "AvroFormat": "avro", "ParquetFormat": "parquet", "StringFormat": "txt"}
_TIME: Final = re.compile(r"\{time:([^{}]+)\}")
_DAY: Final = "'year'=yyyy/'month'=MM/'day'=dd"
_UNSAFE: Final = re.compile(r"^[._]|[^A-Za-z0-9._~\x80-\U0010ffff-]")
"""Hadoop, Spark and Arrow skip directories that begin with `.` or `_`."""
_NO_VALUE: Final = "__HIVE_DEFAULT_PARTITION__"
_date_format: Final = cache(JavaDateFormat)


FORMAT: Final = Setting("The file format. json and jsonl both write one line per record.", choices=FORMATS)
NULL_VALUES: Final = Setting("How to handle a tombstone.", choices=("write", "ignore", "fail"), any_case=True)
EXTRACTOR: Final = Setting(
    "The source of the times in path. If it is not set: timestamp.field, or else the record timestamp.",
    choices=("Wallclock", "Record", "RecordField"),
)


def _escaped(text: str) -> str:
    """Escape a value for use in a directory name, so that it cannot traverse or hide directories.

    Non-ASCII characters stay, because Hive and Spark read each `%XX` as one character, not as a byte of UTF-8.
    """
    return _UNSAFE.sub(lambda found: f"%{ord(found[0]):02X}", text) or _NO_VALUE


@dataclass(frozen=True, kw_only=True)
class FilesConfig:
    is_compatible: ClassVar[bool] = False
    """Whether JSON has dates and times as numbers, as in Confluent's connectors."""
    unsupported: ClassVar[Mapping[str, tuple[str, ...]]] = {
        "avro.codec": ("deflate",),
        "directory.delim": ("/",),
        "file.delim": ("+",),
        "filename.offset.zero.pad.width": ("10",),
        "hadoop.conf.dir": (),
        "hdfs.authentication.kerberos": ("false",),
        "hive.integration": ("false",),
        "json.decimal.format": ("NUMERIC",),
        "parquet.codec": ("snappy",),
        "s3.acl.canned": (),
        "s3.compression.type": ("none",),
        "s3.credentials.provider.class": ("com.amazonaws.auth.DefaultAWSCredentialsProviderChain",),
        "s3.object.tagging": ("false",),
        "s3.proxy.url": (),
        "s3.schema.partition.affix.type": ("NONE",),
        "s3.wan.mode": ("false",),
        "schema.compatibility": ("NONE",),
        "store.kafka.headers": ("false",),
        "store.kafka.keys": ("false",),
        "topic.capture.groups.regex": (),
    }

    format: Annotated[str, FORMAT] = "jsonl"
    path: Annotated[
        str, Setting("A record's directory, with `{topic}`, `{partition}`, `{value.FIELD}`, `{time:yyyy-MM-dd}`.")
    ] = "{topic}/partition={partition}"
    timestamp_field: Annotated[str | None, Setting("The field with the time. Default: the record timestamp.")] = None
    timezone: Annotated[str, Setting("The time zone of the times in path.")] = "UTC"
    flush_size: Annotated[int, Setting("Number of records at which a partition's files are finished.", minimum=1)] = (
        100_000
    )
    max_bytes: Annotated[int, Setting("Number of buffered bytes per task at which files are finished.", minimum=1)] = (
        64 << 20
    )
    max_age_ms: Annotated[int, Setting("Age at which a file is finished.", minimum=1)] = 60_000
    writer_name: Annotated[
        str | None, Setting("The name under which offsets are stored with the files. Default: the connector's name.")
    ] = None
    on_other_writer: Annotated[
        str,
        Setting("The response if another connector writes the topic into the folder.", choices=("fail", "continue")),
    ] = "fail"
    # The settings of Confluent's connectors.
    behavior_on_null_values: Annotated[str, NULL_VALUES] = "write"
    timestamp_extractor: Annotated[str | None, EXTRACTOR] = None
    format_class: Annotated[str | None, Setting("Confluent's name for format.")] = None
    partitioner_class: Annotated[str | None, Setting("One of Confluent's partitioners, instead of path.")] = None
    partition_field_name: Annotated[tuple[str, ...], Setting("The fields of the FieldPartitioner.")] = ()
    path_format: Annotated[str, Setting("The date pattern of the TimeBasedPartitioner.")] = _DAY
    partition_duration_ms: Annotated[int, Setting("Times are rounded down to multiples of this.")] = -1
    rotate_interval_ms: Annotated[int, Setting("Overrides max.age.ms if positive.")] = -1
    rotate_schedule_interval_ms: Annotated[int, Setting("Overrides max.age.ms if positive.")] = -1

    def __post_init__(self) -> None:
        if self.suffix == "parquet" and find_spec("pyarrow") is None:
            raise ConfigError("format", "format parquet needs pyarrow: pip install 'ottla[arrow]'")
        patterns = _TIME.findall(self.template)
        blank = SinkRecord(topic="", value=None, offset=0, original_topic="", original_partition=0)
        if "{" in filled(_TIME.sub("", self.template), blank) or ".." in self.template.split("/"):
            raise ConfigError("path", "path may hold {topic}, {partition}, {key}, {value.FIELD} and {time:PATTERN}")
        try:
            for pattern in patterns:
                _date_format(pattern)
        except ValueError as error:
            raise ConfigError("path", f"path or path.format: {error}") from None
        try:
            if self.timezone != "UTC":
                ZoneInfo(self.timezone)
        except (KeyError, ValueError):
            raise ConfigError("timezone", f"timezone {self.timezone} is unknown: use a name like Asia/Seoul") from None

    @cached_property
    def suffix(self) -> str:
        """The file format, from `format.class` or `format`."""
        if self.format_class is None:
            return self.format
        if found := _FORMAT_CLASSES.get(self.format_class.rpartition(".")[2]):
            return found
        raise ConfigError("format.class", f"format.class must end in one of {', '.join(_FORMAT_CLASSES)}")

    @cached_property
    def age_ms(self) -> int:
        intervals = self.rotate_interval_ms, self.rotate_schedule_interval_ms
        return min((ms for ms in intervals if ms > 0), default=self.max_age_ms)

    @cached_property
    def template(self) -> str:
        if self.partitioner_class is None:
            return self.path
        known = {
            "DefaultPartitioner": "partition={partition}",
            "FieldPartitioner": "/".join(f"{name}={{value.{name}}}" for name in self.partition_field_name),
            "TimeBasedPartitioner": f"{{time:{self.path_format}}}",
            "DailyPartitioner": f"{{time:{_DAY}}}",
            "HourlyPartitioner": f"{{time:{_DAY}/'hour'=HH}}",
        }
        if found := known.get(self.partitioner_class.rpartition(".")[2]):
            return "{topic}/" + found
        text = f"partitioner.class must end in one of {', '.join(known)}; FieldPartitioner needs partition.field.name"
        raise ConfigError("partitioner.class", text)

    def folder_of(self, topic: str) -> str:
        """Return the deepest directory that has all files of a topic, relative to the sink's root."""
        parts = self.template.replace("{topic}", _escaped(topic)).split("/")
        return "/".join(part for part in takewhile(lambda part: "{" not in part, parts) if part not in ("", "."))

    def _time_of(self, record: SinkRecord) -> datetime:
        if self.timestamp_extractor == "Wallclock":
            return datetime.now(UTC)
        if self.timestamp_extractor == "RecordField":
            return time_of(record, self.timestamp_field or "timestamp")
        return time_of(record, None if self.timestamp_extractor else self.timestamp_field)

    def directory_of(self, record: SinkRecord) -> str:
        """Return the record's directory relative to the sink's root.

        Raises:
            DataError: The record's time or the resulting path is invalid.
        """
        path = filled(self.template, record, _escaped)
        if "{" in path:
            zone = UTC if self.timezone == "UTC" else ZoneInfo(self.timezone)
            try:
                local = self._time_of(record).astimezone(zone).replace(tzinfo=UTC)
                local -= (local - EPOCH) % timedelta(milliseconds=max(1, self.partition_duration_ms))
            except OverflowError:
                raise DataError(f"the record's time is not between the years 1 and 9999 in {self.timezone}") from None
            path = _TIME.sub(lambda found: _date_format(found[1]).format(local), path)
        if ".." in path.split("/"):  # a time pattern can hold literal text
            raise DataError(
                f"path gives this record the directory {path}, which is outside the sink's root: remove the .."
            )
        if (size_bytes := len(path.encode())) > 255:
            raise DataError(f"path gives this record a directory of {size_bytes} bytes; the limit is 255")
        return path.strip("/")
