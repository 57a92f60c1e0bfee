"""Observes, checks and changes topics, queues, users and ACLs."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final, cast

import anyio

from ottla._auth.acl import Operation
from ottla._auth.acl_words import principal_of
from ottla._common.backoff import backoff
from ottla._common.queues import QUEUE_GROUP
from ottla._protocol.messages.describe_cluster import DescribeClusterRequest
from ottla._protocol.messages.describe_configs import DescribeConfigsRequest, DescribeConfigsResource
from ottla._protocol.messages.metadata import MetadataRequest
from ottla._protocol.versions import ApiKey
from ottla.broker.config import AUTHORIZER_KEYS
from ottla.broker.config.protection import allows_without_acl, super_users
from ottla.client import (
    EARLIEST,
    LATEST,
    AccessClient,
    Admin,
    ConfigSource,
    ConnectionLost,
    Consumer,
    NewTopic,
    ResourceType,
    SecuritySettings,
    TopicPartition,
)
from ottla.client._network.network import BOOTSTRAP_NODE
from ottla.client._results import check
from ottla.client.lowlevel import Network
from ottla.errors import AuthenticationError, AuthorizationError, ErrorCode, KafkaError
from ottla.project.core.plan import login_of, plan_changes
from ottla.project.core.state import Caller, Change, Comparison, Declared, Observed, Settings, TopicState

KINDS: Final = ("topic", "queue", "user", "acl")
SAMPLED_RECORDS: Final = 1_000
"""The number of records at the end of each partition that are checked for keys."""
SAMPLE_TIMEOUT_S: Final = 30
SETTLE_TIMEOUT_S: Final = 30
OVERTAKEN_WAIT_S: Final = 3
"""How long a change that another run has made may take to appear in the metadata."""
_OVERTAKEN: Final = (ErrorCode.TOPIC_ALREADY_EXISTS, ErrorCode.INVALID_PARTITIONS)
_OWN: Final = (ConfigSource.TOPIC_CONFIG, ConfigSource.GROUP_CONFIG)


def has_logins(security: SecuritySettings) -> bool:
    """Return whether a client with these settings logs in, by SASL or with a certificate."""
    has_certificate = security.get("ssl_certificate_location") or security.get("ssl_certificate_pem")
    return str(security.get("security_protocol")).startswith("SASL") or bool(has_certificate)


class _Node:
    """Sends all requests to one broker, so that the responses come from one copy of the metadata."""

    def __init__(self, network: Network, node_id: int) -> None:
        self._network, self._node_id = network, node_id

    async def send_any(self, api: ApiKey, message: Any) -> Any:
        if self._node_id == BOOTSTRAP_NODE:
            return await self._network.send_any(api, message)
        return await self._network.send(self._node_id, api, message)

    async def settings(self, kind: ResourceType, names: Sequence[str]) -> dict[str, Settings]:
        resources = tuple(
            DescribeConfigsResource(resource_type=kind, resource_name=name, configuration_keys=None) for name in names
        )
        request, found = DescribeConfigsRequest(resources=resources), {}
        for result in (await self.send_any(ApiKey.DESCRIBE_CONFIGS, request)).results if names else ():
            check(result, f"the settings of the {kind.name.lower()} {result.resource_name!r}")
            found[result.resource_name] = Settings(
                values={entry.name: entry.value or "" for entry in result.configs},
                own={entry.name for entry in result.configs if entry.config_source in _OWN},
            )
        return found


class Brokers:
    """A project's view of a cluster. Methods raise `KafkaError`.

    Args:
        admin: An open client.
        servers: Its bootstrap servers.
        security: Its TLS and SASL settings.
    """

    def __init__(self, admin: Admin, servers: str, security: SecuritySettings, declared: Declared) -> None:
        self._admin, self._servers, self._declared = admin, servers, declared
        self._security: Any = {"security_protocol": "PLAINTEXT", **security}

    async def observe(self) -> Observed:
        """Return the brokers' part of the state. It changes nothing."""
        observed = await self._observe(BOOTSTRAP_NODE, self._servers)
        for name, topic in self._declared.topics.items():
            if (state := observed.topics.get(name)) and (topic.partitions or 0) > state.partitions:
                observed.topics[name] = replace(state, may_have_keys=await self._may_have_keys(name, state))
        if observed.acls is not None or self._declared.users:
            observed.caller = await self._caller()
        return observed

    async def _observe(self, node_id: int, address: str) -> Observed:
        node, declared = _Node(self._admin.network, node_id), self._declared
        metadata = await node.send_any(ApiKey.METADATA, MetadataRequest(topics=None, allow_auto_topic_creation=False))
        layouts = {t.name: [p.replica_nodes for p in t.partitions] for t in metadata.topics if t.partitions}
        brokers = {broker.node_id for broker in metadata.brokers}
        observed = Observed(brokers=len(brokers.union(*(ids for layout in layouts.values() for ids in layout))))
        own = await node.settings(ResourceType.TOPIC, sorted(layouts.keys() & {*declared.topics, *declared.queues}))
        for name, layout in layouts.items():
            observed.topics[name] = TopicState(
                partitions=len(layout), replication_factor=min(map(len, layout)), settings=own.get(name, Settings())
            )
        groups = {q: group for q in declared.queues if q in own and (group := own[q].values.get(QUEUE_GROUP))}
        of_groups = await node.settings(ResourceType.GROUP, sorted(set(groups.values())))
        observed.groups = {queue: of_groups[group] for queue, group in groups.items()}
        access = AccessClient(cast(Network, node))
        if declared.acls or declared.principals:
            try:
                observed.acls = frozenset(await access.acls())
            except KafkaError as error:
                if error.code is not ErrorCode.SECURITY_DISABLED:
                    raise
        known = await access.users() if declared.users else {}
        for name, user in declared.users.items():
            credentials = {one: await self._log_in(address, name, user.password, one) for one in known.get(name, ())}
            observed.users[name] = login_of(user.mechanism, credentials)
        return observed

    async def _log_in(self, address: str, name: str, password: str, mechanism: str) -> Comparison:
        """Compare a password by logging in, because the brokers never return its hash."""
        if not str(self._security["security_protocol"]).startswith("SASL"):
            return "unknown"
        settings = {key: value for key, value in self._security.items() if not key.startswith("sasl_")}
        settings |= {"sasl_mechanism": mechanism, "sasl_username": name, "sasl_password": password}
        try:
            async with Admin(address, **settings) as admin:
                await admin.network.reach(timeout_ms=admin.network.request_timeout_ms)
        except AuthenticationError as error:
            return "different" if error.code is ErrorCode.SASL_AUTHENTICATION_FAILED else "unknown"
        return "same"

    async def _caller(self) -> Caller:
        security, settings = self._security, dict[str, str]()
        name = None if security.get("sasl_is_delegation_token") else security.get("sasl_username")
        if security["security_protocol"] == "PLAINTEXT":
            name = "ANONYMOUS"
        await self._admin.network.refresh(())
        with suppress(AuthorizationError):
            broker = str(min(self._admin.network.view.brokers))
            entries = await self._admin.configs.describe(ResourceType.BROKER, broker, keys=AUTHORIZER_KEYS)
            settings = {entry.name: entry.value for entry in entries if entry.value is not None}
        user = self._declared.users.get(name or "")
        return Caller(
            principal=name and principal_of(name),
            has_declared_password=user is not None and user.password == security.get("sasl_password"),
            super_users=super_users(settings),
            is_open_without_acl=allows_without_acl(settings),
        )

    async def _may_have_keys(self, name: str, state: TopicState) -> bool:
        """Return False only if the latest records of all partitions could be read, and none has a key."""
        partitions = [TopicPartition(name, index) for index in range(state.partitions)]
        with suppress(KafkaError), anyio.move_on_after(SAMPLE_TIMEOUT_S):
            starts = await self._admin.offsets.list_offsets(dict.fromkeys(partitions, EARLIEST))
            ends = await self._admin.offsets.list_offsets(dict.fromkeys(partitions, LATEST))
            if not (filled := [at for at in partitions if ends[at].offset > starts[at].offset]):
                return False
            options = {"isolation_level": "read_uncommitted", "auto_offset_reset": "earliest", **self._security}
            async with Consumer(self._servers, **options) as consumer:
                await consumer.assign(filled)
                for at in filled:
                    consumer.seek(at, max(starts[at].offset, ends[at].offset - SAMPLED_RECORDS))
                async for records in consumer.read_to_end():
                    if any(record.key is not None for record in records):
                        return True
            return False
        return True

    async def may_change_access(self) -> bool:
        """Return whether the caller may change users and ACLs, whose requests cannot be validated."""
        request = DescribeClusterRequest(include_cluster_authorized_operations=True)
        response = await self._admin.network.send_any(ApiKey.DESCRIBE_CLUSTER, request)
        return bool(response.cluster_authorized_operations >> Operation.ALTER & 1)

    async def make(self, change: Change, observed: Observed, *, validate_only: bool = False) -> None:
        """Make a change, or only have the brokers check it and the caller's rights.

        It also succeeds if another run has just made the same change.
        """
        try:
            await self._make(change, observed, validate_only=validate_only)
        except KafkaError as error:
            if error.code not in _OVERTAKEN or not await self._becomes_declared(change.key):
                raise

    async def _becomes_declared(self, key: str) -> bool:
        """Return whether a topic or a queue gets its declared state within `OVERTAKEN_WAIT_S`."""
        deadline_s, delays_ms = anyio.current_time() + OVERTAKEN_WAIT_S, backoff(20, 1_000)
        while True:
            plan = plan_changes(self._declared, await self._observe(BOOTSTRAP_NODE, self._servers))
            if all(change.key != key for change in plan.changes):
                return not any(problem.startswith((f"{key}:", f"{key}.")) for problem in plan.problems)
            if anyio.current_time() > deadline_s:
                return False
            await anyio.sleep(next(delays_ms) / 1000)

    async def _make(self, change: Change, observed: Observed, *, validate_only: bool) -> None:
        admin, name = self._admin, change.name
        if change.kind in ("user", "acl"):
            if change.acl is not None and not validate_only:
                await admin.access.create_acls([change.acl])
            elif not validate_only:
                user = self._declared.users[name]
                await admin.access.set_password(name, user.password, mechanism=user.mechanism)
            return
        is_new = change.action == "create"
        if change.builds_queue:
            options: Mapping[str, Any] = self._declared.queues[name].options
            await admin.queues.create(
                name,
                partitions=change.partitions or 1,
                replication_factor=change.replication_factor,
                if_not_exists=True,
                convert=not is_new,
                validate_only=validate_only,
                **options,
            )
        elif is_new:
            partitions, replicas = change.partitions or -1, change.replication_factor or -1
            topic = NewTopic(name=name, partitions=partitions, replication_factor=replicas, configs=change.settings)
            await admin.topics.create([topic], validate_only=validate_only)
        if is_new:
            return
        if change.group_settings:
            group = observed.topics[name].settings.values[QUEUE_GROUP]
            await admin.configs.alter(ResourceType.GROUP, group, change.group_settings, validate_only=validate_only)
        if change.settings:
            await admin.configs.alter(ResourceType.TOPIC, name, change.settings, validate_only=validate_only)
        if change.partitions:
            await admin.topics.set_partition_count(name, change.partitions, validate_only=validate_only)

    async def settle(self) -> list[int]:
        """Wait until each live broker has the declared state. Return the brokers that did not show it in time."""
        await self._admin.network.refresh(())
        waiting = dict(self._admin.network.view.brokers)
        with anyio.move_on_after(SETTLE_TIMEOUT_S):
            for delay_ms in backoff(20, 1_000):
                for node_id, broker in list(waiting.items()):
                    with suppress(ConnectionLost):
                        observed = await self._observe(node_id, f"[{broker.host}]:{broker.port}")
                        if not any(one.kind in KINDS for one in plan_changes(self._declared, observed).changes):
                            del waiting[node_id]
                if not waiting:
                    break
                await anyio.sleep(delay_ms / 1000)
                await self._admin.network.refresh(())
                waiting = {one: broker for one, broker in waiting.items() if one in self._admin.network.view.brokers}
        return sorted(waiting)
