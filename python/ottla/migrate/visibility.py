"""Finds out whether the source hides topics or groups. A broker omits those that a login may not describe."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from ottla._common.topics import CONSUMER_OFFSETS, is_valid_name
from ottla._protocol.messages.describe_cluster import DescribeClusterRequest
from ottla._protocol.messages.describe_groups import DescribeGroupsRequest
from ottla._protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from ottla._protocol.versions import ApiKey
from ottla.client import AclOperation, Admin
from ottla.connect.connectors.mirror.config import matches
from ottla.errors import ErrorCode
from ottla.migrate.plan import EVERYTHING, SCHEMAS_TOPIC, Report, Selection

PROBE: Final = "0-ottla-migrate-probe"
"""A name that only a permission for all topics or all groups covers."""


async def _denied_topics(source: Admin, names: Collection[str]) -> set[str]:
    topics = tuple(MetadataRequestTopic(name=name) for name in sorted(names))
    request = MetadataRequest(topics=topics, allow_auto_topic_creation=False)
    rows = (await source.network.send_any(ApiKey.METADATA, request)).topics
    return {row.name for row in rows if row.error_code is ErrorCode.TOPIC_AUTHORIZATION_FAILED}


async def _denied_groups(source: Admin, names: Collection[str]) -> set[str]:
    # Any broker checks the permission. Looking up the coordinator would create a topic in the source.
    request = DescribeGroupsRequest(groups=tuple(sorted(names)))
    rows = (await source.network.send_any(ApiKey.DESCRIBE_GROUPS, request)).groups
    return {row.group_id for row in rows if row.error_code is ErrorCode.GROUP_AUTHORIZATION_FAILED}


async def check_visibility(source: Admin, selection: Selection, report: Report, *, with_groups: bool = True) -> None:
    """Fail for each selected topic or group that is known to be hidden, and report a doubt. Raises KafkaError."""
    report.reconsider("hidden")
    await source.network.refresh(None)
    visible, stored = set(source.network.view.topics), set[str]()
    request = DescribeClusterRequest(include_cluster_authorized_operations=True)
    operations = (await source.network.send_any(ApiKey.DESCRIBE_CLUSTER, request)).cluster_authorized_operations
    # With this permission, the log directories name every topic, and the list of groups is complete.
    if sees_all := bool(operations >> AclOperation.DESCRIBE & 1):
        for node_id in sorted(source.network.view.brokers):
            stored |= {replica.partition.topic for replica in await source.replicas.log_dirs(node_id)}

    def doubt(kind: str) -> None:
        remedy = f"Grant it Describe on the cluster or on all {kind}, or select them with --{kind}"
        report.omit(f"any {kind} that the source's login may not describe. {remedy}")

    unlisted = {name for name in stored - visible if selection.copies(name) and name not in selection.topics}
    denied = await _denied_topics(source, {PROBE, SCHEMAS_TOPIC, *unlisted})
    for name in sorted(denied & unlisted):
        report.fail(f"hidden topic {name}", "the source's login needs Describe and Read on it. Or --exclude it")
    if not sees_all and PROBE in denied and selection.topics == EVERYTHING:
        doubt("topics")
    if not sees_all and SCHEMAS_TOPIC in denied and selection.copies(SCHEMAS_TOPIC):
        report.omit(f"schemas, if the source has any. Its login needs Read on {SCHEMAS_TOPIC}")
    if sees_all or not with_groups:
        return
    listed = [group.group_id for group in await source.groups.list_groups()]
    named = {n for n in selection.groups if is_valid_name(n) and not any(matches([n], group) for group in listed)}
    denied = await _denied_groups(source, {PROBE, *named})
    for name in sorted(denied & named):
        report.fail(f"hidden group {name}", "the source's login needs Describe on it")
    if PROBE in denied and selection.groups == EVERYTHING:
        if listed or CONSUMER_OFFSETS not in visible:
            doubt("groups")
        else:
            text = "the source has had groups, and shows none. Its login needs Describe on them. Or give --groups ''"
            report.fail("hidden groups", text)
