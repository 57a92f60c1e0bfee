"""The request context that is passed to handlers."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Protocol

from msgspec import Struct

from ottla._auth.acl import Operation
from ottla._protocol.versions import ApiKey
from ottla.broker.instant import Instant
from ottla.broker.network.connection import Connection
from ottla.broker.network.forwarding import Requester

if TYPE_CHECKING:
    from ottla._native import Request
    from ottla.errors import KafkaError


class Verdict(Protocol):
    """The result of authorization: the allowed part of a request (or None), and a function to finish the response."""

    @property
    def request(self) -> Any: ...

    @property
    def finish(self) -> Callable[[Any], Any]: ...


class Access(Protocol):
    """The current ACLs. `security.runtime.AccessControl` implements it."""

    @property
    def authorizer(self) -> object:
        """None if ACLs are disabled."""

    def allows_topic(self, principal: str, host: str, operation: Operation, topic: str) -> bool:
        """Return whether a client may perform an operation on a topic. A denial is not logged."""

    def allows_creation(self, principal: str, host: str, topic: str) -> bool:
        """Return whether a client has CREATE on the cluster or on a topic. A denial is not logged."""

    def check(self, context: RequestContext, request: Any) -> Verdict | None:
        """Authorize a request. Return None if all of it is allowed. Any thread may call this."""

    def reject(self, context: RequestContext, request: Any, error: KafkaError) -> Verdict:
        """Return the verdict that rejects a whole request with an error."""


class RequestContext(Struct):
    """One request that Python serves."""

    access: Access
    connection: Connection
    api: ApiKey
    version: int
    client_id: str | None
    now: Instant
    """The time at which handling started."""
    is_immediate: bool = False
    """Whether the handler runs directly after authorization, so that neither the ACLs nor the connection changed."""
    throttle_ms: int = 0
    """How long the client must wait before its next request."""
    on_response: Callable[[Connection, Request, bytes], None] | None = None
    """Set by a plain-function handler that needs the encoded response, to cache it in the data plane."""

    def requester(self) -> Requester:
        """Return the client's identity for authorization."""
        client = self.connection
        return Requester(principal=client.principal, host=client.peer[0], api=self.api, version=self.version)

    def may_describe(self, topic: str) -> bool:
        """Return whether the client may see a topic that it did not request by name."""
        return self.may(Operation.DESCRIBE, topic)

    def may_create(self, topic: str) -> bool:
        """Return whether the current ACLs allow the client to create a topic. A denial is not logged."""
        return self.access.allows_creation(self.connection.principal, self.connection.peer[0], topic)

    def may(self, operation: Operation, topic: str) -> bool:
        """Return whether the current ACLs allow the client an operation on a topic. A denial is not logged."""
        return self.access.allows_topic(self.connection.principal, self.connection.peer[0], operation, topic)
