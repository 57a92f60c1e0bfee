"""The inputs and the result of planning. Only `Declared` and `Observed` hold secrets, and their `repr` omits them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence, Set
from dataclasses import dataclass, field
from typing import Literal

from ottla._auth.acl import Acl
from ottla.project.model import TopicEntry

Kind = Literal["topic", "queue", "user", "acl", "schema", "connector", "table"]
Comparison = Literal["same", "different", "unknown"]
"""One credential, compared with the declared password. `unknown`: no login by its mechanism is possible from here."""
Login = Literal["missing", "same", "different", "unknown", "partly unknown"]
"""All credentials of a user, compared with the declared password and mechanism: see `plan.login_of`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Queue:
    """A declared queue. `options` are the given arguments of `admin.queues.create`, such as `backoff_ms`."""

    partitions: int | None = None
    replication_factor: int | None = None
    options: Mapping[str, int] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class Schema:
    """A declared schema. `key` is its entry in the file, and `format` its type in the registry."""

    key: str
    format: str
    text: str


@dataclass(frozen=True, slots=True, kw_only=True)
class User:
    mechanism: str
    password: str = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Connector:
    """A declared connector, or the sink of a table.

    Attributes:
        name: The name of its entry in the file.
        config: The settings that the worker gets.
        written: The same settings with their references, which may be shown.
        user: The user that it logs in as.
    """

    kind: Literal["connector", "table"]
    name: str
    config: Mapping[str, str] = field(repr=False)
    written: Mapping[str, str]
    user: str | None = None

    @property
    def key(self) -> str:
        return f"{self.kind}s.{self.name}"


@dataclass(slots=True, kw_only=True)
class Declared:
    """A project with its references resolved and its code imported.

    Attributes:
        schemas: By subject.
        users: Those whose password is known.
        principals: The principals that the file names. Their other ACLs are reported.
        connectors: By their names in Connect.
        mentions: The key and the topic of each place that names a topic without declaring it.
        produced: Names, or prefixes before a `*`, of the topics that the project's connectors and applications write.
    """

    topics: dict[str, TopicEntry] = field(default_factory=dict)
    queues: dict[str, Queue] = field(default_factory=dict)
    schemas: dict[str, Schema] = field(default_factory=dict)
    users: dict[str, User] = field(default_factory=dict)
    acls: list[Acl] = field(default_factory=list)
    principals: set[str] = field(default_factory=set)
    connectors: dict[str, Connector] = field(default_factory=dict)
    mentions: list[tuple[str, str]] = field(default_factory=list)
    produced: set[str] = field(default_factory=set)


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """The effective settings of a topic or a group, and the names of those that are set on it."""

    values: Mapping[str, str] = field(default_factory=dict)
    own: Set[str] = frozenset()


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicState:
    """An existing topic. `may_have_keys` is only checked if the topic is to get more partitions."""

    partitions: int
    replication_factor: int
    settings: Settings = Settings()
    may_have_keys: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class Caller:
    """Who applies the file, and the authorizer's settings.

    Attributes:
        principal: None if the client cannot know it.
        has_declared_password: It logs in with the password that the file declares for it.
    """

    principal: str | None = None
    has_declared_password: bool = False
    super_users: Set[str] = frozenset()
    is_open_without_acl: bool = False


@dataclass(slots=True, kw_only=True)
class Observed:
    """What the cluster has.

    Attributes:
        brokers: Their number, including those that are down and have replicas.
        topics: All topics that the caller may describe. Only declared ones have settings.
        groups: The settings of each existing queue's share group, by queue.
        acls: None if the cluster has no authorizer.
        subjects: For each declared subject that exists, whether it has the declared schema.
        connectors: The settings of all connectors. A secret is the declared value if it is equal, or else hidden.
    """

    brokers: int = 1
    topics: dict[str, TopicState] = field(default_factory=dict)
    groups: dict[str, Settings] = field(default_factory=dict)
    users: dict[str, Login] = field(default_factory=dict)
    acls: Set[Acl] | None = None
    caller: Caller = Caller()
    subjects: dict[str, bool] = field(default_factory=dict)
    connectors: dict[str, Mapping[str, str]] = field(default_factory=dict, repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Change:
    """The creation or the update of one resource.

    Attributes:
        name: The resource's name in the file; a schema's subject; the text of an ACL.
        details: What changes, for people.
        losses: How the change can lose data. It is made only if the caller allows that.
        partitions: The partition count to create or to grow to.
        replication_factor: That of a new topic or queue.
        settings: The topic settings to set.
        group_settings: The settings to set on a queue's share group.
        builds_queue: A part of the queue is missing.
    """

    action: Literal["create", "update"]
    kind: Kind
    name: str
    details: Sequence[str] = ()
    losses: Sequence[str] = ()
    partitions: int | None = None
    replication_factor: int | None = None
    settings: Mapping[str, str] = field(default_factory=dict)
    group_settings: Mapping[str, str] = field(default_factory=dict)
    builds_queue: bool = False
    acl: Acl | None = None

    @property
    def key(self) -> str:
        """The place in the file, for messages."""
        return f"{self.kind} {self.name}" if self.kind in ("acl", "schema") else f"{self.kind}s.{self.name}"

    def __str__(self) -> str:
        details = f": {', '.join(self.details)}" if self.details else ""
        return f"{self.action} {self.kind} {self.name}{details}"


@dataclass(slots=True)
class Plan:
    """The changes in the order in which they are made, remarks for the user, and the reasons to make no change."""

    changes: list[Change] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
