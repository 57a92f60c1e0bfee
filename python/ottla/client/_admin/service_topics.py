"""Creation of the topics that a service needs, also in a cluster that is too small for their replication factor."""

from __future__ import annotations

import logging
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from ottla._common.topics import BACKUP, is_service_topic
from ottla.client._admin.configs import ResourceType
from ottla.client._admin.parts import AdminParts
from ottla.client._admin.synced_topics import create_synced
from ottla.client._admin.topics import NewTopic
from ottla.client._network.thread import log
from ottla.errors import ErrorCode, KafkaError

BROKERS_MAX: Final = 32
"""The highest reduced replication factor that is tried."""


async def create_service_topic(admin: AdminParts, topic: NewTopic) -> None:
    """Create a topic, with fewer replicas than it specifies only if the cluster has fewer brokers.

    A broker that is down still counts. Metadata omits it, and so does DescribeCluster before Kafka 4.0, but a KRaft
    controller places replicas on it. So the controller decides: the factor is lowered only after it has been rejected.

    Args:
        admin: An open admin client.
        topic: The topic, with the desired replication factor.

    Raises:
        KafkaError: As from `admin.topics.create`. `INVALID_REPLICATION_FACTOR` if the cluster has enough brokers, but
            some cannot take replicas now.
    """
    if (rejection := await _try_create(admin, topic)) is None:
        return
    wanted, views = topic.replication_factor, await admin.topics.list_topics(internal=True)
    live = set(admin.network.view.brokers)
    # A controller does not count a broker that is shutting down or cordoned, and with ZooKeeper none that is down.
    known = live.union(*(partition.replicas for view in views for partition in view.partitions.values()))
    for factor in range(min(wanted - 1, BROKERS_MAX), max(len(known), 1) - 1, -1):
        if await _try_create(admin, replace(topic, replication_factor=factor)) is None:
            level = logging.INFO if factor == 1 and await _has_one_controller(admin) else logging.WARNING
            text = "%s has replication factor %d instead of %d: there are no more brokers. %s"
            log.log(level, text, topic.name, factor, wanted, "`ottla topics set-replicas` adds replicas later.")
            return
    if down := sorted(known - live):
        text = f"{topic.name} needs {min(wanted, len(known))} replicas, but these brokers are down: {down}"
        raise KafkaError(rejection.code, f"{text}. Start them, or create the topic yourself.") from rejection
    raise rejection


async def ensure_service_topic(admin: AdminParts, topic: NewTopic) -> bool:
    """Like `create_service_topic`, but return False if the topic exists. That needs no `Create` permission."""
    try:
        await create_service_topic(admin, topic)
    except KafkaError as error:
        if error.code is ErrorCode.TOPIC_AUTHORIZATION_FAILED:
            if all(view.name != topic.name for view in await admin.topics.list_topics(internal=True)):
                raise
        elif error.code is not ErrorCode.TOPIC_ALREADY_EXISTS:
            raise
        return False
    return True


async def ensure_state_topic(admin: AdminParts, topic: NewTopic, contents: str, *, user: str) -> int:
    """Create a compacted, synced topic if it is missing, have it backed up, and return its number of partitions.

    `contents` says what the topic holds, and `user` names the service, for errors and warnings.

    Raises:
        KafkaError: As from `create_service_topic`. `INVALID_CONFIG` if the topic exists and is not compacted.
    """
    compacted = replace(topic, configs={"cleanup.policy": "compact"})
    if not await create_synced(partial(ensure_service_topic, admin), compacted, user):
        await _check_compacted(admin, topic.name, contents)
    # Another instance may have just created the topic, so some brokers may not have its metadata yet.
    await admin.network.refresh_until_known([topic.name], auto_create=False, timeout_ms=30_000)
    await _request_backup(admin, topic.name)
    (view,) = await admin.topics.describe([topic.name])
    return len(view.partitions)


async def _check_compacted(admin: AdminParts, topic: str, contents: str) -> None:
    """Check that retention cannot delete a topic's records. The check is skipped without `DescribeConfigs`."""
    try:
        entries = await admin.configs.describe(ResourceType.TOPIC, topic, keys=["cleanup.policy"])
    except KafkaError as error:
        log.info("cleanup.policy of %s is not checked: %s", topic, error)
        return
    if any(entry.value != "compact" for entry in entries):
        text = f"the topic {topic} would lose {contents}: set its cleanup.policy to compact"
        raise KafkaError(ErrorCode.INVALID_CONFIG, text)


async def _request_backup(admin: AdminParts, topic: str) -> None:
    """Have an Ottla cluster with a bucket back up a service's topic, unless it recognises the name anyway.

    Apache Kafka rejects the setting, and so does a cluster in which the client lacks `AlterConfigs`. That is no error.
    """
    if not is_service_topic(topic):
        try:
            await admin.configs.alter(ResourceType.TOPIC, topic, {BACKUP: "true"})
        except KafkaError as error:
            level = logging.DEBUG if error.code is ErrorCode.INVALID_CONFIG else logging.INFO
            log.log(level, "%s=true is not set on %s: %s", BACKUP, topic, error)


async def _try_create(admin: AdminParts, topic: NewTopic) -> KafkaError | None:
    """Create the topic, or return the rejection of its replication factor."""
    try:
        await admin.topics.create([topic])
    except KafkaError as error:
        if error.code is not ErrorCode.INVALID_REPLICATION_FACTOR:
            raise
        return error
    return None


async def _has_one_controller(admin: AdminParts) -> bool:
    """Distinguish a single broker from the first broker of a cluster that is still starting."""
    with suppress(KafkaError):  # the client may lack the permission, and a cluster with ZooKeeper has no quorum
        return len((await admin.cluster.describe_quorum()).voters) == 1
    return False
