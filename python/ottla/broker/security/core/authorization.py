"""Authorization of a request before it reaches its handler, and the common rule types. `rules` has the table.

A rule takes a request and returns the part that is allowed: all, some entries, or nothing. Denied entries are added to
the response as errors. A rule can also process the response, to remove resources that the client may not see and to
fill in the authorized operations if the client requested them.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from msgspec import Struct, field
from msgspec.structs import replace

from ottla._auth.acl import CLUSTER_NAME, SUPPORTED_OPERATIONS, Operation, ResourceType
from ottla._protocol.codec import response_class
from ottla._protocol.versions import ApiKey
from ottla.broker.security.core.authorizer import Authorizer, Decision
from ottla.broker.security.core.rejections import rejected_entries, rejection_response
from ottla.errors import ErrorCode

TOPIC, GROUP, CLUSTER = ResourceType.TOPIC, ResourceType.GROUP, ResourceType.CLUSTER

NOT_REQUESTED: Final = -(2**31)
"""The value of an authorized-operations field that the client did not request."""

DENIALS_MAX: Final = 1000
"""The denials of one request that reach the log, whose rate limit would drop the rest."""

ERROR_OF: Final[Mapping[ResourceType, ErrorCode]] = {
    ResourceType.TOPIC: ErrorCode.TOPIC_AUTHORIZATION_FAILED,
    ResourceType.GROUP: ErrorCode.GROUP_AUTHORIZATION_FAILED,
    ResourceType.CLUSTER: ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
    ResourceType.TRANSACTIONAL_ID: ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
    ResourceType.DELEGATION_TOKEN: ErrorCode.DELEGATION_TOKEN_AUTHORIZATION_FAILED,
    ResourceType.USER: ErrorCode.DELEGATION_TOKEN_AUTHORIZATION_FAILED,
}


class Denial(NamedTuple):
    """An operation that a client requested and was denied."""

    operation: Operation
    resource_type: ResourceType
    resource_name: str
    decision: Decision


class AuthorizationContext(Struct, kw_only=True):
    """The context for authorizing one request: its API, its sender and the authorizer.

    Attributes:
        topic_name: Returns the name for a topic id, or None if there is no such topic.
        exists: Returns whether a topic of that name exists.
        denials: The operations denied so far, up to `DENIALS_MAX`.
        is_change_allowed: Whether any operation other than describing has been allowed so far.
    """

    api: ApiKey
    version: int
    principal: str
    host: str
    authorizer: Authorizer
    topic_name: Callable[[uuid.UUID], str | None]
    exists: Callable[[str], bool]
    creates_topics: bool = False
    """Whether automatic topic creation is enabled."""
    pause: Callable[[], None] = field(default_factory=lambda: lambda: None)
    """Called for each resource, so that the runtime can suspend a long authorization."""
    denials: list[Denial] = field(default_factory=list)
    is_change_allowed: bool = False

    def allows(self, operation: Operation, kind: ResourceType, name: str, *, is_requested: bool = True) -> bool:
        """Return whether the client may perform an operation on a resource.

        Args:
            is_requested: Whether the client requested this, so that a denial is recorded. False for a check that
                only filters the response.
        """
        self.pause()
        decision = self.authorizer.decide(self.principal, self.host, operation, kind, name)
        if is_requested and not decision.is_allowed and len(self.denials) < DENIALS_MAX:
            self.denials.append(Denial(operation, kind, name, decision))
        if decision.is_allowed and operation not in (Operation.DESCRIBE, Operation.DESCRIBE_CONFIGS):
            self.is_change_allowed = True
        return decision.is_allowed

    def operations(self, kind: ResourceType, name: str) -> int:
        """Return the client's authorized operations on a resource, as a bit field."""
        allowed = (o for o in SUPPORTED_OPERATIONS[kind] if self.allows(o, kind, name, is_requested=False))
        return sum(1 << operation for operation in allowed)

    def reject(self, request: Any, code: ErrorCode, *, in_full: bool = False) -> Any:
        """Return the response that rejects the whole request."""
        return rejection_response(self.api, self.version, request, code, _text_of(code), in_full=in_full)

    def nothing(self) -> Any:
        """Return an empty response, for a request with no allowed entries."""
        return response_class(self.api)()

    def reject_entries(self, into: str, entries: Iterable[Any], code: ErrorCode) -> tuple[Any, ...]:
        return rejected_entries(self.api, self.version, into, self._pausing(entries), code, _text_of(code))

    def _pausing(self, entries: Iterable[Any]) -> Iterator[Any]:
        for entry in entries:
            self.pause()
            yield entry


def _text_of(code: ErrorCode) -> str:
    return f"{code.name.removesuffix('_AUTHORIZATION_FAILED').replace('_', ' ').capitalize()} authorization failed."


def unchanged(response: Any) -> Any:
    return response


class Verdict(NamedTuple):
    """The result of authorizing a request."""

    request: Any
    """The allowed part of the request, or None to skip the handler."""
    finish: Callable[[Any], Any] = unchanged
    """Builds the final response from the handler's response, or from None if the handler was skipped."""


Rule = Callable[[AuthorizationContext, Any], Verdict]


def respond(response: Any) -> Verdict:
    """Return a verdict that skips the handler and sends `response`."""
    return Verdict(None, lambda _: response)


# Common rule types


def allow_all(_context: AuthorizationContext, request: Any) -> Verdict:
    """Allow every client. The handler may do its own authorization."""
    return Verdict(request)


def cluster(*operations: Operation, in_full: bool = False) -> Rule:
    """Return a rule that requires one of these operations on the cluster."""

    def check(context: AuthorizationContext, request: Any) -> Verdict:
        last = operations[-1]
        if any(context.allows(o, CLUSTER, CLUSTER_NAME, is_requested=o is last) for o in operations):
            return Verdict(request)
        return respond(context.reject(request, ErrorCode.CLUSTER_AUTHORIZATION_FAILED, in_full=in_full))

    return check


def whole(operation: Operation, kind: ResourceType, name: str) -> Rule:
    """Return a rule for a request about one resource, whose name is in the field `name`."""

    def check(context: AuthorizationContext, request: Any) -> Verdict:
        if context.allows(operation, kind, getattr(request, name) or ""):
            return Verdict(request)
        return respond(context.reject(request, ERROR_OF[kind]))

    return check


def each(
    operation: Operation, kind: ResourceType, entries: str, *, into: str | None = None, name: str | None = None
) -> Rule:
    """Return a rule for a request in which each entry is about one resource.

    Args:
        entries: The request field that holds the entries.
        into: The corresponding response field, if its name differs.
        name: The entry field that holds the resource name, or None if the entry is the name. Topics may also be
            identified by `topic_id`.
    """

    def check(context: AuthorizationContext, request: Any) -> Verdict:
        wanted: Sequence[Any] = getattr(request, entries) or ()
        allowed: dict[str, bool] = {}
        kept: list[Any] = []
        denied: list[Any] = []
        for entry in wanted:
            of = entry if name is None else name_in(context, entry, name)
            if of is not None and of not in allowed:
                allowed[of] = context.allows(operation, kind, of)
            # An unknown topic id goes to the handler, which reports it as unknown.
            (kept if of is None or allowed[of] else denied).append(entry)
        if not denied:
            return Verdict(request)
        array = into or entries
        rejections = context.reject_entries(array, denied, ERROR_OF[kind])
        if not kept:
            return respond(replace(context.nothing(), **{array: rejections}))

        def finish(response: Any) -> Any:
            return replace(response, **{array: (*(getattr(response, array) or ()), *rejections)})

        return Verdict(replace(request, **{entries: tuple(kept)}), finish)

    return check


def name_in(context: AuthorizationContext, entry: Any, name: str) -> str | None:
    topic_id = getattr(entry, "topic_id", None)
    found: str | None = getattr(entry, name, None)
    return context.topic_name(topic_id) if topic_id is not None else found or ""


def both(*rules: Rule) -> Rule:
    """Return a rule that applies all of `rules` in order."""

    def check(context: AuthorizationContext, request: Any) -> Verdict:
        finishes: list[Callable[[Any], Any]] = []
        for rule in rules:
            request, finish = rule(context, request)
            if request is None:
                response = finish(None)
                for earlier in reversed(finishes):
                    response = earlier(response)
                return respond(response)
            if finish is not unchanged:
                finishes.append(finish)

        def finish_all(response: Any) -> Any:
            for finish in reversed(finishes):
                response = finish(response)
            return response

        return Verdict(request, finish_all if finishes else unchanged)

    return check


def described(rule: Rule, kind: ResourceType, array: str, *, name: str, operations: str) -> Rule:
    """Extend `rule` to fill in the authorized operations of each described resource, if the client requested them."""

    def check(context: AuthorizationContext, request: Any) -> Verdict:
        request, finish = rule(context, request)

        def show(response: Any) -> Any:
            entries = getattr(response, array)
            if request is not None and any(getattr(e, operations) != NOT_REQUESTED for e in entries):
                entries = tuple(
                    e
                    if getattr(e, operations) == NOT_REQUESTED
                    else replace(e, **{operations: context.operations(kind, getattr(e, name) or "")})
                    for e in entries
                )
                response = replace(response, **{array: entries})
            return finish(response)

        return Verdict(request, show if request is not None else finish)

    return check


def shown(operation: Operation, kind: ResourceType, array: str, name: str) -> Rule:
    """Return a rule that allows every client, but lists only the resources on which `operation` is allowed."""

    def check(context: AuthorizationContext, request: Any) -> Verdict:
        def finish(response: Any) -> Any:
            entries = getattr(response, array) or ()
            seen = tuple(e for e in entries if context.allows(operation, kind, getattr(e, name), is_requested=False))
            return response if len(seen) == len(entries) else replace(response, **{array: seen})

        return Verdict(request, finish)

    return check


def topics_of_group(group: Any) -> set[str]:
    """Return the topics that the description of a consumer, share or streams group reveals."""
    names: set[str] = set()
    if hasattr(group, "topology"):
        for part in (group.topology and group.topology.subtopologies) or ():
            names.update(part.source_topics, part.repartition_sink_topics)
            names.update(topic.name for topic in (*part.state_changelog_topics, *part.repartition_source_topics))
    else:
        for member in group.members:
            names.update(member.subscribed_topic_names, (t.topic_name for t in member.assignment.topic_partitions))
    return names
