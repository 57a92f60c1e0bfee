"""Filter, RegexRouter and TimestampRouter, which drop records or change their topic."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

from ottla.connect.api import DataError, Setting
from ottla.connect.convert.logical import timestamp_of
from ottla.connect.settings import NoConfig, parsed_by
from ottla.connect.transform import R, Transform
from ottla.connect.transform.java_dates import JavaDateFormat
from ottla.connect.transform.regex import check_regex, compile_regex, expand


class Filter(Transform[NoConfig]):
    """Drops every record that it is applied to. Use it with a predicate."""

    config_type = NoConfig

    def apply(self, record: R) -> R | None:
        return None


@dataclass(frozen=True, kw_only=True)
class RegexRouterConfig:
    regex: Annotated[str, Setting("A regular expression that must match the whole topic name.", check=check_regex)]
    replacement: Annotated[str, Setting("The new topic name. `$1` is the first capture group.")]


class RegexRouter(Transform[RegexRouterConfig]):
    """Changes a record's topic with a regular expression."""

    config_type = RegexRouterConfig

    def __init__(self, config: RegexRouterConfig) -> None:
        super().__init__(config)
        self._regex = compile_regex(config.regex)

    def apply(self, record: R) -> R | None:
        found = self._regex.fullmatch(record.topic)
        if found is None:
            return record
        try:
            return record.derive(topic=expand(found, self.config.replacement))
        except ValueError as error:
            raise DataError(f"RegexRouter: {error}") from None


@dataclass(frozen=True, kw_only=True)
class TimestampRouterConfig:
    topic_format: Annotated[str, Setting("The new name, with `${topic}` and `${timestamp}`.", importance="HIGH")] = (
        "${topic}-${timestamp}"
    )
    timestamp_format: Annotated[
        str, Setting("The timestamp's SimpleDateFormat pattern.", importance="HIGH", check=parsed_by(JavaDateFormat))
    ] = "yyyyMMdd"


class TimestampRouter(Transform[TimestampRouterConfig]):
    """Changes a record's topic according to its timestamp."""

    config_type = TimestampRouterConfig

    def __init__(self, config: TimestampRouterConfig) -> None:
        super().__init__(config)
        self._format = JavaDateFormat(config.timestamp_format)

    def apply(self, record: R) -> R | None:
        if record.timestamp_ms is None:
            raise DataError("TimestampRouter: the record has no timestamp")
        time = self._format.format(timestamp_of(record.timestamp_ms))
        named = self.config.topic_format.replace("${topic}", record.topic).replace("${timestamp}", time)
        return record.derive(topic=named)
