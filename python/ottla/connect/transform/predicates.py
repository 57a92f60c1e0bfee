"""Kafka's predicates."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

from ottla.connect.api import ConnectRecord, Setting
from ottla.connect.settings import NoConfig
from ottla.connect.transform import Predicate
from ottla.connect.transform.headers import not_empty
from ottla.connect.transform.regex import check_regex, compile_regex


@dataclass(frozen=True, kw_only=True)
class HasHeaderKeyConfig:
    name: Annotated[str, Setting("The header's name.", importance="MEDIUM", check=not_empty)]


class HasHeaderKey(Predicate[HasHeaderKeyConfig]):
    """Matches records that have a header with the given name."""

    config_type = HasHeaderKeyConfig

    def test(self, record: ConnectRecord) -> bool:
        return any(header.key == self.config.name for header in record.headers)


class RecordIsTombstone(Predicate[NoConfig]):
    """Matches records with a null value."""

    config_type = NoConfig

    def test(self, record: ConnectRecord) -> bool:
        return record.value is None


def _check_pattern(text: str) -> str | None:
    return not_empty(text) or check_regex(text)


@dataclass(frozen=True, kw_only=True)
class TopicNameMatchesConfig:
    pattern: Annotated[
        str,
        Setting(
            "A regular expression that must match the whole topic name.",
            importance="MEDIUM",
            check=_check_pattern,
        ),
    ]


class TopicNameMatches(Predicate[TopicNameMatchesConfig]):
    """Matches records whose topic name matches a regular expression."""

    config_type = TopicNameMatchesConfig

    def __init__(self, config: TopicNameMatchesConfig) -> None:
        super().__init__(config)
        self._regex = compile_regex(config.pattern)

    def test(self, record: ConnectRecord) -> bool:
        return self._regex.fullmatch(record.topic) is not None
