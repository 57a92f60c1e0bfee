"""What a migration is to copy, and the report of its result."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Final

from ottla._common.queues import DELAY_SUFFIX, dead_letter_topic
from ottla._common.topics import is_internal
from ottla.connect.connectors.mirror.config import matches
from ottla.console.formatting import some

SCHEMAS_TOPIC: Final = "_schemas"
NAMES_MAX: Final = 10
EVERYTHING: Final = (".*",)


class MigrationError(Exception):
    """The migration cannot start or continue at all."""


def some_of(names: Iterable[object]) -> str:
    """Join the first few names."""
    return some(sorted(map(str, names)), NAMES_MAX)


@dataclass(frozen=True, slots=True, kw_only=True)
class Selection:
    """The regular expressions of the command line."""

    topics: tuple[str, ...] = EVERYTHING
    exclude: tuple[str, ...] = ()
    groups: tuple[str, ...] = EVERYTHING
    exclude_configs: tuple[str, ...] = ()

    def names(self, topic: str) -> bool:
        """Return whether the user has selected a topic. One that starts with `__` must be given by its name."""
        is_hidden = is_internal(topic) or (topic.startswith("__") and topic not in self.topics)
        # A queue's name also selects its delayed jobs and its dead letters.
        names = {topic, topic.removesuffix(DELAY_SUFFIX), topic.removeprefix(dead_letter_topic(""))}
        return any(matches(self.topics, name) for name in names) and not is_hidden and not matches(self.exclude, topic)

    def copies(self, topic: str) -> bool:
        """Return whether to copy a topic. Records are useless without their schemas."""
        return self.names(topic) or (topic == SCHEMAS_TOPIC and not matches(self.exclude, topic))

    def copies_group(self, group: str) -> bool:
        return matches(self.groups, group) and (
            group in self.groups or not group.startswith(("console-consumer-", "__"))
        )


@dataclass(slots=True)
class Report:
    """The messages of one run. Each is shown once, when it arises."""

    show: Callable[[str], None]
    errors: dict[str, str] = field(default_factory=dict)
    """What keeps the copy from being complete, by subject. A later round of `--follow` may remove an entry."""
    losses: list[str] = field(default_factory=list)
    """What can never be copied. It does not prevent a promotion."""
    not_copied: list[str] = field(default_factory=list)
    _shown: set[str] = field(default_factory=set)

    def notice(self, text: str) -> bool:
        """Show a message, and return whether it is new."""
        if is_new := text not in self._shown:
            self._shown.add(text)
            self.show(text)
        return is_new

    def fail(self, subject: str, reason: object) -> None:
        self.errors[subject] = f"{subject}: {reason}"
        self.notice(self.errors[subject])

    def succeed(self, subject: str) -> None:
        self.errors.pop(subject, None)

    def reconsider(self, kind: str) -> None:
        """Remove the errors of one kind of subject, such as topics, before they are checked again."""
        self.errors = {subject: text for subject, text in self.errors.items() if not subject.startswith(f"{kind} ")}

    def lose(self, text: str) -> None:
        if self.notice(text):
            self.losses.append(text)

    def omit(self, text: str) -> None:
        if self.notice(f"not copied: {text}"):
            self.not_copied.append(text)
