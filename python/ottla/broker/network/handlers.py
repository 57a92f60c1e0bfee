"""One module a family of APIs, each with `HANDLERS`: API key to `async (context, request) -> response`.

A handler that waits for nothing, or only for a coordinator, is a plain function: it returns the response, or
`PendingReply`.

The families stand here by name, as a family is imported on its first request: all the messages at once would cost a
third of the time that a broker takes to start.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping
from importlib import import_module
from inspect import iscoroutine
from typing import Any, Final

from ottla._protocol.versions import ApiKey
from ottla.broker.network.pending_reply import PendingReply

Handler = Callable[[Any, Any], Any]

FAMILIES: Final[Mapping[str, tuple[ApiKey, ...]]] = {
    "security.api": (ApiKey.DESCRIBE_ACLS, ApiKey.CREATE_ACLS, ApiKey.DELETE_ACLS),
    "network.api": (ApiKey.API_VERSIONS,),
    "controller.configs_api": (
        ApiKey.DESCRIBE_CONFIGS,
        ApiKey.ALTER_CONFIGS,
        ApiKey.INCREMENTAL_ALTER_CONFIGS,
        ApiKey.LIST_CONFIG_RESOURCES,
    ),
    "controller.api": (ApiKey.CREATE_TOPICS, ApiKey.DELETE_TOPICS, ApiKey.CREATE_PARTITIONS),
    "metadata.api": (ApiKey.METADATA, ApiKey.DESCRIBE_CLUSTER),
    "groups.consumer.api": (ApiKey.CONSUMER_GROUP_HEARTBEAT, ApiKey.CONSUMER_GROUP_DESCRIBE),
    "controller.elections_api": (
        ApiKey.ELECT_LEADERS,
        ApiKey.ALTER_PARTITION_REASSIGNMENTS,
        ApiKey.LIST_PARTITION_REASSIGNMENTS,
    ),
    "controller.features_api": (ApiKey.UPDATE_FEATURES, ApiKey.UNREGISTER_BROKER),
    "coordinator.api": (ApiKey.FIND_COORDINATOR,),
    "groups.api": (
        ApiKey.JOIN_GROUP,
        ApiKey.SYNC_GROUP,
        ApiKey.HEARTBEAT,
        ApiKey.LEAVE_GROUP,
        ApiKey.OFFSET_COMMIT,
        ApiKey.OFFSET_FETCH,
        ApiKey.OFFSET_DELETE,
        ApiKey.DESCRIBE_GROUPS,
        ApiKey.LIST_GROUPS,
        ApiKey.DELETE_GROUPS,
    ),
    "storage.api": (ApiKey.DELETE_RECORDS, ApiKey.DESCRIBE_LOG_DIRS, ApiKey.ALTER_REPLICA_LOG_DIRS),
    "replication.api": (ApiKey.LIST_OFFSETS, ApiKey.OFFSET_FOR_LEADER_EPOCH),
    "transactions.producer_ids_api": (ApiKey.INIT_PRODUCER_ID,),
    "controller.quorum_api": (
        ApiKey.DESCRIBE_QUORUM,
        ApiKey.ADD_RAFT_VOTER,
        ApiKey.REMOVE_RAFT_VOTER,
        ApiKey.UNREGISTER_CONTROLLER,
    ),
    "share.api": (ApiKey.SHARE_FETCH, ApiKey.SHARE_ACKNOWLEDGE),
    "groups.share.api": (
        ApiKey.SHARE_GROUP_HEARTBEAT,
        ApiKey.SHARE_GROUP_DESCRIBE,
        ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS,
        ApiKey.ALTER_SHARE_GROUP_OFFSETS,
        ApiKey.DELETE_SHARE_GROUP_OFFSETS,
    ),
    "share.state_api": (
        ApiKey.INITIALIZE_SHARE_GROUP_STATE,
        ApiKey.READ_SHARE_GROUP_STATE,
        ApiKey.WRITE_SHARE_GROUP_STATE,
        ApiKey.DELETE_SHARE_GROUP_STATE,
        ApiKey.READ_SHARE_GROUP_STATE_SUMMARY,
    ),
    "groups.streams.api": (ApiKey.STREAMS_GROUP_HEARTBEAT, ApiKey.STREAMS_GROUP_DESCRIBE),
    "transactions.api": (
        ApiKey.ADD_PARTITIONS_TO_TXN,
        ApiKey.ADD_OFFSETS_TO_TXN,
        ApiKey.END_TXN,
        ApiKey.DESCRIBE_TRANSACTIONS,
        ApiKey.LIST_TRANSACTIONS,
    ),
    "groups.txn_offset_commit_api": (ApiKey.TXN_OFFSET_COMMIT,),
    "transactions.markers_api": (ApiKey.WRITE_TXN_MARKERS, ApiKey.DESCRIBE_PRODUCERS),
    "metadata.topic_partitions_api": (ApiKey.DESCRIBE_TOPIC_PARTITIONS,),
    "security.quotas_api": (ApiKey.DESCRIBE_CLIENT_QUOTAS, ApiKey.ALTER_CLIENT_QUOTAS),
    "security.tokens_api": (
        ApiKey.CREATE_DELEGATION_TOKEN,
        ApiKey.RENEW_DELEGATION_TOKEN,
        ApiKey.EXPIRE_DELEGATION_TOKEN,
        ApiKey.DESCRIBE_DELEGATION_TOKEN,
    ),
    "security.users_api": (
        ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS,
        ApiKey.ALTER_USER_SCRAM_CREDENTIALS,
        ApiKey.SASL_HANDSHAKE,
        ApiKey.SASL_AUTHENTICATE,
    ),
}

FAMILY_OF: Final[Mapping[ApiKey, str]] = {api: family for family, apis in FAMILIES.items() for api in apis}


@functools.cache
def handler_of(api: ApiKey) -> Handler:
    """Import the family of `api` and return its handler."""
    handlers: Mapping[ApiKey, Handler] = import_module(f"ottla.broker.{FAMILY_OF[api]}").HANDLERS
    return handlers[api]


async def respond(handler: Handler, context: Any, request: Any) -> Any:
    """Return the response of a handler of either kind, once it is there."""
    found = handler(context, request)
    if isinstance(found, PendingReply):
        return await found.wait()
    return await found if iscoroutine(found) else found
