"""One process of `ottla migrate`: the real `Migration` and `Admin`, with connections of the simulated network."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import trio

from ottla._protocol.versions import ApiKey
from ottla.broker.rpc.peer import Peer
from ottla.client import Admin, ConnectionLost
from ottla.client._network import thread
from ottla.client._network.network import BOOTSTRAP_NODE, Network
from ottla.errors import KafkaError
from ottla.migrate import copier, requests
from ottla.migrate.migration import Migration
from ottla.migrate.plan import Report, Selection
from tests.simulation.cluster.loop import PROCESS, Process

if TYPE_CHECKING:
    from tests.simulation.cluster.mirroring.world import Cluster, MirrorWorld

TIMEOUT_MS: Final = 3_000
HOST: Final = "command"


def prepare_commands(fetch_bytes_max: int) -> None:
    """Run the client on the simulation's loop, with shorter timeouts."""
    replaced: list[tuple[Any, str, Any]] = [
        (thread, "call", lambda function: function()),
        (requests, "BROKER_TIMEOUT_MS", TIMEOUT_MS * 2 // 3),
        (copier, "FETCH_BYTES_MAX", fetch_bytes_max),
        (copier, "REPORT_S", 2.0),
    ]
    for owner, name, value in replaced:
        assert hasattr(owner, name), name
        setattr(owner, name, value)


class _Network(Network):
    def __init__(self, cluster: Cluster, nursery: trio.Nursery) -> None:
        super().__init__([(node.host, 9092) for node in cluster.nodes], client_id=HOST, request_timeout_ms=TIMEOUT_MS)
        self._cluster, self._nursery, self._is_watching = cluster, nursery, True
        self._peers: dict[tuple[int, bool], Peer] = {}
        self._bootstrap_id: int | None = None

    async def send(
        self,
        node_id: int,
        api: ApiKey,
        message: Any,
        *,
        version_max: int | None = None,
        timeout_ms: int | None = None,
        bypass_long_polls: bool = False,
    ) -> Any:
        if self._bootstrap_id is None:
            self._bootstrap_id = self._cluster.random.choice(self._cluster.nodes).node_id
        chosen = self._bootstrap_id if node_id == BOOTSTRAP_NODE else node_id
        is_long_poll = api is ApiKey.FETCH and not bypass_long_polls
        if (peer := self._peers.get(key := (chosen, is_long_poll))) is None:
            address: Any = partial(tuple, (f"node{chosen}", 9092))
            peer = self._peers[key] = Peer(chosen, address)
            self._nursery.start_soon(peer.run)
        has_response = False
        try:
            response = await peer.request(api, message, version=version_max, timeout_s=TIMEOUT_MS / 1000)
            has_response = True
            return response
        except KafkaError as error:
            if peer.connection is not None:
                peer.connection.close("the request was given up")
            self._on_lost(node_id, lost := ConnectionLost(str(error)))
            raise lost from None
        finally:
            self._bootstrap_id = self._bootstrap_id if has_response or chosen != self._bootstrap_id else None


def connect(cluster: Cluster, nursery: trio.Nursery) -> Admin:
    """Return an admin client whose connections run in `nursery`."""
    admin = Admin("unused:1")
    admin._network = _Network(cluster, nursery)
    return admin


class Command:
    """A run of the command. A kill stops it at any await, without cleanup."""

    def __init__(self, world: MirrorWorld, name: str) -> None:
        self.world, self.name = world, name
        self.report = Report(self._on_message)
        self.is_finished = False
        """Whether the work has returned. With no errors in `report`, the exit status is then 0."""
        self._process, self._ended = Process(HOST), trio.Event()

    async def run(self, work: Callable[[Command], Awaitable[object]]) -> Command:
        """Return when the process has ended or is killed."""
        self.world.trace("COMMAND", self.name)
        self.world.commands.append(self)
        self.world.nursery.start_soon(self._main, work)
        await self._ended.wait()
        self.world.commands.remove(self)
        return self

    def kill(self) -> None:
        self._process.is_dead = True
        self.world.network.on_death(self._process)
        self._ended.set()

    async def _main(self, work: Callable[[Command], Awaitable[object]]) -> None:
        PROCESS.set(self._process)
        world = self.world
        async with trio.open_nursery() as nursery:
            source, self.target = connect(world.source, nursery), connect(world.target, nursery)
            assert world.source.cluster_id is not None
            self.migration = Migration(
                *(source, self.target, world.source.cluster_id, Selection(), self.report),
                source_servers="source:9092",
                source_is_ottla=True,
            )
            try:
                try:
                    await work(self)
                    self.is_finished = True
                except* KafkaError as errors:
                    world.trace(self.name, "failed:", errors.exceptions[0])
            except Exception as error:
                world.fail(error)
            nursery.cancel_scope.cancel()
        self._ended.set()

    def _on_message(self, text: str) -> None:
        self.world.trace(self.name, "says:", text)
        self.world.judge.on_message(text)
