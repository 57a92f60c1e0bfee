"""The permissions that each API requires. Every request is checked against `RULES` before it reaches its handler.

An API that is not in the table is an inter-broker API and requires CLUSTER_ACTION. Produce and Fetch are checked in the
data plane, against the same ACLs. The rules follow Kafka's `KafkaApis` and `ControllerApis`, and recorded responses of
Apache Kafka (tests/golden/authorization).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from ottla._auth.acl import CLUSTER_NAME, Operation, ResourceType
from ottla._protocol.schema import message_shape
from ottla._protocol.versions import ApiKey
from ottla.broker.security.core.authorization import (
    ERROR_OF,
    NOT_REQUESTED,
    AuthorizationContext,
    Rule,
    Verdict,
    allow_all,
    both,
    cluster,
    described,
    each,
    name_in,
    respond,
    shown,
    topics_of_group,
    unchanged,
    whole,
)
from ottla.broker.security.core.config_rules import configs
from ottla.broker.security.core.mirror_rules import MIRROR_RULES
from ottla.broker.security.core.rejections import rejected_entries
from ottla.errors import ErrorCode

TOPIC, GROUP, CLUSTER = ResourceType.TOPIC, ResourceType.GROUP, ResourceType.CLUSTER
TRANSACTIONAL_ID = ResourceType.TRANSACTIONAL_ID

# API-specific rules


def metadata(context: AuthorizationContext, request: Any) -> Verdict:
    """Require DESCRIBE on each topic, and CREATE to auto-create one that does not exist."""
    topics = request.topics
    is_all = topics is None or (context.version == 0 and not topics)
    kept: list[Any] = []
    denied: list[Any] = []
    if not is_all:
        for topic in topics:
            name = context.topic_name(topic.topic_id) if topic.topic_id is not None else topic.name
            if name is None:
                kept.append(topic)
            elif not context.allows(Operation.DESCRIBE, TOPIC, name):
                # Echo the topic id, but do not reveal the topic's name.
                denied.append(replace(topic, name=None if topic.topic_id is not None else name))
            elif (
                request.allow_auto_topic_creation
                and context.creates_topics
                and not context.exists(name)
                and not context.allows(Operation.CREATE, CLUSTER, CLUSTER_NAME, is_requested=False)
                and not context.allows(Operation.CREATE, TOPIC, name)
            ):
                denied.append(topic)
            else:
                kept.append(topic)
        request = replace(request, topics=tuple(kept)) if denied else request

    def finish(response: Any) -> Any:
        # In version 0, an empty list means all topics. Do not return those if every requested topic was denied.
        found = [t for t in response.topics if kept or (is_all and _may_describe(context, t.name))]
        if request.include_topic_authorized_operations:
            found = [
                t if t.name is None else replace(t, topic_authorized_operations=context.operations(TOPIC, t.name))
                for t in found
            ]
        rejections = tuple(
            replace(t, topic_authorized_operations=NOT_REQUESTED)
            for t in context.reject_entries("topics", denied, ErrorCode.TOPIC_AUTHORIZATION_FAILED)
        )
        response = replace(response, topics=(*found, *rejections))
        return _with_cluster_operations(context, response, is_wanted=request.include_cluster_authorized_operations)

    return Verdict(request, finish)


def _may_describe(context: AuthorizationContext, topic: str | None) -> bool:
    return topic is None or context.allows(Operation.DESCRIBE, TOPIC, topic, is_requested=False)


def _with_cluster_operations(context: AuthorizationContext, response: Any, *, is_wanted: bool) -> Any:
    if not is_wanted:
        return response
    may_know = context.allows(Operation.DESCRIBE, CLUSTER, CLUSTER_NAME)
    return replace(response, cluster_authorized_operations=context.operations(CLUSTER, CLUSTER_NAME) if may_know else 0)


def describe_cluster(context: AuthorizationContext, request: Any) -> Verdict:
    def finish(response: Any) -> Any:
        is_wanted = request.include_cluster_authorized_operations and response.error_code is ErrorCode.NONE
        return _with_cluster_operations(context, response, is_wanted=is_wanted)

    return Verdict(request, finish)


def describe_topic_partitions(context: AuthorizationContext, request: Any) -> Verdict:
    def finish(response: Any) -> Any:
        topics = tuple(
            replace(t, topic_authorized_operations=context.operations(TOPIC, t.name))
            for t in response.topics
            if request.topics or _may_describe(context, t.name)
        )
        return replace(response, topics=topics)

    request, add_rejected = each(Operation.DESCRIBE, TOPIC, "topics", name="name")(context, request)
    return Verdict(request, add_rejected if request is None else lambda response: add_rejected(finish(response)))


def offset_fetch(context: AuthorizationContext, request: Any) -> Verdict:
    """Require DESCRIBE on each group and on each of its topics."""
    if not any(f.name == "groups" for f in message_shape(context.api, context.version, "request").fields):
        return _offsets_of_one_group(context, request)
    kept: list[Any] = []
    denied: list[Any] = []
    rejections: dict[str, list[Any]] = {}
    for group in request.groups:
        if not context.allows(Operation.DESCRIBE, GROUP, group.group_id):
            denied.append(replace(group, topics=()))
            continue
        topics = []
        for topic in group.topics or ():
            name = name_in(context, topic, "name")
            if name is None or context.allows(Operation.DESCRIBE, TOPIC, name):
                topics.append(topic)
            else:
                rejections.setdefault(group.group_id, []).append(topic)
        kept.append(group if group.topics is None else replace(group, topics=tuple(topics)))

    def finish(response: Any) -> Any:
        groups = []
        for group, of in zip(response.groups if response is not None else (), kept, strict=True):
            topics = group.topics
            if of.topics is None:
                topics = tuple(t for t in topics if _may_describe(context, t.name))
            elif group.error_code is ErrorCode.NONE and of.group_id in rejections:
                topics = (*topics, *_rejected_offsets(context, rejections[of.group_id]))
            groups.append(replace(group, topics=topics))
        rejected_groups = context.reject_entries("groups", denied, ErrorCode.GROUP_AUTHORIZATION_FAILED)
        if response is None:
            response = context.nothing()
        return replace(response, groups=(*groups, *rejected_groups))

    return Verdict(replace(request, groups=tuple(kept)) if kept else None, finish)


def _rejected_offsets(context: AuthorizationContext, topics: Sequence[Any]) -> tuple[Any, ...]:
    groups = next(f for f in message_shape(context.api, context.version, "response").fields if f.name == "groups")
    assert groups.struct is not None
    code = ErrorCode.TOPIC_AUTHORIZATION_FAILED
    one = rejected_entries(context.api, context.version, "groups", [_Group("", tuple(topics))], code)[0]
    return tuple(
        replace(t, partitions=tuple(replace(p, committed_offset=-1, metadata="") for p in t.partitions))
        for t in one.topics
    )


class _Group(NamedTuple):
    """The fields of a group that its error response needs."""

    group_id: str
    topics: tuple[Any, ...]


def _offsets_of_one_group(context: AuthorizationContext, request: Any) -> Verdict:
    """Authorize an OffsetFetch request before version 8, which has only one group."""
    if not context.allows(Operation.DESCRIBE, GROUP, request.group_id):
        response = context.reject(request, ErrorCode.GROUP_AUTHORIZATION_FAILED)
        return respond(_without_offsets(response))
    if request.topics is not None:
        request, finish = each(Operation.DESCRIBE, TOPIC, "topics", name="name")(context, request)
        return Verdict(request, lambda response: _without_offsets(finish(response)))

    def seen(response: Any) -> Any:
        return replace(response, topics=tuple(t for t in response.topics if _may_describe(context, t.name)))

    return Verdict(request, seen)


def _without_offsets(response: Any) -> Any:
    """Clear the offsets of partitions that have an authorization error."""

    def bare(partition: Any) -> Any:
        if partition.error_code not in (ErrorCode.TOPIC_AUTHORIZATION_FAILED, ErrorCode.GROUP_AUTHORIZATION_FAILED):
            return partition
        return replace(partition, committed_offset=-1, metadata="")

    return replace(
        response, topics=tuple(replace(t, partitions=tuple(map(bare, t.partitions))) for t in response.topics)
    )


_COORDINATED: Final = {0: GROUP, 1: TRANSACTIONAL_ID}
"""Resource types by coordinator key type. Type 2 is for share partitions, which only brokers look up."""


def find_coordinator(context: AuthorizationContext, request: Any) -> Verdict:
    kind = _COORDINATED.get(request.key_type)
    if request.key_type == 2:
        return cluster(Operation.CLUSTER_ACTION)(context, request)
    if kind is None:
        return Verdict(request)
    if context.version < 4:
        if context.allows(Operation.DESCRIBE, kind, request.key):
            return Verdict(request)
        return respond(replace(context.reject(request, ERROR_OF[kind]), node_id=-1, port=-1))
    request, finish = each(Operation.DESCRIBE, kind, "coordinator_keys", into="coordinators")(context, request)

    def finish_all(response: Any) -> Any:
        response = finish(response)
        return replace(
            response,
            coordinators=tuple(
                replace(c, node_id=-1, port=-1) if c.error_code is ERROR_OF[kind] else c for c in response.coordinators
            ),
        )

    return Verdict(request, finish_all)


def create_topics(context: AuthorizationContext, request: Any) -> Verdict:
    """Require CREATE on the cluster or the topic. Return a topic's configuration only with DESCRIBE_CONFIGS."""
    if context.allows(Operation.CREATE, CLUSTER, CLUSTER_NAME, is_requested=False):
        finish: Callable[[Any], Any] = unchanged
    else:
        request, finish = each(Operation.CREATE, TOPIC, "topics", name="name")(context, request)
        if request is None:
            return Verdict(None, finish)

    def hide(response: Any) -> Any:
        def shown_to(topic: Any) -> Any:
            if topic.error_code is not ErrorCode.NONE or context.allows(
                Operation.DESCRIBE_CONFIGS, TOPIC, topic.name, is_requested=False
            ):
                return topic
            return replace(
                topic,
                configs=(),
                num_partitions=-1,
                replication_factor=-1,
                topic_config_error_code=int(ErrorCode.TOPIC_AUTHORIZATION_FAILED),
            )

        return finish(replace(response, topics=tuple(map(shown_to, response.topics))))

    return Verdict(request, hide)


def delete_topics(context: AuthorizationContext, request: Any) -> Verdict:
    """Require DELETE on the cluster or the topic. Without DESCRIBE, a client does not learn whether the topic exists.

    Only authorized topics are forwarded to the controller, which may already have a topic that is still unknown here.
    """
    if context.allows(Operation.DELETE, CLUSTER, CLUSTER_NAME, is_requested=False):
        return Verdict(request)
    entries = "topics" if context.version >= 6 else "topic_names"
    kept: list[Any] = []
    rejections: list[Any] = []
    for topic in getattr(request, entries):
        given, topic_id = (topic, None) if isinstance(topic, str) else (topic.name, topic.topic_id)
        name = given if topic_id is None else context.topic_name(topic_id)
        if (given is None) == (topic_id is None):
            kept.append(topic)  # the controller rejects an entry with both a name and an id, or with neither
        elif name is None:
            rejections += rejected_entries(
                context.api, context.version, "responses", [topic], ErrorCode.UNKNOWN_TOPIC_ID
            )
        elif context.allows(Operation.DELETE, TOPIC, name):
            kept.append(topic)
        elif not context.exists(name) and _may_describe(context, name):
            code, text = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"There is no topic named {name}."
            rejections += rejected_entries(context.api, context.version, "responses", [topic], code, text)
        else:
            revealed = replace(topic, name=name) if given is None and _may_describe(context, name) else topic
            rejections += context.reject_entries("responses", [revealed], ErrorCode.TOPIC_AUTHORIZATION_FAILED)
    return _with_rejections(context, tuple(rejections), replace(request, **{entries: tuple(kept)}) if kept else None)


def _with_rejections(context: AuthorizationContext, rejections: tuple[Any, ...], request: Any) -> Verdict:
    def finish(response: Any) -> Any:
        response = context.nothing() if response is None else response
        return replace(response, responses=(*response.responses, *rejections))

    return Verdict(request, finish)


def sync_group(context: AuthorizationContext, request: Any) -> Verdict:
    """Require READ on the group. A request that lacks the protocol type or name is left for the handler to reject."""
    if context.version >= 5 and (request.protocol_type is None or request.protocol_name is None):
        return Verdict(request)
    return whole(Operation.READ, GROUP, "group_id")(context, request)


def init_producer_id(context: AuthorizationContext, request: Any) -> Verdict:
    """Require WRITE on the transactional id. An idempotent producer needs WRITE on any topic, or IDEMPOTENT_WRITE."""
    if request.transactional_id is not None:
        rule = whole(Operation.WRITE, TRANSACTIONAL_ID, "transactional_id")
    elif context.authorizer.allows_any(context.principal, context.host, Operation.WRITE, TOPIC):
        return Verdict(request)
    else:
        rule = cluster(Operation.IDEMPOTENT_WRITE)
    request, finish = rule(context, request)
    if request is None:
        return respond(replace(finish(None), producer_id=-1, producer_epoch=-1))
    return Verdict(request, finish)


def add_partitions_to_txn(context: AuthorizationContext, request: Any) -> Verdict:
    """Authorize all of a client's partitions or none. Version 4 and later are for brokers only."""
    if context.version >= 4:
        return cluster(Operation.CLUSTER_ACTION)(context, request)
    if not context.allows(Operation.WRITE, TRANSACTIONAL_ID, request.v3_and_below_transactional_id):
        return respond(context.reject(request, ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED))
    denied = {t.name for t in request.v3_and_below_topics if not context.allows(Operation.WRITE, TOPIC, t.name)}
    if not denied:
        return Verdict(request)
    results: list[Any] = []
    for topic in request.v3_and_below_topics:
        code = ErrorCode.OPERATION_NOT_ATTEMPTED
        if topic.name in denied:
            code = ErrorCode.TOPIC_AUTHORIZATION_FAILED
        elif not context.exists(topic.name):
            code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        results += context.reject_entries("results_by_topic_v3_and_below", [topic], code)
    return respond(replace(context.nothing(), results_by_topic_v3_and_below=tuple(results)))


def subscribed(rule: Rule) -> Rule:
    """Extend `rule` to require DESCRIBE on every topic that the member subscribes to by name."""

    def check(context: AuthorizationContext, request: Any) -> Verdict:
        request, finish = rule(context, request)
        if request is not None:
            for name in request.subscribed_topic_names or ():
                if not context.allows(Operation.DESCRIBE, TOPIC, name):
                    return respond(context.reject(request, ErrorCode.TOPIC_AUTHORIZATION_FAILED))
        return Verdict(request, finish)

    return check


def subscriptions_shown(rule: Rule) -> Rule:
    """Extend `rule` to hide groups whose members use topics that the client may not describe."""

    def check(context: AuthorizationContext, request: Any) -> Verdict:
        request, finish = rule(context, request)

        def hide(response: Any) -> Any:
            groups = []
            for group in response.groups:
                if all(_may_describe(context, name) for name in topics_of_group(group)):
                    groups.append(group)
                else:
                    denied = context.reject_entries("groups", [group], ErrorCode.TOPIC_AUTHORIZATION_FAILED)
                    groups += (replace(g, error_message=USES_OTHER_TOPICS) for g in denied)
            return finish(replace(response, groups=tuple(groups)))

        return Verdict(request, finish if request is None else hide)

    return check


USES_OTHER_TOPICS: Final = "The group uses topics that the client is not allowed to describe."


def describe_transactions(context: AuthorizationContext, request: Any) -> Verdict:
    request, finish = each(Operation.DESCRIBE, TRANSACTIONAL_ID, "transactional_ids", into="transaction_states")(
        context, request
    )

    def hide(response: Any) -> Any:
        states = tuple(
            replace(state, topics=tuple(t for t in state.topics if _may_describe(context, t.topic)))
            for state in response.transaction_states
        )
        return finish(replace(response, transaction_states=states))

    return Verdict(request, finish if request is None else hide)


def list_groups(context: AuthorizationContext, request: Any) -> Verdict:
    if context.allows(Operation.DESCRIBE, CLUSTER, CLUSTER_NAME, is_requested=False):
        return Verdict(request)
    return shown(Operation.DESCRIBE, GROUP, "groups", "group_id")(context, request)


def offset_for_leader_epoch(context: AuthorizationContext, request: Any) -> Verdict:
    """Require CLUSTER_ACTION (followers) or DESCRIBE on each topic (consumers)."""
    if context.allows(Operation.CLUSTER_ACTION, CLUSTER, CLUSTER_NAME, is_requested=False):
        return Verdict(request)
    return each(Operation.DESCRIBE, TOPIC, "topics", name="topic")(context, request)


def share_group_offsets(context: AuthorizationContext, request: Any) -> Verdict:
    """Require DESCRIBE on each group and on each of its topics."""
    request, finish = each(Operation.DESCRIBE, GROUP, "groups", name="group_id")(context, request)

    def hide(response: Any) -> Any:
        rejections = context.reject_entries("groups", request.groups, ErrorCode.TOPIC_AUTHORIZATION_FAILED)
        named = {group.group_id: group.topics for group in rejections}
        groups = []
        for group in response.groups:
            shown = [t for t in group.topics if _may_describe(context, t.topic_name)]
            shown += [t for t in named[group.group_id] if not context.allows(Operation.DESCRIBE, TOPIC, t.topic_name)]
            groups.append(replace(group, topics=tuple(shown)))
        return finish(replace(response, groups=tuple(groups)))

    return Verdict(request, finish if request is None else hide)


def share_records(context: AuthorizationContext, request: Any) -> Verdict:
    """Require READ on each topic, including topics that are already in the member's share session."""
    request, finish = each(Operation.READ, TOPIC, "topics", into="responses", name="name")(context, request)

    def hide(response: Any) -> Any:
        topics: list[Any] = []
        for topic in response.responses:
            name = context.topic_name(topic.topic_id)
            if name is None or context.allows(Operation.READ, TOPIC, name):
                topics.append(topic)
            else:
                topics += context.reject_entries("responses", [topic], ErrorCode.TOPIC_AUTHORIZATION_FAILED)
        return finish(replace(response, responses=tuple(topics)))

    return Verdict(request, finish if request is None else hide)


_read_group: Final = whole(Operation.READ, GROUP, "group_id")


def streams_heartbeat(context: AuthorizationContext, request: Any) -> Verdict:
    """Require READ on the group, DESCRIBE on the topology's topics, and CREATE on its missing internal topics."""
    request, finish = _read_group(context, request)
    if request is None or request.topology is None:
        return Verdict(request, finish)
    internal: set[str] = set()
    named: set[str] = set()
    for part in request.topology.subtopologies:
        internal |= {topic.name for topic in (*part.state_changelog_topics, *part.repartition_source_topics)}
        named |= {*part.source_topics, *part.repartition_sink_topics}
    creates = context.allows(Operation.CREATE, CLUSTER, CLUSTER_NAME, is_requested=False)
    for name in sorted(named | internal):
        is_new = name in internal and not creates and not context.exists(name)
        if not context.allows(Operation.DESCRIBE, TOPIC, name) or (
            is_new and not context.allows(Operation.CREATE, TOPIC, name)
        ):
            return respond(context.reject(request, ErrorCode.TOPIC_AUTHORIZATION_FAILED))
    return Verdict(request, finish)


_write_transaction: Final = whole(Operation.WRITE, TRANSACTIONAL_ID, "transactional_id")
_read_topics: Final = each(Operation.READ, TOPIC, "topics", name="name")
_describe_consumers: Final = described(
    each(Operation.DESCRIBE, GROUP, "group_ids", into="groups"),
    GROUP,
    "groups",
    name="group_id",
    operations="authorized_operations",
)
BROKERS_ONLY: Final = cluster(Operation.CLUSTER_ACTION)

RULES: Final[Mapping[ApiKey, Rule]] = {
    ApiKey.LIST_OFFSETS: each(Operation.DESCRIBE, TOPIC, "topics", name="name"),
    ApiKey.METADATA: metadata,
    ApiKey.OFFSET_COMMIT: both(_read_group, _read_topics),
    ApiKey.OFFSET_FETCH: offset_fetch,
    ApiKey.FIND_COORDINATOR: find_coordinator,
    ApiKey.JOIN_GROUP: _read_group,
    ApiKey.HEARTBEAT: _read_group,
    ApiKey.LEAVE_GROUP: _read_group,
    ApiKey.SYNC_GROUP: sync_group,
    ApiKey.DESCRIBE_GROUPS: described(
        each(Operation.DESCRIBE, GROUP, "groups"), GROUP, "groups", name="group_id", operations="authorized_operations"
    ),
    ApiKey.LIST_GROUPS: list_groups,
    ApiKey.SASL_HANDSHAKE: allow_all,
    ApiKey.API_VERSIONS: allow_all,
    ApiKey.CREATE_TOPICS: create_topics,
    ApiKey.DELETE_TOPICS: delete_topics,
    ApiKey.DELETE_RECORDS: each(Operation.DELETE, TOPIC, "topics", name="name"),
    ApiKey.INIT_PRODUCER_ID: init_producer_id,
    ApiKey.OFFSET_FOR_LEADER_EPOCH: offset_for_leader_epoch,
    ApiKey.ADD_PARTITIONS_TO_TXN: add_partitions_to_txn,
    ApiKey.ADD_OFFSETS_TO_TXN: both(_write_transaction, _read_group),
    ApiKey.END_TXN: _write_transaction,
    ApiKey.WRITE_TXN_MARKERS: cluster(Operation.ALTER, Operation.CLUSTER_ACTION),
    ApiKey.TXN_OFFSET_COMMIT: both(_write_transaction, _read_group, _read_topics),
    ApiKey.DESCRIBE_ACLS: cluster(Operation.DESCRIBE),
    ApiKey.CREATE_ACLS: cluster(Operation.ALTER),
    ApiKey.DELETE_ACLS: cluster(Operation.ALTER),
    ApiKey.DESCRIBE_CONFIGS: configs(Operation.DESCRIBE_CONFIGS, "results"),
    ApiKey.ALTER_CONFIGS: configs(Operation.ALTER_CONFIGS, "responses"),
    ApiKey.ALTER_REPLICA_LOG_DIRS: cluster(Operation.ALTER),
    ApiKey.DESCRIBE_LOG_DIRS: cluster(Operation.DESCRIBE),
    ApiKey.SASL_AUTHENTICATE: allow_all,
    ApiKey.CREATE_PARTITIONS: each(Operation.ALTER, TOPIC, "topics", into="results", name="name"),
    ApiKey.CREATE_DELEGATION_TOKEN: allow_all,
    ApiKey.RENEW_DELEGATION_TOKEN: allow_all,
    ApiKey.EXPIRE_DELEGATION_TOKEN: allow_all,
    ApiKey.DESCRIBE_DELEGATION_TOKEN: allow_all,
    ApiKey.DELETE_GROUPS: each(Operation.DELETE, GROUP, "groups_names", into="results"),
    ApiKey.ELECT_LEADERS: cluster(Operation.ALTER, in_full=True),
    ApiKey.INCREMENTAL_ALTER_CONFIGS: configs(Operation.ALTER_CONFIGS, "responses"),
    ApiKey.ALTER_PARTITION_REASSIGNMENTS: cluster(Operation.ALTER, in_full=True),
    ApiKey.LIST_PARTITION_REASSIGNMENTS: cluster(Operation.DESCRIBE),
    ApiKey.OFFSET_DELETE: both(whole(Operation.DELETE, GROUP, "group_id"), _read_topics),
    ApiKey.DESCRIBE_CLIENT_QUOTAS: cluster(Operation.DESCRIBE_CONFIGS),
    ApiKey.ALTER_CLIENT_QUOTAS: cluster(Operation.ALTER_CONFIGS),
    ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS: cluster(Operation.DESCRIBE),
    ApiKey.ALTER_USER_SCRAM_CREDENTIALS: cluster(Operation.ALTER),
    ApiKey.DESCRIBE_QUORUM: cluster(Operation.DESCRIBE),
    ApiKey.UPDATE_FEATURES: cluster(Operation.ALTER),
    ApiKey.DESCRIBE_CLUSTER: describe_cluster,
    ApiKey.DESCRIBE_PRODUCERS: each(Operation.READ, TOPIC, "topics", name="name"),
    ApiKey.UNREGISTER_BROKER: cluster(Operation.ALTER),
    ApiKey.DESCRIBE_TRANSACTIONS: describe_transactions,
    ApiKey.LIST_TRANSACTIONS: shown(Operation.DESCRIBE, TRANSACTIONAL_ID, "transaction_states", "transactional_id"),
    ApiKey.CONSUMER_GROUP_HEARTBEAT: subscribed(_read_group),
    ApiKey.CONSUMER_GROUP_DESCRIBE: subscriptions_shown(_describe_consumers),
    ApiKey.LIST_CONFIG_RESOURCES: cluster(Operation.DESCRIBE_CONFIGS),
    ApiKey.DESCRIBE_TOPIC_PARTITIONS: describe_topic_partitions,
    ApiKey.SHARE_GROUP_HEARTBEAT: subscribed(_read_group),
    ApiKey.SHARE_GROUP_DESCRIBE: subscriptions_shown(_describe_consumers),
    ApiKey.SHARE_FETCH: both(_read_group, share_records),
    ApiKey.SHARE_ACKNOWLEDGE: both(_read_group, share_records),
    ApiKey.ADD_RAFT_VOTER: cluster(Operation.ALTER),
    ApiKey.REMOVE_RAFT_VOTER: cluster(Operation.ALTER),
    ApiKey.INITIALIZE_SHARE_GROUP_STATE: BROKERS_ONLY,
    ApiKey.READ_SHARE_GROUP_STATE: BROKERS_ONLY,
    ApiKey.WRITE_SHARE_GROUP_STATE: BROKERS_ONLY,
    ApiKey.DELETE_SHARE_GROUP_STATE: BROKERS_ONLY,
    ApiKey.READ_SHARE_GROUP_STATE_SUMMARY: BROKERS_ONLY,
    ApiKey.STREAMS_GROUP_HEARTBEAT: streams_heartbeat,
    ApiKey.STREAMS_GROUP_DESCRIBE: subscriptions_shown(_describe_consumers),
    ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS: share_group_offsets,
    ApiKey.ALTER_SHARE_GROUP_OFFSETS: both(
        _read_group, each(Operation.READ, TOPIC, "topics", into="responses", name="topic_name")
    ),
    ApiKey.DELETE_SHARE_GROUP_OFFSETS: both(
        whole(Operation.DELETE, GROUP, "group_id"),
        each(Operation.READ, TOPIC, "topics", into="responses", name="topic_name"),
    ),
    ApiKey.STREAMS_GROUP_TOPOLOGY_DESCRIPTION_UPDATE: _read_group,
    ApiKey.UNREGISTER_CONTROLLER: cluster(Operation.ALTER),
    ApiKey.READ_REPLICA: cluster(Operation.CLUSTER_ACTION),
    **MIRROR_RULES,
}


def rule_of(api: ApiKey) -> Rule:
    """Return the rule of an API. An API that is not in the table is for brokers only."""
    return RULES.get(api, BROKERS_ONLY)
