"""How a request is checked before its handler sees it, and the forms that most rules have; `rules` is the table.

A rule is given a request and returns what may be done of it: all, a part (the refused entries are put into the
response), or nothing. It may look at the response, too, to leave out what the client may not know of, and to say what
he is allowed to do where he asks for that.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final, NamedTuple

from ottla._auth.acl import CLUSTER_NAME, SUPPORTED_OPERATIONS, Operation, ResourceType
from ottla._protocol.codec import response_class
from ottla._protocol.versions import ApiKey
from ottla.broker.security.core.authorizer import Authorizer, Decision
from ottla.broker.security.core.rejections import refused, refused_entries
from ottla.errors import ErrorCode

TOPIC, GROUP, CLUSTER = ResourceType.TOPIC, ResourceType.GROUP, ResourceType.CLUSTER
TRANSACTIONAL_ID = ResourceType.TRANSACTIONAL_ID

NOT_ASKED_FOR: Final = -(2**31)
"""Authorised operations that the client did not ask for."""

ERROR_OF: Final[Mapping[ResourceType, ErrorCode]] = {
    ResourceType.TOPIC: ErrorCode.TOPIC_AUTHORIZATION_FAILED,
    ResourceType.GROUP: ErrorCode.GROUP_AUTHORIZATION_FAILED,
    ResourceType.CLUSTER: ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
    ResourceType.TRANSACTIONAL_ID: ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
    ResourceType.DELEGATION_TOKEN: ErrorCode.DELEGATION_TOKEN_AUTHORIZATION_FAILED,
    ResourceType.USER: ErrorCode.DELEGATION_TOKEN_AUTHORIZATION_FAILED,
}


class Denial(NamedTuple):
    """Something that a client asked for and may not do."""

    operation: Operation
    resource_type: ResourceType
    resource_name: str
    decision: Decision


@dataclass(slots=True, kw_only=True)
class Asked:
    """A request that is checked: which, whose, and by which ACLs.

    Attributes:
        topic_name: The name of a topic's id; None: there is no such topic.
        exists: Whether there is a topic of that name.
        denials: What was refused so far.
    """

    api: ApiKey
    version: int
    principal: str
    host: str
    authorizer: Authorizer
    topic_name: Callable[[uuid.UUID], str | None]
    exists: Callable[[str], bool]
    creates_topics: bool = False
    """The broker creates topics that clients ask for."""
    denials: list[Denial] = field(default_factory=list)

    def allows(self, operation: Operation, kind: ResourceType, name: str, *, is_asked: bool = True) -> bool:
        """
        Args:
            is_asked: Whether the client asked for this very thing; False: it is looked at to know what to show him.
        """
        decision = self.authorizer.decide(self.principal, self.host, operation, kind, name)
        if is_asked and not decision.is_allowed:
            self.denials.append(Denial(operation, kind, name, decision))
        return decision.is_allowed

    def operations(self, kind: ResourceType, name: str) -> int:
        """Everything that the client may do to a resource, a bit for each operation."""
        allowed = (o for o in SUPPORTED_OPERATIONS[kind] if self.allows(o, kind, name, is_asked=False))
        return sum(1 << operation for operation in allowed)

    def refuse(self, request: Any, code: ErrorCode, *, in_full: bool = False) -> Any:
        """The response that refuses the whole request."""
        return refused(self.api, self.version, request, code, _text_of(code), in_full=in_full)

    def nothing(self) -> Any:
        """The response to a request of which nothing is left."""
        return response_class(self.api)()

    def refuse_entries(self, into: str, entries: Iterable[Any], code: ErrorCode) -> tuple[Any, ...]:
        return refused_entries(self.api, self.version, into, entries, code, _text_of(code))


def _text_of(code: ErrorCode) -> str:
    return f"{code.name.removesuffix('_AUTHORIZATION_FAILED').replace('_', ' ').capitalize()} authorization failed."


def unchanged(response: Any) -> Any:
    return response


class Verdict(NamedTuple):
    """What may be done of a request."""

    request: Any
    """For the handler; None: it is not called."""
    finish: Callable[[Any], Any] = unchanged
    """Makes the response out of the handler's, or out of None."""


Rule = Callable[[Asked, Any], Verdict]


def answer(response: Any) -> Verdict:
    """Nothing may be done."""
    return Verdict(None, lambda _: response)


# The forms that most rules have


def anybody(_asked: Asked, request: Any) -> Verdict:
    """Everybody may ask, or the handler itself knows who may."""
    return Verdict(request)


def cluster(*operations: Operation, in_full: bool = False) -> Rule:
    """One of these operations on the cluster is needed for anything."""

    def check(asked: Asked, request: Any) -> Verdict:
        last = operations[-1]
        if any(asked.allows(o, CLUSTER, CLUSTER_NAME, is_asked=o is last) for o in operations):
            return Verdict(request)
        return answer(asked.refuse(request, ErrorCode.CLUSTER_AUTHORIZATION_FAILED, in_full=in_full))

    return check


def whole(operation: Operation, kind: ResourceType, name: str) -> Rule:
    """The request is about one resource, which it names in this field."""

    def check(asked: Asked, request: Any) -> Verdict:
        if asked.allows(operation, kind, getattr(request, name) or ""):
            return Verdict(request)
        return answer(asked.refuse(request, ERROR_OF[kind]))

    return check


def each(
    operation: Operation, kind: ResourceType, entries: str, *, into: str | None = None, name: str | None = None
) -> Rule:
    """Each entry of a request is about one resource.

    Args:
        entries: The request's field.
        into: That of the response, where it has another name.
        name: The entry's field that names the resource; None: the entry is the name. Topics may be named by `topic_id`.
    """

    def check(asked: Asked, request: Any) -> Verdict:
        wanted: Sequence[Any] = getattr(request, entries) or ()
        allowed: dict[str, bool] = {}
        kept: list[Any] = []
        denied: list[Any] = []
        for entry in wanted:
            of = entry if name is None else name_in(asked, entry, name)
            if of is not None and of not in allowed:
                allowed[of] = asked.allows(operation, kind, of)
            # Of an id without topic the handler says that there is none.
            (kept if of is None or allowed[of] else denied).append(entry)
        if not denied:
            return Verdict(request)
        array = into or entries
        refusals = asked.refuse_entries(array, denied, ERROR_OF[kind])
        if not kept:
            return answer(replace(asked.nothing(), **{array: refusals}))

        def finish(response: Any) -> Any:
            return replace(response, **{array: (*(getattr(response, array) or ()), *refusals)})

        return Verdict(replace(request, **{entries: tuple(kept)}), finish)

    return check


def name_in(asked: Asked, entry: Any, name: str) -> str | None:
    topic_id = getattr(entry, "topic_id", None)
    found: str | None = getattr(entry, name, None)
    return asked.topic_name(topic_id) if topic_id is not None else found or ""


def both(*rules: Rule) -> Rule:
    """All of these, the first one first."""

    def check(asked: Asked, request: Any) -> Verdict:
        finishes: list[Callable[[Any], Any]] = []
        for rule in rules:
            request, finish = rule(asked, request)
            if request is None:
                response = finish(None)
                for earlier in reversed(finishes):
                    response = earlier(response)
                return answer(response)
            if finish is not unchanged:
                finishes.append(finish)

        def finish_all(response: Any) -> Any:
            for finish in reversed(finishes):
                response = finish(response)
            return response

        return Verdict(request, finish_all if finishes else unchanged)

    return check


def described(rule: Rule, kind: ResourceType, array: str, *, name: str, operations: str) -> Rule:
    """Like `rule`; and each resource that is described says what the client may do to it, if that was asked for."""

    def check(asked: Asked, request: Any) -> Verdict:
        request, finish = rule(asked, request)

        def show(response: Any) -> Any:
            entries = getattr(response, array)
            if request is not None and any(getattr(e, operations) != NOT_ASKED_FOR for e in entries):
                entries = tuple(
                    e
                    if getattr(e, operations) == NOT_ASKED_FOR
                    else replace(e, **{operations: asked.operations(kind, getattr(e, name) or "")})
                    for e in entries
                )
                response = replace(response, **{array: entries})
            return finish(response)

        return Verdict(request, show if request is not None else finish)

    return check


def shown(operation: Operation, kind: ResourceType, array: str, name: str) -> Rule:
    """Everybody may ask, and sees only the resources on which he is allowed this operation."""

    def check(asked: Asked, request: Any) -> Verdict:
        def finish(response: Any) -> Any:
            entries = getattr(response, array) or ()
            seen = tuple(e for e in entries if asked.allows(operation, kind, getattr(e, name), is_asked=False))
            return response if len(seen) == len(entries) else replace(response, **{array: seen})

        return Verdict(request, finish)

    return check


def topics_of_group(group: Any) -> set[str]:
    """The topics that the description of a consumer, share or streams group reveals."""
    names: set[str] = set()
    if hasattr(group, "topology"):
        for part in (group.topology and group.topology.subtopologies) or ():
            names.update(part.source_topics, part.repartition_sink_topics)
            names.update(topic.name for topic in (*part.state_changelog_topics, *part.repartition_source_topics))
    else:
        for member in group.members:
            names.update(member.subscribed_topic_names, (t.topic_name for t in member.assignment.topic_partitions))
    return names
