"""Splitting log messages so that their records fit the topic."""

from __future__ import annotations

import json
import logging
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

from ottla.client import ResourceType
from ottla.connect.api import BOOLEAN, BYTES, INT32, Header, Schema, SourceRecord
from ottla.connect.convert.json import JsonConfig, JsonConverter
from ottla.connect.runtime.clients import connection_settings
from ottla.errors import KafkaError

log = logging.getLogger("ottla.connect.record_size")

_CONTINUED: Final = Header("ottla.continued", True, BOOLEAN)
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
        self._schema, self._count = schema, 0

    def fits(self, value: Any, text: str) -> bool:
        """Return whether a value that was parsed from `text` fits the topic."""
        if len(text) * _GROWTH_MAX <= self._bytes_max:
            return True
        with suppress(RecursionError):
            return len(json.dumps(value, ensure_ascii=False, default=str).encode(errors="replace")) <= self._bytes_max
        return False

    def split(self, text: str, key: bytes, *, first: int = 0, is_continued: bool = False) -> list[SourceRecord]:
        """Return records whose only field is a part of `text`, numbered in the header `ottla.part`.

        All but the last part of a message have the header `ottla.continued`.

        Args:
            text: The message, or a piece of it.
            key: The message's id. As the key of all parts, it keeps them in one partition. Unlike text, bytes suit
                every usual key converter.
            first: The number of the first part.
            is_continued: Whether another piece of the message follows.
        """
        self._count += 1
        if self._count.bit_count() == 1:  # the 1st, 2nd, 4th, 8th and so on
            log.warning(
                "%d messages were split or left unparsed to fit max.message.bytes of %s", self._count, self._topic
            )
        parts = self._parts(text)
        return [
            SourceRecord(
                topic=self._topic,
                key=key,
                key_schema=BYTES,
                value={"message": part},
                value_schema=self._schema,
                headers=(Header("ottla.part", first + index, INT32), _CONTINUED)[
                    : 1 + (is_continued or index < len(parts) - 1)
                ],
            )
            for index, part in enumerate(parts)
        ]

    def _parts(self, text: str) -> list[str]:
        if len(text) < 2 or self.fits(text, text):
            return [text]
        return self._parts(text[: len(text) // 2]) + self._parts(text[len(text) // 2 :])
