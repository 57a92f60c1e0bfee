"""A connection against a fake data plane that records its calls."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, cast

import trio
import trio.testing

from ottla._protocol.versions import ApiKey
from ottla.broker.network.connection import NEEDS_TASK, CloseConnection, Connection, NeedsTask, Response
from ottla.broker.network.pending_reply import PendingReply

REQUEST = (1, ApiKey.METADATA, 9, 77, "client", b"")
JOIN = (1, ApiKey.JOIN_GROUP, 9, 77, "client", b"")
SESSION_ID = 5


class Notes(list[Any]):
    """The responses that the connection has sent."""

    def reply(self, _session_id: int, request_id: int, response: bytes | None) -> None:
        self.append((request_id, response))

    def reject(self, _session_id: int, reason: str) -> None:
        self.append(reason)


class Dispatching:
    """Handles each request in a task, unless `at_once` has a response for it."""

    def __init__(
        self,
        response: Callable[[Connection, Any], Awaitable[Response]],
        at_once: Callable[[Any], Response | PendingReply | NeedsTask] | None = None,
    ) -> None:
        self._respond = response
        self._at_once = at_once

    def begin(self, _connection: Connection, request: Any) -> Response | PendingReply | NeedsTask:
        return NEEDS_TASK if self._at_once is None else self._at_once(request)

    async def __call__(self, connection: Connection, request: Any) -> Response:
        return await self._respond(connection, request)


async def respond_ok(_connection: Connection, _request: Any) -> Response:
    return b"ok"


def run(
    scenario: Callable[[Connection, trio.Nursery], Awaitable[None]],
    dispatch: Callable[[Connection, Any], Awaitable[Response]] = respond_ok,
    at_once: Callable[[Any], Response | PendingReply | NeedsTask] | None = None,
) -> Notes:
    """Run `scenario` with a connection, and return its responses."""
    notes = Notes()

    async def main() -> None:
        with trio.fail_after(5):
            async with trio.open_nursery() as nursery:
                connection = Connection(
                    cast(Any, notes),
                    SESSION_ID,
                    peer=("127.0.0.1", 1),
                    local=("127.0.0.1", 2),
                    listener_name="PLAINTEXT",
                    dispatch=Dispatching(dispatch, at_once),
                    start=nursery.start_soon,
                )
                await scenario(connection, nursery)
                await trio.testing.wait_all_tasks_blocked()

    trio.run(main)
    return notes


async def send_request(connection: Connection, _nursery: trio.Nursery) -> None:
    connection.on_request(REQUEST)


def test_a_request_is_handled_by_a_task() -> None:
    assert run(send_request) == [(1, b"ok")]


def test_an_immediate_response_needs_no_task() -> None:
    async def scenario(connection: Connection, nursery: trio.Nursery) -> None:
        connection.on_request(REQUEST)
        assert not nursery.child_tasks

    assert run(scenario, at_once=lambda _request: b"now") == [(1, b"now")]


def test_a_rejection_or_a_bug_closes_the_connection_without_stopping_the_broker() -> None:
    def bug(_request: Any) -> Response:
        raise RuntimeError("a bug")

    async def bug_in_task(_connection: Connection, _request: Any) -> Response:
        raise RuntimeError("a bug")

    async def reject(_connection: Connection, _request: Any) -> Response:
        return CloseConnection("no")

    assert run(send_request, reject) == ["no"]
    assert run(send_request, at_once=lambda _request: CloseConnection("no")) == ["no"]
    assert run(send_request, bug_in_task) == ["internal error"]
    assert run(send_request, at_once=bug) == ["internal error"]


def test_a_deferred_response_needs_no_task() -> None:
    later = PendingReply(lambda: None)

    async def scenario(connection: Connection, nursery: trio.Nursery) -> None:
        connection.on_request(JOIN)
        assert not nursery.child_tasks
        later.complete(lambda: b"later")
        connection.on_closed(None)

    assert run(scenario, at_once=lambda _request: later) == [(1, b"later")]


def test_a_disconnect_cancels_the_pending_response() -> None:
    dropped: list[str] = []

    async def scenario(connection: Connection, _nursery: trio.Nursery) -> None:
        connection.on_request(JOIN)
        connection.on_closed(None)

    assert run(scenario, at_once=lambda _request: PendingReply(lambda: dropped.append("response"))) == []
    assert dropped == ["response"]


def test_a_bug_in_a_deferred_response_closes_the_connection_without_raising_to_the_completer() -> None:
    later = PendingReply(lambda: None)

    def bug() -> Response:
        raise RuntimeError("a bug")

    async def scenario(connection: Connection, _nursery: trio.Nursery) -> None:
        connection.on_request(JOIN)
        later.complete(bug)

    assert run(scenario, at_once=lambda _request: later) == ["internal error"]


def test_a_disconnect_cancels_handlers_that_wait_for_other_clients() -> None:
    async def wait_for_ever(_connection: Connection, _request: Any) -> Response:
        await trio.sleep_forever()

    async def scenario(connection: Connection, nursery: trio.Nursery) -> None:
        connection.on_request(JOIN)
        await trio.testing.wait_all_tasks_blocked()
        assert len(nursery.child_tasks) == 1
        connection.on_closed(None)

    assert run(scenario, wait_for_ever) == []


def test_no_wait_starts_for_a_disconnected_client() -> None:
    """The request and the disconnect may arrive in one batch of events, before the task runs."""
    begun = []

    async def wait_for_others(_connection: Connection, _request: Any) -> Response:
        begun.append(True)
        return b"ok"

    async def scenario(connection: Connection, _nursery: trio.Nursery) -> None:
        connection.on_request(cast(Any, JOIN))
        connection.on_closed(None)

    assert run(scenario, wait_for_others) == []
    assert not begun


def test_a_disconnect_does_not_cancel_work_in_progress() -> None:
    done: list[str] = []
    go_on = trio.Event()

    async def work(_connection: Connection, _request: Any) -> Response:
        await go_on.wait()
        done.append("work")
        return b"nobody reads this"

    async def scenario(connection: Connection, _nursery: trio.Nursery) -> None:
        connection.on_request(REQUEST)
        await trio.testing.wait_all_tasks_blocked()
        connection.on_closed(None)
        go_on.set()

    assert run(scenario, work) == []
    assert done == ["work"]
