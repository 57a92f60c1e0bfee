"""No request holds the event loop for long, however many resources it names and whether or not it is authorized."""

from __future__ import annotations

import gc
import time
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import pytest
import trio
from msgspec.structs import replace

from ottla._protocol.codec import encode_request
from ottla._protocol.schema import StructShape, message_shape
from ottla._protocol.versions import API_VERSIONS, ApiKey
from ottla.broker.config.protection import AUTHORIZER, STANDARD_AUTHORIZER
from ottla.broker.node import Server
from tests.golden.authorization.filled import filled
from tests.kit.wire import ClosedByBroker, Connection

ENTRIES: Final = 20_000
STEP_S_MAX: Final = 0.1
"""CPU time, so that a busy host does not count. Without slices, such requests take several times as long."""
ATOMIC_STEP_S_MAX: Final = 1.0
"""An authorized change is decided in one step, which must be linear in its size."""
NO_ACLS: Final = {AUTHORIZER: STANDARD_AUTHORIZER}


class LongestStep(trio.abc.Instrument):
    def __init__(self) -> None:
        self.seconds, self._began_s = 0.0, time.thread_time()

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        self._began_s = time.thread_time()

    def after_task_step(self, task: trio.lowlevel.Task) -> None:
        self.seconds = max(self.seconds, time.thread_time() - self._began_s)


def numbered(value: Any, shape: StructShape | None, kind: str, number: int) -> Any:
    """Return a distinct entry for each number, without nested entries."""
    if shape is None:
        return {"string": f"n{number}", "uuid": uuid.UUID(int=number + 1), "int8": 1}.get(kind, number)
    fields: dict[str, Any] = {f.name: () for f in shape.fields if f.is_array}
    key = next((f for f in shape.fields if f.kind in ("string", "int32", "uuid") and not f.is_array), None)
    return replace(value, **fields, **({} if key is None else {key.name: numbered(None, None, key.kind, number)}))


def widened(value: Any, shape: StructShape, entries: int) -> Iterator[tuple[str, Any]]:
    """For each array in a message, at any depth, yield its path and the message with many entries in it."""
    for field in shape.fields:
        own = getattr(value, field.name)
        first = (own[0] if own else None) if field.is_array else own
        if field.struct is not None:
            first = first or field.struct.target()
            for path, inner in widened(first, field.struct, entries):
                yield f"{field.name}.{path}", replace(value, **{field.name: (inner,) if field.is_array else inner})
        if field.is_array:
            many = tuple(numbered(first, field.struct, field.kind, number) for number in range(entries))
            yield field.name, replace(value, **{field.name: many})


def long_steps(directory: Path, settings: dict[str, str], apis: list[ApiKey] | None) -> dict[str, float]:
    """Send each wide request to a broker. Return the longest step of those that exceed `STEP_S_MAX`."""
    longest, found = LongestStep(), {}
    small = {
        f"{name}.num.partitions": "1"
        for name in ("offsets.topic", "transaction.state.log", "share.coordinator.state.topic")
    }
    server = Server(
        {
            "listeners": "PLAINTEXT://127.0.0.1:0",
            "log.dirs": str(directory),
            "auto.create.topics.enable": "false",
            **small,
            **settings,
        }
    )

    def send(port: int, api: ApiKey, version: int, request: Any) -> None:
        with Connection(("127.0.0.1", port)) as connection:
            connection.socket.settimeout(300)
            connection.send_body(api, version, encode_request(api, version, request))
            try:
                connection.receive_frame()
            except ClosedByBroker:
                return

    def send_all(port: int) -> None:
        topic_id = None
        if not settings:
            with Connection(("127.0.0.1", port)) as connection:
                create = filled(ApiKey.CREATE_TOPICS, group="g", topic="t")
                topic = replace(create.topics[0], num_partitions=1, replication_factor=1, assignments=(), configs=())
                topic_id = connection.call(ApiKey.CREATE_TOPICS, 7, replace(create, topics=(topic,))).topics[0].topic_id
            for key_type in (0, 1):
                send(
                    port,
                    ApiKey.FIND_COORDINATOR,
                    3,
                    replace(filled(ApiKey.FIND_COORDINATOR, group="g", topic="t"), key="g", key_type=key_type),
                )
        for api in apis or server.handlers.versions():
            version = (
                3
                if api is ApiKey.ADD_PARTITIONS_TO_TXN
                else 12
                if api in (ApiKey.PRODUCE, ApiKey.FETCH)
                else API_VERSIONS[api][1]
            )
            request = filled(api, group="g", topic="t", topic_id=topic_id)
            request = replace(request, acks=1) if api is ApiKey.PRODUCE else request
            send(port, api, version, request)  # the first request imports the handler module
            for path, wide in widened(request, message_shape(api, version, "request"), ENTRIES):
                longest.seconds = 0
                send(port, api, version, wide)
                print(f"{api.name} {path}: {longest.seconds:.3f} s", flush=True)
                if longest.seconds > STEP_S_MAX:
                    found[f"{api.name} {path}"] = round(longest.seconds, 2)

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            ready = await nursery.start(server.run)
            try:
                await trio.to_thread.run_sync(send_all, ready.port)
            finally:
                server.stop()

    gc.disable()  # otherwise collecting the test's own objects could count toward the broker's time
    try:
        trio.run(main, instruments=[longest])
    finally:
        gc.enable()
    return found


def test_rejected_requests_run_in_slices(tmp_path: Path) -> None:
    found = long_steps(tmp_path, NO_ACLS, [ApiKey.DESCRIBE_GROUPS, ApiKey.METADATA, ApiKey.PRODUCE])
    # The data plane receives the decisions for all topics of a Produce request in one call.
    assert found.pop("PRODUCE topic_data", 0) < ATOMIC_STEP_S_MAX
    assert found == {}


def test_authorized_requests_run_in_slices(tmp_path: Path) -> None:
    assert long_steps(tmp_path, {}, [ApiKey.DESCRIBE_GROUPS, ApiKey.FIND_COORDINATOR, ApiKey.LIST_OFFSETS]) == {}


@pytest.mark.soak
@pytest.mark.parametrize("settings", [NO_ACLS, {}], ids=["rejected", "authorized"])
def test_every_array_of_every_api(tmp_path: Path, settings: dict[str, str]) -> None:
    limit_s = STEP_S_MAX if settings else ATOMIC_STEP_S_MAX
    assert {name: seconds for name, seconds in long_steps(tmp_path, settings, None).items() if seconds > limit_s} == {}
