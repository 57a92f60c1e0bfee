"""What a sink will consume, for a validation that compares it with the target's contents."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from ottla._common.position import topic_id_text
from ottla.connect import plugins
from ottla.connect.access import current
from ottla.connect.pipeline import names
from ottla.connect.transform.regex import compile_regex
from ottla.errors import KafkaError

TIMEOUT_MS: Final = 2_000


class Subscription:
    """The name and the topics of a sink whose configuration is otherwise valid."""

    def __init__(self, config: Mapping[str, str], worker: Mapping[str, str]) -> None:
        self._config, self._worker = config, worker
        self.connector = config.get("name", "")
        self._ids: dict[str, str | None] | None = None

    def includes(self, topic: str) -> bool:
        if regex := self._config.get("topics.regex", "").strip():
            return compile_regex(regex).fullmatch(topic) is not None
        return topic in names(self._config.get("topics", ""))

    @property
    def is_routed(self) -> bool:
        """Whether a transform may change the topic of a record."""
        kinds = (self._config[f"transforms.{alias}.type"] for alias in names(self._config.get("transforms", "")))
        found = (plugins.find(kind, "transformation").name for kind in kinds)
        return any(name.endswith("Router") or not name.startswith((plugins.KAFKA, "io.debezium.")) for name in found)

    def is_gone(self, topic: str, topic_id: str | None) -> bool:
        """Return whether the cluster has no topic with this name and id. False if it does not respond. Blocking."""
        from ottla.client.sync import Admin
        from ottla.connect.runtime.clients import connection_settings
        from ottla.connect.worker_config import Worker

        if self._ids is None:
            with suppress(KafkaError, ValueError, OSError):
                settings = Worker(self._worker).consumer_settings(self._config, is_operator=current().is_operator)
                with Admin(connection_settings(settings) | {"request.timeout.ms": str(TIMEOUT_MS)}) as admin:
                    self._ids = {view.name: topic_id_text(view.topic_id) for view in admin.topics.list_topics()}
        return self._ids is not None and self._ids.get(topic, "") != topic_id
