"""One connection: the answers that Python owes it, and its end.

Bytes never pass through here: the native I/O thread has the socket, and serves Produce and Fetch. `Network` hands on
what that says about this connection: a request of another API, at most one at a time, or that the connection is over.
So an idle connection has no task, and costs the event loop nothing.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Protocol

import trio

from ottla._auth.principals import InvalidRules
from ottla._protocol.versions import ApiKey
from ottla.broker.clock import now_ms
from ottla.broker.network.pending_reply import PendingReply
from ottla.broker.observability.event_log import EventLog
from ottla.broker.security.runtime import ANONYMOUS, COUNT, NOTHING, QUESTION, UNIDENTIFIED, read_question

if TYPE_CHECKING:
    from ottla._native import DataPlane, Request
    from ottla.broker.security.authentication import Gate, Identity
    from ottla.broker.security.listeners import Entrance

log = EventLog("connection")


class Dispatch(Protocol):
    """Where requests are answered (`dispatch`)."""

    def begin(self, connection: Connection, request: Request) -> Answer | PendingReply | NeedsTask:
        """Answer a request as far as that goes without a task."""

    async def __call__(self, connection: Connection, request: Request) -> Answer:
        """Answer a request, whatever it takes."""


Start = Callable[..., Any]
"""`Nursery.start_soon` of the nursery in which requests are answered."""


class Refuse:
    """An answer that ends the connection: no response can be encoded, or none may be given."""

    __slots__ = ("reason",)

    def __init__(self, reason: str) -> None:
        self.reason = reason


class Last:
    """An answer after which the connection ends."""

    __slots__ = ("answer", "reason")

    def __init__(self, answer: bytes, reason: str) -> None:
        self.answer = answer
        self.reason = reason


class NeedsTask:
    """A request can only be answered by a task."""


NEEDS_TASK: Final = NeedsTask()

Answer = bytes | Refuse | Last | None
"""Response header and body; None: the request has no response."""

PARKING: Final = frozenset({ApiKey.JOIN_GROUP, ApiKey.SYNC_GROUP, ApiKey.SHARE_FETCH})
"""Requests that wait for other clients, perhaps for minutes: their tasks are given up when their own client leaves.

The core's `WAITING_FOR_OTHERS` are the same: only of these does it say at once that their client is gone.
"""
UNKNOWN_SOFTWARE: Final = ("unknown", "unknown")


class Connection:
    """A client's connection, from the moment it is accepted until its end."""

    __slots__ = (
        "_dispatch",
        "_entrance",
        "_is_let_in",
        "_is_over",
        "_is_unidentified",
        "_parked",
        "_plane",
        "_start",
        "_work",
        "expires_ms",
        "gate",
        "identity",
        "listener_name",
        "local",
        "peer",
        "principal",
        "session_id",
        "software",
        "standing",
    )

    def __init__(
        self,
        plane: DataPlane,
        session_id: int,
        *,
        peer: tuple[str, int],
        local: tuple[str, int],
        listener_name: str,
        dispatch: Dispatch,
        start: Start,
        entrance: Entrance | None = None,
    ) -> None:
        """
        Args:
            local: The address that the client connected to.
            entrance: How it gets in; None: it may do everything.
        """
        self._plane = plane
        self._dispatch = dispatch
        self._start = start
        self._is_over = False
        self._parked: PendingReply | None = None
        """The answer that is to come without a task."""
        self._work: trio.CancelScope | None = None
        """Around a handler that may have to wait for other clients."""
        self.peer = peer
        self.local = local
        self.listener_name = listener_name
        self.session_id = session_id
        self.software: tuple[str, str] = UNKNOWN_SOFTWARE
        """Name and version of the client's software (KIP-511)."""
        self.standing: Callable[[], None] | None = None
        """Withdraws the answer that the data plane gives to this client without asking."""
        self._entrance = entrance
        self.principal = ANONYMOUS
        """Whom the connection belongs to, as `type:name`."""
        self.gate: Gate | None = None if entrance is None else entrance.new_gate()
        """Keeps the client out until it is authenticated."""
        self.identity: Identity | None = None
        """Who the client has proved to be."""
        self.expires_ms: int | None = None
        """When it must prove that again."""
        self._is_unidentified = entrance is not None and entrance.admission == UNIDENTIFIED
        self._is_let_in = False

    def on_request(self, request: Request) -> None:
        """Answer a request now, or see to it that it will be. A bug of ours ends this connection only."""
        try:
            if self._is_unidentified:
                self._identify()
            if request[1] == QUESTION:
                self._permit(request)
                return
            answer = self._dispatch.begin(self, request)
            if isinstance(answer, PendingReply):
                self._parked = answer.then(partial(self._answer_parked, request))
            elif isinstance(answer, NeedsTask):
                self._start(self._answer, request)
            else:
                self._send(request, answer)
        except InvalidRules as error:
            self._plane.refuse(self.session_id, str(error))
        except Exception as error:
            self._fail(error)

    def on_over(self, reason: str | None) -> None:
        """The connection is over. A handler at work goes on, unless it waits for other clients, for nobody.

        Args:
            reason: Why, if it was ended from this side.
        """
        self._is_over = True
        if self._work is not None:
            self._work.cancel()
        if self._parked is not None:
            self._parked.cancel()
        self.end_standing()
        self._let_go()
        if reason is not None:
            log.info("connection_closed", peer=f"{self.peer[0]}:{self.peer[1]}", reason=reason)

    def admit(self, admission: int) -> None:
        """Say how far the data plane is to let the client in."""
        self._plane.admit(self.session_id, admission)

    def mute(self, wait_ms: int) -> None:
        """Begin none of the client's requests for a while."""
        self._plane.mute(self.session_id, now_ms() + wait_ms)

    def on_authenticated(self, identity: Identity, expires_ms: int | None) -> None:
        """The client has proved who it is."""
        self.identity, self.expires_ms, self.gate = identity, expires_ms, None
        self._let_in(identity.principal)

    def authenticate_again(self) -> None:
        """Have the client prove once more who it is, before it is served anything else."""
        if self.identity is not None and self.gate is None:
            self.end_standing()
            self.expires_ms = None
            self.gate = self.identity.new_gate()
            self.admit(NOTHING)

    def check_session(self, now: int) -> None:
        """End what has taken too long: an authentication, or a session."""
        if self.gate is not None:
            if self.gate.is_late:
                self._plane.refuse(self.session_id, "it took too long to authenticate")
        elif self.expires_ms is not None and now >= self.expires_ms:
            self.authenticate_again()

    def _identify(self) -> None:
        """Find out whose the connection is. Certificates come with the handshake, before the first request."""
        assert self._entrance is not None
        self._is_unidentified = False
        self._let_in(self._entrance.principal_of(self.session_id))

    def _let_in(self, principal: str) -> None:
        self._let_go()
        self.principal = principal
        if self._entrance is not None and not self._is_over:
            self._is_let_in = True
            self.admit(self._entrance.access.let_in(principal, self.peer[0]))

    def _let_go(self) -> None:
        if self._is_let_in and self._entrance is not None:
            self._entrance.access.let_go(self.principal, self.peer[0])
        self._is_let_in = False

    def _permit(self, question: Request) -> None:
        """Tell the data plane what this principal may do."""
        decided = []
        if self._entrance is not None:
            access, quotas = self._entrance.access, self._entrance.quotas
            for action, name in read_question(question[5]):
                if action == COUNT:
                    quotas.charge(self.session_id, self.principal, name)
                decided.append((action, name, access.may(self.principal, self.peer[0], action, name)))
        self._plane.permit(self.session_id, decided)

    def end_standing(self) -> None:
        """No answer stands any more."""
        withdraw, self.standing = self.standing, None
        if withdraw is not None:
            withdraw()

    def _answer_parked(self, request: Request, get: Callable[[], Answer]) -> None:
        self._parked = None
        try:
            self._send(request, get())
        except Exception as error:
            self._fail(error)

    async def _answer(self, request: Request) -> None:
        try:
            answer: Answer = None
            if request[1] in PARKING:
                if self._is_over:
                    return  # its client left before this task began, and would wait and take records for nobody
                with trio.CancelScope() as self._work:
                    answer = await self._dispatch(self, request)
                self._work = None
            else:
                answer = await self._dispatch(self, request)
            self._send(request, answer)
        except Exception as error:
            self._fail(error)

    def _fail(self, error: Exception) -> None:
        log.error("connection_failed", peer=f"{self.peer[0]}:{self.peer[1]}", error=error)
        self._plane.refuse(self.session_id, "internal error")

    def _send(self, request: Request, answer: Answer) -> None:
        if self._is_over:
            return
        if isinstance(answer, Last):
            self._plane.reply(self.session_id, request[0], answer.answer)
        if isinstance(answer, (Refuse, Last)):
            self._plane.refuse(self.session_id, answer.reason)
        else:
            self._plane.reply(self.session_id, request[0], answer)
