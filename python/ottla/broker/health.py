"""The pages of a node's HTTP port, which is open from the start of its startup to the end of its shutdown.

Readiness gates rolling restarts: a node is ready when the next node may stop. It never waits for something that only
another node's readiness, or an operator, could bring about. See docs/decisions/deployment.md.
"""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Final, Protocol

import trio

from ottla.broker.config import BrokerConfig
from ottla.broker.config.endpoints import Endpoint, parse_endpoints
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.metadata.metrics import controller_families
from ottla.broker.network.connections import open_listener
from ottla.broker.observability.event_log import EventLog
from ottla.broker.observability.http import PacedPage, Page, serve_pages
from ottla.broker.observability.jmx_names import jmx_families
from ottla.broker.observability.metrics import Family, render
from ottla.broker.observability.process import process_families

if TYPE_CHECKING:
    from ottla.broker.controller.cluster_node import ClusterNode

log = EventLog("server")

CATCH_UP_S: Final = 0.5
"""How long a probe waits for a controller to confirm that it has the committed metadata."""


class Role(Protocol):
    """A broker, or a node that is only a controller, once it has started."""

    @property
    def config(self) -> BrokerConfig:
        """The configuration, with dynamic settings."""

    async def families(self) -> Iterable[Family]:
        """Return the metrics."""

    async def unready_reason(self) -> str | None:
        """Return why the node is not ready, or None. The page needs no login, so the reason names no topic."""


class ControllerRole:
    """The `Role` of a node that is only a controller."""

    def __init__(self, node: ClusterNode, config: BrokerConfig) -> None:
        self._node, self.config = node, config
        self._has_caught_up = False

    async def families(self) -> Iterable[Family]:
        return self._node.families(self.config)

    async def unready_reason(self) -> str | None:
        if self._node.leader_id < 0:
            return "no controller is active"
        if not self._has_caught_up:
            with trio.move_on_after(CATCH_UP_S):
                self._has_caught_up = await self._node.catch_up()
        return None if self._has_caught_up else "catching up with the metadata log"


class Health:
    """Serves `/livez`, `/readyz` and `/metrics` in every phase of a node's life."""

    def __init__(self, config: BrokerConfig) -> None:
        self._config = config
        self._role: Role | None = None
        self._in_flight: set[trio.CancelScope] = set()
        self._is_stopping = False
        self._cluster: tuple[ClusterNode, int] | None = None

    def open(self, nursery: trio.Nursery, resources: contextlib.ExitStack) -> Endpoint | None:
        """Serve on `ottla.http.listeners`, and return the first address. May raise `OSError` or `InvalidConfig`."""
        metrics = PacedPage(self._metrics)
        pages: dict[str, Page] = {"/metrics": metrics, "/livez": lambda: (200, "ok\n"), "/readyz": self._ready}
        opened = []
        for endpoint in parse_endpoints(self._config.text("ottla.http.listeners") or ""):
            from ottla.broker.security.http_port import http_security

            security, hosts = http_security(self._config, endpoint)
            sock = resources.enter_context(open_listener(endpoint))
            bound = Endpoint(name=endpoint.name, host=endpoint.host, port=sock.getsockname()[1])
            log.info("http_opened", host=bound.host, port=bound.port)
            nursery.start_soon(serve_pages, sock, pages, security, hosts)
            opened.append(bound)
        return opened[0] if opened else None

    @contextlib.contextmanager
    def in_cluster(self, node: ClusterNode, node_id: int) -> Iterator[None]:
        """Report the state of the quorum while the node has no role yet."""
        self._cluster = node, node_id
        try:
            yield
        finally:
            self._cluster = None

    @contextlib.contextmanager
    def serving(self, role: Role) -> Iterator[None]:
        """Let `role` fill the pages. Afterwards nothing refers to it, because a broker's data plane holds locks."""
        self._role = role
        try:
            yield
        finally:
            self._role, self._is_stopping = None, True
            for scope in self._in_flight:
                scope.cancel()

    def on_stopping(self) -> None:
        self._is_stopping = True

    async def _from_role(self, page: Callable[[Role], Awaitable[str | None]]) -> tuple[bool, str | None]:
        """Return whether the node had a role for the whole call, and the result of `page`."""
        if self._role is not None:
            with trio.CancelScope() as scope:
                self._in_flight.add(scope)
                try:
                    return True, await page(self._role)
                finally:
                    self._in_flight.remove(scope)
        return False, None

    async def _unready_reason(self) -> str | None:
        has_role, reason = await self._from_role(lambda role: role.unready_reason())
        if self._is_stopping:
            return "shutting down"
        if has_role:
            return reason
        return "waiting for the controller quorum" if self._cluster and self._cluster[0].leader_id < 0 else "starting"

    async def _ready(self) -> tuple[int, str]:
        reason = await self._unready_reason()
        return (200, "ok\n") if reason is None else (503, f"not ready: {reason}\n")

    async def _metrics(self) -> tuple[int, str]:
        ready = Family("ottla_ready", "gauge", "1 while /readyz responds with 200.")
        ready.add(int(await self._unready_reason() is None))

        async def of_role(role: Role) -> str:
            return _text([ready, *await role.families()], role.config)

        _, text = await self._from_role(of_role)
        return 200, text or _text([ready, *self._quorum_families()], self._config)

    def _quorum_families(self) -> list[Family]:
        if self._cluster is None:
            return []
        node, node_id = self._cluster
        families = controller_families(MetadataImage(), node_id, node.leader_id)
        return [family for family in families if family.name != "ottla_controller_epoch"]  # it is not known yet


def _text(families: Iterable[Family], config: BrokerConfig) -> str:
    own = [*families, *process_families()]
    return render([*own, *jmx_families(own)] if config.boolean("ottla.metrics.jmx.names.enable") else own)
