"""Authorization on this broker: the runtime around `Authorizer` and the per-API rules.

Requests that Python handles are authorized in the dispatcher. For Produce and Fetch, the data plane queries the
permissions of a (principal, address) pair once per topic, and caches them until an ACL changes. It identifies each pair
by a number, for as long as the pair has a connection.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final

from msgspec import Struct

from ottla._auth.acl import CLUSTER_NAME, NO_ID, Operation, ResourceType
from ottla._protocol.versions import ApiKey
from ottla.broker.clock import now_ms
from ottla.broker.config import BrokerConfig
from ottla.broker.config.protection import AUTHORIZER, allows_without_acl, is_authorizer, super_users
from ottla.broker.config.queues import delay_target
from ottla.broker.metadata.core.delta import TOPIC_RESOURCE
from ottla.broker.metadata.core.held_records import AccessControlEntryRecord
from ottla.broker.metadata.core.image import ConfigResource, MetadataImage
from ottla.broker.network.connection import EVERYTHING
from ottla.broker.network.forwarding import Requester
from ottla.broker.network.time_slices import yield_to_loop
from ottla.broker.observability.event_log import EventLog
from ottla.broker.security.core.authorization import AuthorizationContext, Verdict
from ottla.broker.security.core.authorizer import Authorizer
from ottla.broker.security.core.rejections import rejection_response
from ottla.broker.security.core.rules import rule_of

if TYPE_CHECKING:
    from ottla._native import DataPlane
    from ottla.broker.metadata.runtime import Published
    from ottla.broker.network.context import RequestContext
    from ottla.errors import KafkaError

log = EventLog("authorizer")

_ACTIONS: Final[tuple[tuple[Operation, ResourceType], ...]] = (
    (Operation.WRITE, ResourceType.TOPIC),
    (Operation.READ, ResourceType.TOPIC),
    (Operation.WRITE, ResourceType.TRANSACTIONAL_ID),
    (Operation.CLUSTER_ACTION, ResourceType.CLUSTER),
)
"""The operation and resource type of each action number in the data plane's queries."""
COUNT: Final = 4
"""The action number of a query for the quotas of a client id."""


_AUDITED: Final = frozenset(
    {
        ApiKey.ADD_RAFT_VOTER,
        ApiKey.ALTER_CLIENT_QUOTAS,
        ApiKey.ALTER_CONFIGS,
        ApiKey.ALTER_PARTITION_REASSIGNMENTS,
        ApiKey.ALTER_REPLICA_LOG_DIRS,
        ApiKey.ALTER_SHARE_GROUP_OFFSETS,
        ApiKey.ALTER_USER_SCRAM_CREDENTIALS,
        ApiKey.CREATE_ACLS,
        ApiKey.CREATE_MIRROR_TOPICS,
        ApiKey.CREATE_PARTITIONS,
        ApiKey.CREATE_TOPICS,
        ApiKey.DELETE_ACLS,
        ApiKey.DELETE_GROUPS,
        ApiKey.DELETE_RECORDS,
        ApiKey.DELETE_SHARE_GROUP_OFFSETS,
        ApiKey.DELETE_TOPICS,
        ApiKey.ELECT_LEADERS,
        ApiKey.INCREMENTAL_ALTER_CONFIGS,
        ApiKey.OFFSET_DELETE,
        ApiKey.PROMOTE_MIRROR_TOPICS,
        ApiKey.REMOVE_RAFT_VOTER,
        ApiKey.UNREGISTER_BROKER,
        ApiKey.UPDATE_FEATURES,
    }
)
"""Administrative requests. The audit log records the principal that sent them. `TokenApi` logs its own."""
_AUDITED_STREAMS: Final = frozenset({ApiKey.APPEND_MIRROR_BATCHES, ApiKey.ALTER_MIRROR_STATE})
"""Requests that a copy sends all the time. Each client and topic is recorded once per `AUDIT_PERIOD_MS`."""
AUDIT_PERIOD_MS: Final = 600_000
_NAME_FIELD: Final = re.compile(
    r"(\w+_)?names?(_filter)?|principal(_filter)?|topic|feature|(group|broker|voter|topic)_id"
)
_NAMES_CHARS_MAX: Final = 8192


def _names(value: Any, field: str = "") -> Iterator[str]:
    """Yield the topics, groups, users and configuration keys in a request, but no values, which may be secrets."""
    if isinstance(value, Struct):
        for name in value.__struct_fields__:
            yield from _names(getattr(value, name), name)
    elif isinstance(value, (tuple, list)):
        for item in value:
            yield from _names(item, field)
    elif value is not None and value != NO_ID and _NAME_FIELD.fullmatch(field):
        yield str(value)


def decode_query(query: bytes) -> list[tuple[int, str]]:
    """Decode a data plane query into (action, name) pairs. Each is one byte, a 4-byte name length, and the name."""
    found, at = [], 0
    while at < len(query):
        action, length = struct.unpack_from(">BI", query, at)
        at += 5 + length
        found.append((action, query[at - length : at].decode()))
    return found


class _PrincipalEntry(Struct):
    """The data plane's number for a (principal, address) pair, and the pair's connection count."""

    number: int
    connections: int = 0


class AclView:
    """Authorizes by the ACLs of one metadata image and writes the audit log. Until `update`, only super users pass."""

    def __init__(self, config: BrokerConfig) -> None:
        self._super_users = super_users(config.static)
        self._opens = allows_without_acl(config.static)
        self._acls: Mapping[Any, Any] | None = None
        self._image = MetadataImage()
        self._creates_topics = False
        self._audited: tuple[int, set[tuple[Requester, str]]] = 0, set()
        """The current period, and what it has recorded of the `_AUDITED_STREAMS`."""
        self.newest_configs: Callable[[], Mapping[ConfigResource, Mapping[str, str]]] = dict
        """Returns the settings of topics that may be served before their image is published."""
        self.authorizer: Authorizer | None = None
        """None if no authorizer is configured, in which case everything is allowed."""
        if is_authorizer(config.text(AUTHORIZER) or ""):
            self.authorizer = Authorizer((), super_users=self._super_users, allow_everyone_if_no_acl_found=False)

    def update(self, image: MetadataImage) -> bool:
        """Switch to this image. Return whether the ACLs have changed."""
        self._image = image
        acls = image.records_by_key(AccessControlEntryRecord)
        if self.authorizer is None or acls is self._acls:
            return False
        self._acls = acls
        self.authorizer = Authorizer(
            (record.as_acl() for record in image.records_of_type(AccessControlEntryRecord)),
            super_users=self._super_users,
            allow_everyone_if_no_acl_found=self._opens,
            is_delay_topic=self._is_delay_topic,
        )
        return True

    def _is_delay_topic(self, topic: str) -> bool:
        resource = ConfigResource(TOPIC_RESOURCE, topic)
        return any(delay_target(configs.get(resource, {})) for configs in (self._image.configs, self.newest_configs()))

    def allows(self, principal: str, host: str, operation: Operation, kind: ResourceType, name: str) -> bool:
        """Authorize one operation outside of the per-API rules, and log a denial."""
        if self.authorizer is None:
            return True
        decision = self.authorizer.decide(principal, host, operation, kind, name)
        if not decision.is_allowed:
            _log_denied(principal, host, operation, kind, name, str(decision))
        return decision.is_allowed

    def may_act_for_cluster(self, principal: str, host: str) -> bool:
        """Return whether the principal has CLUSTER_ACTION on the cluster."""
        return self.allows(principal, host, Operation.CLUSTER_ACTION, ResourceType.CLUSTER, CLUSTER_NAME)

    def check_for(self, requester: Requester, request: Any, **logged: str) -> Verdict | None:
        """Authorize a request. Return None if all of it is allowed. `logged` adds fields to the audit log."""
        if self.authorizer is None:
            return None
        authorization = AuthorizationContext(
            api=requester.api,
            version=requester.version,
            principal=requester.principal,
            host=requester.host,
            authorizer=self.authorizer,
            topic_name=self._topic_name,
            exists=lambda name: self._image.topic(name) is not None,
            creates_topics=self._creates_topics,
            pause=yield_to_loop,
        )
        verdict = rule_of(authorization.api)(authorization, request)
        for operation, kind, name, decision in authorization.denials:
            _log_denied(
                authorization.principal,
                authorization.host,
                operation,
                kind,
                name,
                str(decision),
                api=authorization.api.name,
                **logged,
            )
        # An empty or invalid request passes authorization without any permission. Keep it out of the audit log, which
        # is not rate-limited.
        is_allowed = authorization.is_change_allowed and (verdict is None or verdict.request is not None)
        if is_allowed and (names := self._to_audit(requester, verdict.request)) is not None:
            log.audit(
                "administered",
                principal=authorization.principal,
                host=authorization.host,
                api=authorization.api.name,
                names=",".join(dict.fromkeys(names))[:_NAMES_CHARS_MAX],
                **logged,
            )
        return verdict

    def _to_audit(self, requester: Requester, request: Any) -> Iterable[str] | None:
        """Return the names for the audit log, or None to omit this request."""
        if requester.api not in _AUDITED_STREAMS:
            return _names(request) if requester.api in _AUDITED else None
        if (period := now_ms() // AUDIT_PERIOD_MS) != self._audited[0]:
            self._audited = period, set()
        recorded = self._audited[1]
        names = [
            t.name for t in request.topics if t.name in self._image.topic_ids and (requester, t.name) not in recorded
        ]
        recorded.update((requester, name) for name in names)
        has_notes = requester.api is ApiKey.ALTER_MIRROR_STATE and bool(request.notes)
        return names if names or has_notes else None

    def _topic_name(self, topic_id: Any) -> str | None:
        topic = self._image.topics.get(topic_id)
        return None if topic is None else topic.name


class AccessControl(AclView):
    """A broker's `AclView`. It follows the published metadata and invalidates the data plane's cached permissions."""

    def __init__(self, plane: DataPlane, config: BrokerConfig, *, on_changed: Callable[[], None]) -> None:
        """Initialize from the startup configuration. `on_changed` is called after the ACLs have changed."""
        super().__init__(config)
        self._plane = plane
        self._on_changed = on_changed
        self._known: dict[tuple[str, str], _PrincipalEntry] = {}
        self._last_number = 0

    def on_published(self, published: Published) -> None:
        """Apply changed ACLs."""
        self._creates_topics = published.config.boolean("auto.create.topics.enable")
        is_first = self._acls is None
        if self.update(published.image):
            self._plane.clear_permissions()
            if not is_first:
                self._on_changed()

    # Connections

    def allows_topic(self, principal: str, host: str, operation: Operation, topic: str) -> bool:
        """Whether a client may perform an operation on a topic. A denial is not logged."""
        if self.authorizer is None:
            return True
        return self.authorizer.decide(principal, host, operation, ResourceType.TOPIC, topic).is_allowed

    def allows_creation(self, principal: str, host: str, topic: str) -> bool:
        """Whether a client has CREATE on the cluster or on a topic. A denial is not logged."""
        return self._allows_cluster(principal, host, Operation.CREATE) or self.allows_topic(
            principal, host, Operation.CREATE, topic
        )

    def _allows_cluster(self, principal: str, host: str, operation: Operation) -> bool:
        if self.authorizer is None:
            return True
        return self.authorizer.decide(principal, host, operation, ResourceType.CLUSTER, CLUSTER_NAME).is_allowed

    def attach(self, principal: str, host: str) -> int:
        """Register a connection of this principal, and return its admission level for the data plane."""
        if self.authorizer is None or self.authorizer.is_super_user(principal):
            return EVERYTHING
        known = self._known.get((principal, host))
        if known is None:
            self._last_number += 1
            known = self._known[principal, host] = _PrincipalEntry(self._last_number)
        known.connections += 1
        return known.number

    def detach(self, principal: str, host: str) -> None:
        """Undo `attach`, when the connection closes or changes its principal."""
        known = self._known.get((principal, host))
        if known is not None:
            known.connections -= 1
            if not known.connections:
                del self._known[principal, host]
                self._plane.remove_principal(known.number)

    def may(self, principal: str, host: str, action: int, name: str) -> bool:
        """Authorize one action of a data plane query."""
        yield_to_loop()
        if action >= len(_ACTIONS):
            return True  # a quota query, which needs no permission
        operation, kind = _ACTIONS[action]
        return self.allows(principal, host, operation, kind, name)

    def check(self, context: RequestContext, request: Any) -> Verdict | None:
        """Authorize a client's request. Return None if all of it is allowed."""
        if self.authorizer is None:
            return None
        return self.check_for(context.requester(), request)

    def reject(self, context: RequestContext, request: Any, error: KafkaError) -> Verdict:
        """Return the verdict that rejects a whole request with an error."""
        return Verdict(
            None, lambda _: rejection_response(context.api, context.version, request, error.code, error.message)
        )

    def is_node(self, principal: str, host: str) -> bool:
        """Like `may_act_for_cluster`, but a denial is not logged."""
        return self._allows_cluster(principal, host, Operation.CLUSTER_ACTION)


def _log_denied(
    principal: str, host: str, operation: Operation, kind: ResourceType, name: str, reason: str, **more: str
) -> None:
    log.info(
        "denied",
        principal=principal,
        host=host,
        operation=operation.name,
        resource=f"{kind.name}:{name}",
        **more,
        reason=reason,
    )
