"""A quick check of which brokers respond and whether a controller is active.

Without a controller, no broker is fenced and no leader changes, so the metadata shows dead brokers as healthy. Every
diagnosis therefore starts here.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

import anyio
from msgspec import Struct

from ottla._protocol.messages.fetch import FetchRequest
from ottla._protocol.versions import ApiKey
from ottla.client import Admin, QuorumDescription
from ottla.client.lowlevel import FETCH_VERSION_MAX
from ottla.console.formatting import some
from ottla.errors import ErrorCode, KafkaError

STRAGGLER_S: Final = 0.8
"""Without a controller, how long the other brokers get after the first has responded."""
TIMEOUT_S: Final = 5.0
"""How long they get otherwise."""
ELECTION_S: Final = 10.0
"""How long an election may take while most brokers respond."""
MINORITY_S: Final = 1.1
"""How long the controller gets otherwise, from the first broker's response."""
RETRY_S: Final = 0.1
NO_CONTROLLER: Final = "There is no active controller"
REMEDY: Final = "Start the stopped controllers. If a majority has lost its disks, see `ottla cluster recover --help`."


class Availability(Struct, frozen=True, kw_only=True):
    """The result of `check_availability`. Exactly one of `quorum`, `no_controller` and `error` is set."""

    round_trips_ms: Mapping[int, float]
    unresponsive: Mapping[int, str]
    """The error of each broker that is in the metadata but did not respond."""
    quorum: QuorumDescription | None = None
    no_controller: str | None = None
    """A sentence that says that there is no active controller, and how that is known."""
    error: KafkaError | None = None
    """Why the quorum's state is unknown, such as a missing permission."""


class _Check:
    def __init__(self, admin: Admin, with_quorum: bool) -> None:
        self._admin, self._network = admin, admin.network
        self._with_quorum = with_quorum
        self.brokers = sorted(admin.network.view.brokers)
        self.round_trips_ms: dict[int, float] = {}
        self.unresponsive: dict[int, str] = {}
        self.quorum: QuorumDescription | None = None
        self.error: KafkaError | None = None
        self._has_response, self._are_pings_done, self._are_stragglers_known = (
            anyio.Event(),
            anyio.Event(),
            anyio.Event(),
        )

    async def run(self) -> None:
        async with anyio.create_task_group() as tasks:
            for broker_id in self.brokers:
                tasks.start_soon(self._ping, broker_id)
            await self._has_response.wait()
            began_s = anyio.current_time()
            async with anyio.create_task_group() as describing:
                if self._with_quorum:
                    describing.start_soon(self._describe_quorum)
                with anyio.move_on_after(STRAGGLER_S):
                    await self._are_pings_done.wait()
                self._are_stragglers_known.set()
                is_majority_up = 2 * len(self.round_trips_ms) > len(self.brokers)
                describing.cancel_scope.deadline = began_s + (ELECTION_S if is_majority_up else MINORITY_S)
            # An active controller fences dead brokers, so a broker that has not responded yet is probably only slow or
            # far away. Wait longer in that case.
            tasks.cancel_scope.deadline = began_s + (STRAGGLER_S if self.has_no_controller else TIMEOUT_S)
        for broker_id in sorted(set(self.brokers) - self.round_trips_ms.keys()):
            self.unresponsive.setdefault(broker_id, "it sent no response in time")

    @property
    def has_no_controller(self) -> bool:
        return self._with_quorum and self.quorum is None and (self.error is None or self.error.retriable)

    async def _ping(self, broker_id: int) -> None:
        """Time an empty Fetch, which takes the same path as a consumer's requests but reads nothing."""
        try:
            await self._network.connection(broker_id, ApiKey.FETCH)
            began_s = anyio.current_time()
            await self._network.send(broker_id, ApiKey.FETCH, FetchRequest(), version_max=FETCH_VERSION_MAX)
        except KafkaError as error:
            self.unresponsive[broker_id] = str(error)
        else:
            self.round_trips_ms[broker_id] = (anyio.current_time() - began_s) * 1000
            self._has_response.set()
        if len(self.round_trips_ms) + len(self.unresponsive) == len(self.brokers):
            self._has_response.set()
            self._are_pings_done.set()

    async def _describe_quorum(self) -> None:
        """Query a responsive broker. Only DescribeQuorum names the active controller: Metadata names any broker."""
        heard_ms: dict[int, int] = {}
        while True:
            try:
                quorum = await self._admin.cluster.describe_quorum(via=next(iter(self.round_trips_ms), -1))
            except KafkaError as error:
                self.error = error
                if not error.retriable or error.code is ErrorCode.NOT_CONTROLLER:
                    return
            else:
                # The quorum leader needs a moment to notice that it has lost its majority. So a voter that does not
                # respond to the console counts as alive only if it keeps fetching from the leader.
                await self._are_stragglers_known.wait()
                heard_ms = heard_ms or {voter.node_id: voter.last_fetch_ms for voter in quorum.voters}
                silent = [
                    v for v in quorum.voters if v.node_id in self.brokers and v.node_id not in self.round_trips_ms
                ]
                if 2 * sum(v.last_fetch_ms == heard_ms.get(v.node_id) for v in silent) < len(quorum.voters):
                    self.quorum, self.error = quorum, None
                    return
            await anyio.sleep(RETRY_S)


async def check_availability(
    admin: Admin, *, topics: Collection[str] | None = (), with_quorum: bool = True
) -> Availability:
    """Ping every broker, and describe the quorum.

    Args:
        admin: The cluster.
        topics: Refresh the metadata of these topics (None: all) at the same time. A broker delays that response
            while a leader is unresponsive.
        with_quorum: False for a user who may not describe the cluster.

    Raises:
        KafkaError: No broker responds.
    """
    await admin.network.refresh(())
    if not admin.network.view.brokers:
        raise KafkaError(ErrorCode.BROKER_NOT_AVAILABLE, "the cluster lists no live broker: they may still be starting")
    check, failure = _Check(admin, with_quorum), None
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(check.run)
        try:
            if topics is None or topics:
                await admin.network.refresh(topics)
        except KafkaError as error:
            failure = error
            tasks.cancel_scope.cancel()
    if failure is not None:
        raise failure
    unresponsive = {b: text for b, text in sorted(check.unresponsive.items()) if b in admin.network.view.brokers}
    cause = None
    if check.has_no_controller:
        cause = f"{NO_CONTROLLER}: none with a majority of the voters responded."
        if check.error is not None and f"{NO_CONTROLLER}:" in str(check.error):  # Ottla's brokers name the voters
            cause = str(check.error).removeprefix("DescribeQuorum: ")
        elif unresponsive:
            cause += f" Unreachable: {some(list(unresponsive), 10)}."
    return Availability(
        round_trips_ms=check.round_trips_ms,
        unresponsive=unresponsive,
        quorum=check.quorum,
        no_controller=cause,
        error=None if cause else check.error,
    )


async def require_controller(admin: Admin, *, timeout_s: float = TIMEOUT_S) -> None:
    """Raise `KafkaError` if no controller is active, and none becomes active within `timeout_s` seconds."""
    deadline_s = anyio.current_time() + timeout_s
    while (cause := (await check_availability(admin)).no_controller) is not None:
        if anyio.current_time() >= deadline_s:
            raise KafkaError(ErrorCode.NOT_CONTROLLER, f"{cause} {REMEDY}")
