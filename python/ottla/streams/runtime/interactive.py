"""Routing of interactive queries: to the local stores, or over HTTP to the instance that hosts the key."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final
from urllib.parse import quote

from ottla.client.lowlevel import partition_for
from ottla.streams.errors import StreamsError
from ottla.streams.queries import KeyQueryMetadata, Query, RangeQuery, Row, decode_rows, encode_query, execute_query
from ottla.streams.runtime.environment import Environment
from ottla.streams.runtime.layout import TaskId
from ottla.streams.runtime.store_json import kind_of
from ottla.streams.schema_keys import SchemaKeySerde

TIMEOUT_S: Final = 10.0
RESULT_BYTES_MAX: Final = 256 << 20
"""The limit for the encoded rows that another instance returns for one partition."""

Local = Callable[[str, Query, int | None, bool], list[list[Row]]]
"""A function that queries this instance's threads. It takes store, query, partition, and whether standbys count."""


class Interactive:
    def __init__(self, environment: Environment, local: Local) -> None:
        self._environment = environment
        self._local = local
        self.shape = environment.store_prototype

    def query(self, name: str, query: Query, *, partition: int | None = None, standby: bool = False) -> list[Row]:
        """Return the matching rows of all relevant partitions.

        Raises:
            StreamsError: A partition is unavailable.
        """
        shape, environment = self.shape(name), self._environment
        standby = standby and not query.position_bound  # a standby does not track input offsets
        if name in environment.global_stores:
            if query.position_bound:
                raise StreamsError(f"position_bound: the global store {name} has no position")
            return execute_query(shape, query)
        rows: list[Row] = []
        for task in self._tasks(name, getattr(query, "key", None), partition):
            rows += self._query_task(name, shape, query, task, standby)
        if isinstance(query, RangeQuery) and partition is None:
            rows.sort(key=lambda row: shape.key_serde.serialize(row[0]), reverse=query.reverse)
        return rows

    def stores(self) -> list[dict[str, Any]]:
        """Describe the stores that can be queried, ordered by name."""
        environment = self._environment
        return [
            {"name": name, "kind": kind, "global": name in environment.global_stores}
            for name in sorted({*environment.topology.stores, *environment.global_stores})
            if (kind := kind_of(self.shape(name))) is not None
        ]

    def metadata(self, name: str, key: Any) -> KeyQueryMetadata:
        """Return the hosts and the partition of a key.

        Raises:
            StreamsError: The instance is starting, or no task has the store.
        """
        return self._hosts(self._tasks(name, key, None, needs_one=True)[0])

    def _tasks(self, name: str, key: Any, partition: int | None, *, needs_one: bool = False) -> list[TaskId]:
        """Return the store's task for `partition` if given, else for `key` if given, else all of its tasks.

        If another writer's schema id decides where a key is, all tasks are returned for it, unless `needs_one` is set.
        """
        environment, shape = self._environment, self.shape(name)
        if not hasattr(environment, "layout"):
            raise StreamsError(f"store {name} is not available: the instance is starting")
        users, groups = set(environment.topology.users_of(name)), environment.topology.subtopologies()
        tasks = [task for task in environment.layout.inputs if not users.isdisjoint(groups[task.subtopology])]
        if partition is None and key is not None and tasks:
            if (placement := environment.topology.placements.get(name)) is not None:
                partition = placement.partition(key, len(tasks)) if placement.is_known or needs_one else None
            elif needs_one or not isinstance(shape.key_serde, SchemaKeySerde):
                partition = partition_for(shape.key_serde.serialize(key), len(tasks))
        if not (tasks := [task for task in tasks if partition in (None, task.partition)]):
            raise StreamsError(f"no task has store {name}" + ("" if partition is None else f", partition {partition}"))
        return tasks

    def _hosts(self, task: TaskId) -> KeyQueryMetadata:
        assigned = self._environment.assigned
        members = [] if assigned is None else [member for member in assigned.members.values() if member.host]
        active = next((member.host for member in members if task in member.active), None)
        return KeyQueryMetadata(active, tuple(m.host for m in members if task in m.standby), task.partition)

    def _query_task(self, name: str, shape: Any, query: Query, task: TaskId, standby: bool) -> list[Row]:
        if found := self._local(name, query, task.partition, standby):
            return found[0]
        active, standbys, _ = self._hosts(task)
        reason = f"task {task} is migrating, or its instance has no address"
        for host in filter(None, (active, *standbys) if standby else (active,)):
            if host != self._environment.settings.application_server:
                try:
                    return self._query_host(host, name, shape, query, task.partition, standby)
                except OSError as error:
                    reason = f"task {task} is migrating, or its instance {host} does not respond: {error}"
        raise StreamsError(f"store {name} is not available: {reason}")

    def _query_host(self, host: str, name: str, shape: Any, query: Query, partition: int, standby: bool) -> list[Row]:
        security, body = self._environment.query_security, encode_query(shape, query)
        path = f"/stores/{quote(name, safe='')}?partition={partition}&standby={int(standby)}"
        url = f"{security.port.scheme}://{host}{path}"
        response = security.credentials.request(
            "POST", url, timeout_s=TIMEOUT_S, direct=True, max_response_bytes=RESULT_BYTES_MAX, content=body
        )
        if response.status_code == 401:
            raise StreamsError(f"{host} rejected this instance's login: check basic.auth.user.info or bearer.auth.*")
        if response.status_code != 200:
            raise StreamsError(f"{host}: {response.text}")
        return decode_rows(shape, response.content)
