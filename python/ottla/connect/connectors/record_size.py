"""Splitting log messages so that their records fit the topic."""

from __future__ import annotations

import json
import logging
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

from ottla.client import ResourceType
from ottla.connect.api import BOOLEAN, Header, Schema
from ottla.connect.convert.json import JsonConfig, JsonConverter
from ottla.connect.runtime.clients import connection_settings
from ottla.errors import KafkaError

log = logging.getLogger("ottla.connect.record_size")

CONTINUED: Final = (Header("ottla.continued", True, BOOLEAN),)
"""The headers of a record whose message continues in the next record."""
_KAFKA_DEFAULT_BYTES: Final = 1024 * 1024
_GROWTH_MAX: Final = 32
"""A bound for the bytes per character of a line, which JSON may escape and the parsed fields may repeat."""


def record_bytes_max(settings: Mapping[str, str] | None, topic: str) -> int:
    """Return the size limit of a topic and of the producer with these settings. Blocking."""
    from ottla.client.sync import Admin

    if settings is None:
        return _KAFKA_DEFAULT_BYTES
    limit = _KAFKA_DEFAULT_BYTES
    try:
        with Admin(connection_settings(settings)) as admin:
            try:
                entries = admin.configs.describe(ResourceType.TOPIC, topic, keys=["max.message.bytes"])
            except KafkaError:  # the topic will be created with the broker's limit
                broker = str(admin.describe_cluster().brokers[0].node_id)
                entries = admin.configs.describe(ResourceType.BROKER, broker, keys=["message.max.bytes"])
        limit = next((int(entry.value) for entry in entries if entry.value), limit)
    except KafkaError as error:
        log.info("max.message.bytes of %s is assumed to be %d: %s", topic, limit, error)
    return min(limit, int(settings.get("max.request.size", limit)))


class MessageSplitter:
    """Splits the text of a value that would be too large as JSON, the largest of the usual formats."""

    def __init__(self, topic: str, schema: Schema | None, bytes_max: int) -> None:
        envelope = JsonConverter(JsonConfig()).to_bytes(topic, schema, {"message": ""}) or b""
        reserve = 256 + bytes_max // 50  # for the batch, the headers and small additions by transforms
        self._topic, self._bytes_max = topic, max(64, bytes_max - len(envelope) - reserve)
        self._count = 0

    def fits(self, value: Any, text: str) -> bool:
        """Return whether a value that was parsed from `text` fits the topic."""
        if len(text) * _GROWTH_MAX <= self._bytes_max:
            return True
        with suppress(RecursionError):
            return len(json.dumps(value, ensure_ascii=False, default=str).encode(errors="replace")) <= self._bytes_max
        return False

    def split(self, text: str) -> list[dict[str, str]]:
        """Return values whose only field is a part of `text`."""
        self._count += 1
        if self._count.bit_count() == 1:  # the 1st, 2nd, 4th, 8th and so on
            log.warning(
                "%d messages were split or left unparsed to fit max.message.bytes of %s", self._count, self._topic
            )
        return [{"message": part} for part in self._parts(text)]

    def _parts(self, text: str) -> list[str]:
        if len(text) < 2 or self.fits(text, text):
            return [text]
        return self._parts(text[: len(text) // 2]) + self._parts(text[len(text) // 2 :])
