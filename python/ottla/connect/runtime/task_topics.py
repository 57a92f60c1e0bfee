"""Creation of a source's topics from the `topic.creation.*` settings (KIP-158)."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from ottla._common.expressions import pattern
from ottla._config.reader import below
from ottla.client import NewTopic
from ottla.client.lowlevel import create_synced
from ottla.connect.pipeline import names
from ottla.connect.runtime.clients import open_admin
from ottla.errors import ErrorCode, KafkaError

PREFIX: Final = "topic.creation."
_OWN: Final = frozenset({"include", "exclude", "partitions", "replication.factor"})


class TopicCreation:
    """The topic creation rules of a source.

    A topic uses the first group whose `include` matches its whole name and whose `exclude` does not. Without
    `topic.creation.default.*`, topics are left to the broker's auto-creation. Either way they are synced, because the
    source's offsets claim that they have its earlier data.
    """

    def __init__(self, config: Mapping[str, str], settings: Mapping[str, str], *, is_enabled: bool, user: str) -> None:
        """`user` names the connector, for the brokers' warnings."""
        self._settings, self._user = settings, user
        self._known: set[str] = set()
        default = below(PREFIX + "default.", config)
        self._is_enabled = is_enabled and "replication.factor" in default and "partitions" in default
        groups = [below(f"{PREFIX}{group}.", config) for group in names(config.get(PREFIX + "groups", ""))]
        self._groups = [{**{k: default[k] for k in _OWN & default.keys()}, **group} for group in groups]
        self._default = default

    def settings_of(self, topic: str) -> NewTopic:
        """Return the settings with which to create a topic."""

        def matches(text: str) -> bool:
            return any(pattern(expression).fullmatch(topic) for expression in names(text))

        fitting = (g for g in self._groups if matches(g.get("include", "")) and not matches(g.get("exclude", "")))
        settings = next(fitting, self._default)
        return NewTopic(
            name=topic,
            partitions=int(settings["partitions"]),
            replication_factor=int(settings["replication.factor"]),
            configs={name: text for name, text in settings.items() if name not in _OWN},
        )

    async def prepare(self, topics: set[str]) -> None:
        """Create the missing topics, or raise `KafkaError`."""
        if not self._is_enabled or topics <= self._known:
            return
        async with open_admin(self._settings) as admin:
            existing = {view.name for view in await admin.topics.list_topics(internal=True)}
            for topic in sorted(topics - existing - self._known):
                try:
                    await create_synced(admin.topics.create, self.settings_of(topic), self._user)
                except KafkaError as error:
                    if error.code is not ErrorCode.TOPIC_ALREADY_EXISTS:
                        raise
        self._known |= topics
