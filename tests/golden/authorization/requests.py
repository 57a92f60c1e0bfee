"""The requests that every principal sends."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from ottla._protocol.messages import (
    add_offsets_to_txn,
    add_partitions_to_txn,
    alter_client_quotas,
    alter_configs,
    alter_partition_reassignments,
    alter_user_scram_credentials,
    create_acls,
    create_delegation_token,
    create_partitions,
    create_topics,
    delete_acls,
    delete_groups,
    delete_records,
    delete_topics,
    describe_acls,
    describe_client_quotas,
    describe_cluster,
    describe_configs,
    describe_delegation_token,
    describe_groups,
    describe_log_dirs,
    describe_producers,
    describe_quorum,
    describe_topic_partitions,
    describe_transactions,
    describe_user_scram_credentials,
    elect_leaders,
    end_txn,
    expire_delegation_token,
    fetch,
    find_coordinator,
    heartbeat,
    incremental_alter_configs,
    init_producer_id,
    join_group,
    leave_group,
    list_config_resources,
    list_groups,
    list_offsets,
    list_partition_reassignments,
    list_transactions,
    metadata,
    offset_commit,
    offset_delete,
    offset_fetch,
    offset_for_leader_epoch,
    produce,
    renew_delegation_token,
    sync_group,
    txn_offset_commit,
    unregister_broker,
    update_features,
    write_txn_markers,
)
from ottla._protocol.messages.consumer_group_describe import ConsumerGroupDescribeRequest
from ottla._protocol.messages.consumer_group_heartbeat import ConsumerGroupHeartbeatRequest
from ottla._protocol.versions import ApiKey
from tests.golden.batch import Batch


def commit_of(group: str, topic: str, topic_id: Any = None) -> offset_commit.OffsetCommitRequest:
    partition = offset_commit.OffsetCommitRequestPartition(partition_index=0, committed_offset=0)
    return offset_commit.OffsetCommitRequest(
        group_id=group,
        generation_id_or_member_epoch=-1,
        topics=(offset_commit.OffsetCommitRequestTopic(name=topic, topic_id=topic_id, partitions=(partition,)),),
    )


def requests(kind: str, topic_ids: dict[str, Any]) -> Iterator[tuple[str, ApiKey, int, Any]]:
    """Yield (description, API, version, request). Requests that change state come last."""
    topic, group, transaction = f"{kind}-t", f"{kind}-g", f"{kind}-x"
    topic_id = topic_ids[topic]
    Topic = metadata.MetadataRequestTopic
    for name in (topic, "other", f"{kind}-missing"):
        request = metadata.MetadataRequest(
            topics=(Topic(name=name),), allow_auto_topic_creation=False, include_topic_authorized_operations=True
        )
        yield f"metadata {name.removeprefix(kind)}", ApiKey.METADATA, 12, request
    yield "metadata all", ApiKey.METADATA, 12, metadata.MetadataRequest(topics=None)
    yield "metadata 0", ApiKey.METADATA, 0, metadata.MetadataRequest(topics=(Topic(name="other"),))
    for name in (topic, "other"):
        request = metadata.MetadataRequest(topics=(Topic(name=None, topic_id=topic_ids[name]),))
        yield f"metadata by id {name.removeprefix(kind)}", ApiKey.METADATA, 12, request
    yield (
        "metadata 9",
        ApiKey.METADATA,
        9,
        metadata.MetadataRequest(topics=(), include_cluster_authorized_operations=True),
    )
    Described = describe_topic_partitions.TopicRequest
    for names in ((topic,), ("other",), (topic, "other")):
        yield (
            f"partitions {len(names)} {names[0] == topic}",
            ApiKey.DESCRIBE_TOPIC_PARTITIONS,
            0,
            (
                describe_topic_partitions.DescribeTopicPartitionsRequest(
                    topics=tuple(Described(name=name) for name in names), response_partition_limit=100
                )
            ),
        )
    for include in (False, True):
        yield (
            f"cluster {include}",
            ApiKey.DESCRIBE_CLUSTER,
            1,
            describe_cluster.DescribeClusterRequest(include_cluster_authorized_operations=include, endpoint_type=1),
        )
    partition = list_offsets.ListOffsetsPartition(partition_index=0, timestamp=-1)
    yield (
        "offsets",
        ApiKey.LIST_OFFSETS,
        9,
        list_offsets.ListOffsetsRequest(
            replica_id=-1,
            topics=tuple(
                list_offsets.ListOffsetsTopic(name=name, partitions=(partition,)) for name in (topic, "other")
            ),
        ),
    )
    epochs = offset_for_leader_epoch.OffsetForLeaderPartition(partition=0, leader_epoch=0)
    yield (
        "epochs",
        ApiKey.OFFSET_FOR_LEADER_EPOCH,
        4,
        offset_for_leader_epoch.OffsetForLeaderEpochRequest(
            replica_id=-1, topics=(offset_for_leader_epoch.OffsetForLeaderTopic(topic=topic, partitions=(epochs,)),)
        ),
    )
    records = produce.PartitionProduceData(index=0, records=Batch().encode())
    for name in (topic, "other", f"{kind}-missing"):
        yield (
            f"produce {name.removeprefix(kind)}",
            ApiKey.PRODUCE,
            12,
            produce.ProduceRequest(
                acks=-1, timeout_ms=5000, topic_data=(produce.TopicProduceData(name=name, partition_data=(records,)),)
            ),
        )
    wanted = fetch.FetchPartition(partition=0, fetch_offset=0, partition_max_bytes=1000)
    for name in (topic, "other", f"{kind}-missing"):
        yield (
            f"fetch {name.removeprefix(kind)}",
            ApiKey.FETCH,
            12,
            fetch.FetchRequest(
                replica_id=-1,
                max_wait_ms=0,
                min_bytes=0,
                session_epoch=-1,
                topics=(fetch.FetchTopic(topic=name, partitions=(wanted,)),),
            ),
        )
    yield (
        "fetch by id",
        ApiKey.FETCH,
        13,
        fetch.FetchRequest(
            replica_id=-1,
            max_wait_ms=0,
            min_bytes=0,
            session_epoch=-1,
            topics=(fetch.FetchTopic(topic_id=topic_id, partitions=(wanted,)),),
        ),
    )
    for version in (2, 6):
        for key_type, key in ((0, group), (1, transaction), (0, "other")):
            request = find_coordinator.FindCoordinatorRequest(key=key, key_type=key_type, coordinator_keys=(key,))
            yield f"coordinator {version} {key_type} {key == 'other'}", ApiKey.FIND_COORDINATOR, version, request
    yield "commit", ApiKey.OFFSET_COMMIT, 9, commit_of(group, topic)
    yield "commit for another topic", ApiKey.OFFSET_COMMIT, 9, commit_of(group, "other")
    yield "commit by id", ApiKey.OFFSET_COMMIT, 10, commit_of(group, "", topic_id)
    for topics in ((topic, "other"), None):
        old = (
            None
            if topics is None
            else tuple(offset_fetch.OffsetFetchRequestTopic(name=name, partition_indexes=(0,)) for name in topics)
        )
        new = (
            None
            if topics is None
            else tuple(offset_fetch.OffsetFetchRequestTopics(name=name, partition_indexes=(0,)) for name in topics)
        )
        yield (
            f"committed 7 {topics is None}",
            ApiKey.OFFSET_FETCH,
            7,
            offset_fetch.OffsetFetchRequest(group_id=group, topics=old),
        )
        yield (
            f"committed 9 {topics is None}",
            ApiKey.OFFSET_FETCH,
            9,
            offset_fetch.OffsetFetchRequest(groups=(offset_fetch.OffsetFetchRequestGroup(group_id=group, topics=new),)),
        )
    yield (
        "committed 1",
        ApiKey.OFFSET_FETCH,
        1,
        offset_fetch.OffsetFetchRequest(
            group_id=group, topics=(offset_fetch.OffsetFetchRequestTopic(name=topic, partition_indexes=(0,)),)
        ),
    )
    yield (
        "join",
        ApiKey.JOIN_GROUP,
        9,
        join_group.JoinGroupRequest(
            group_id=group, session_timeout_ms=10_000, rebalance_timeout_ms=10_000, protocol_type="consumer"
        ),
    )
    yield "sync", ApiKey.SYNC_GROUP, 5, sync_group.SyncGroupRequest(group_id=group, generation_id=1, member_id="m")
    yield "heartbeat", ApiKey.HEARTBEAT, 4, heartbeat.HeartbeatRequest(group_id=group, generation_id=1, member_id="m")
    yield (
        "leave",
        ApiKey.LEAVE_GROUP,
        5,
        leave_group.LeaveGroupRequest(group_id=group, members=(leave_group.MemberIdentity(member_id="m"),)),
    )
    yield (
        "groups",
        ApiKey.DESCRIBE_GROUPS,
        6,
        describe_groups.DescribeGroupsRequest(groups=(group, "other"), include_authorized_operations=True),
    )
    yield "all groups", ApiKey.LIST_GROUPS, 5, list_groups.ListGroupsRequest()
    yield (
        "consumer groups",
        ApiKey.CONSUMER_GROUP_DESCRIBE,
        1,
        ConsumerGroupDescribeRequest(group_ids=(group,), include_authorized_operations=True),
    )
    yield (
        "consumer heartbeat",
        ApiKey.CONSUMER_GROUP_HEARTBEAT,
        1,
        ConsumerGroupHeartbeatRequest(
            group_id=f"{kind}-new", member_id="m", member_epoch=5, subscribed_topic_names=(topic,)
        ),
    )
    Resource = describe_configs.DescribeConfigsResource
    for resource_type, name in ((2, topic), (4, "1"), (32, group)):
        yield (
            f"configs {resource_type}",
            ApiKey.DESCRIBE_CONFIGS,
            4,
            describe_configs.DescribeConfigsRequest(
                resources=(
                    Resource(resource_type=resource_type, resource_name=name, configuration_keys=("retention.ms", "x")),
                )
            ),
        )
        changed = incremental_alter_configs.AlterConfigsResource(resource_type=resource_type, resource_name=name)
        yield (
            f"change {resource_type}",
            ApiKey.INCREMENTAL_ALTER_CONFIGS,
            1,
            (incremental_alter_configs.IncrementalAlterConfigsRequest(resources=(changed,), validate_only=True)),
        )
    replaced = alter_configs.AlterConfigsResource(resource_type=2, resource_name=topic)
    yield (
        "replace",
        ApiKey.ALTER_CONFIGS,
        2,
        alter_configs.AlterConfigsRequest(resources=(replaced,), validate_only=True),
    )
    yield (
        "config resources",
        ApiKey.LIST_CONFIG_RESOURCES,
        1,
        list_config_resources.ListConfigResourcesRequest(resource_types=(16,)),
    )
    for name in (f"{kind}-new", "new"):
        new_topic = create_topics.CreatableTopic(name=name, num_partitions=1, replication_factor=1)
        yield (
            f"create {name.removeprefix(kind)}",
            ApiKey.CREATE_TOPICS,
            7,
            create_topics.CreateTopicsRequest(topics=(new_topic,), timeout_ms=5000, validate_only=True),
        )
    grown = create_partitions.CreatePartitionsTopic(name=topic, count=2, assignments=None)
    yield (
        "grow",
        ApiKey.CREATE_PARTITIONS,
        3,
        create_partitions.CreatePartitionsRequest(topics=(grown,), timeout_ms=5000, validate_only=True),
    )
    old_records = delete_records.DeleteRecordsPartition(partition_index=0, offset=0)
    yield (
        "delete records",
        ApiKey.DELETE_RECORDS,
        2,
        delete_records.DeleteRecordsRequest(
            topics=(delete_records.DeleteRecordsTopic(name=topic, partitions=(old_records,)),), timeout_ms=5000
        ),
    )
    yield "log dirs", ApiKey.DESCRIBE_LOG_DIRS, 4, describe_log_dirs.DescribeLogDirsRequest(topics=())
    yield (
        "producers",
        ApiKey.DESCRIBE_PRODUCERS,
        0,
        describe_producers.DescribeProducersRequest(
            topics=(describe_producers.TopicRequest(name=topic, partition_indexes=(0,)),)
        ),
    )
    # Transactions
    yield (
        "transaction of nobody",
        ApiKey.END_TXN,
        4,
        end_txn.EndTxnRequest(transactional_id=transaction, producer_id=5000, producer_epoch=0, committed=True),
    )
    added = add_partitions_to_txn.AddPartitionsToTxnTopic(name=topic, partitions=(0,))
    others = add_partitions_to_txn.AddPartitionsToTxnTopic(name="other", partitions=(0,))
    for title, topics_added in (("one", (added,)), ("two", (added, others))):
        yield (
            f"add partitions {title}",
            ApiKey.ADD_PARTITIONS_TO_TXN,
            3,
            (
                add_partitions_to_txn.AddPartitionsToTxnRequest(
                    v3_and_below_transactional_id=transaction,
                    v3_and_below_producer_id=5000,
                    v3_and_below_topics=topics_added,
                )
            ),
        )
    yield (
        "add partitions as a broker",
        ApiKey.ADD_PARTITIONS_TO_TXN,
        4,
        add_partitions_to_txn.AddPartitionsToTxnRequest(
            transactions=(
                add_partitions_to_txn.AddPartitionsToTxnTransaction(
                    transactional_id=transaction, producer_id=5000, verify_only=True, topics=(added,)
                ),
            )
        ),
    )
    yield (
        "add offsets",
        ApiKey.ADD_OFFSETS_TO_TXN,
        4,
        add_offsets_to_txn.AddOffsetsToTxnRequest(transactional_id=transaction, producer_id=5000, group_id=group),
    )
    offsets = txn_offset_commit.TxnOffsetCommitRequestPartition(partition_index=0, committed_offset=0)
    yield (
        "transactional commit",
        ApiKey.TXN_OFFSET_COMMIT,
        3,
        txn_offset_commit.TxnOffsetCommitRequest(
            transactional_id=transaction,
            group_id=group,
            producer_id=5000,
            topics=(txn_offset_commit.TxnOffsetCommitRequestTopic(name=topic, partitions=(offsets,)),),
        ),
    )
    yield "markers", ApiKey.WRITE_TXN_MARKERS, 1, write_txn_markers.WriteTxnMarkersRequest()
    yield (
        "transactions",
        ApiKey.DESCRIBE_TRANSACTIONS,
        0,
        describe_transactions.DescribeTransactionsRequest(transactional_ids=(transaction,)),
    )
    yield "all transactions", ApiKey.LIST_TRANSACTIONS, 1, list_transactions.ListTransactionsRequest()
    # The cluster
    yield (
        "acls",
        ApiKey.DESCRIBE_ACLS,
        3,
        describe_acls.DescribeAclsRequest(
            resource_type_filter=2, pattern_type_filter=1, principal_filter="User:owner", operation=1, permission_type=1
        ),
    )
    nothing = delete_acls.DeleteAclsFilter(
        resource_type_filter=2, pattern_type_filter=1, principal_filter="User:new", operation=1, permission_type=1
    )
    yield "delete acls", ApiKey.DELETE_ACLS, 3, delete_acls.DeleteAclsRequest(filters=(nothing,))
    unnamed = create_acls.AclCreation(
        resource_type=4,
        resource_name="wrong",
        resource_pattern_type=3,
        principal="User:new",
        host="*",
        operation=3,
        permission_type=3,
    )
    yield "create acls", ApiKey.CREATE_ACLS, 3, create_acls.CreateAclsRequest(creations=(unnamed,))
    yield (
        "elect",
        ApiKey.ELECT_LEADERS,
        2,
        elect_leaders.ElectLeadersRequest(
            topic_partitions=(elect_leaders.TopicPartitions(topic=topic, partitions=(0,)),), timeout_ms=5000
        ),
    )
    moved = alter_partition_reassignments.ReassignablePartition(partition_index=0, replicas=None)
    yield (
        "reassign",
        ApiKey.ALTER_PARTITION_REASSIGNMENTS,
        0,
        (
            alter_partition_reassignments.AlterPartitionReassignmentsRequest(
                timeout_ms=5000,
                topics=(alter_partition_reassignments.ReassignableTopic(name=topic, partitions=(moved,)),),
            )
        ),
    )
    yield (
        "reassignments",
        ApiKey.LIST_PARTITION_REASSIGNMENTS,
        0,
        (list_partition_reassignments.ListPartitionReassignmentsRequest(topics=None, timeout_ms=5000)),
    )
    yield "quotas", ApiKey.DESCRIBE_CLIENT_QUOTAS, 1, describe_client_quotas.DescribeClientQuotasRequest()
    entity = alter_client_quotas.AlterClientQuotasRequestEntityData(entity_type="user", entity_name="new")
    limit = alter_client_quotas.OpData(key="producer_byte_rate", value=1000.0)
    yield (
        "change quotas",
        ApiKey.ALTER_CLIENT_QUOTAS,
        1,
        alter_client_quotas.AlterClientQuotasRequest(
            entries=(alter_client_quotas.AlterClientQuotasRequestEntryData(entity=(entity,), ops=(limit,)),),
            validate_only=True,
        ),
    )
    yield (
        "users",
        ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS,
        0,
        (describe_user_scram_credentials.DescribeUserScramCredentialsRequest(users=None)),
    )
    gone = alter_user_scram_credentials.ScramCredentialDeletion(name="new", mechanism=1)
    yield (
        "delete users",
        ApiKey.ALTER_USER_SCRAM_CREDENTIALS,
        0,
        (alter_user_scram_credentials.AlterUserScramCredentialsRequest(deletions=(gone,))),
    )
    metadata_log = describe_quorum.DescribeQuorumRequestTopicData(topic_name="no topic", partitions=())
    yield "quorum", ApiKey.DESCRIBE_QUORUM, 2, describe_quorum.DescribeQuorumRequest(topics=(metadata_log,))
    yield "features", ApiKey.UPDATE_FEATURES, 1, update_features.UpdateFeaturesRequest(validate_only=True)
    yield "unregister", ApiKey.UNREGISTER_BROKER, 0, unregister_broker.UnregisterBrokerRequest(broker_id=99)
    # Tokens. Describe comes first, because Kafka lists a new token only shortly after creating it.
    yield (
        "tokens",
        ApiKey.DESCRIBE_DELEGATION_TOKEN,
        3,
        (
            describe_delegation_token.DescribeDelegationTokenRequest(
                owners=(
                    describe_delegation_token.DescribeDelegationTokenOwner(principal_type="User", principal_name=kind),
                )
            )
        ),
    )
    yield (
        "create token",
        ApiKey.CREATE_DELEGATION_TOKEN,
        3,
        create_delegation_token.CreateDelegationTokenRequest(
            owner_principal_type="User", owner_principal_name="other", max_lifetime_ms=-1
        ),
    )
    yield "renew token", ApiKey.RENEW_DELEGATION_TOKEN, 2, renew_delegation_token.RenewDelegationTokenRequest(hmac=b"x")
    yield (
        "expire token",
        ApiKey.EXPIRE_DELEGATION_TOKEN,
        2,
        expire_delegation_token.ExpireDelegationTokenRequest(hmac=b"x"),
    )
    # Requests that change state
    yield (
        "producer id",
        ApiKey.INIT_PRODUCER_ID,
        4,
        init_producer_id.InitProducerIdRequest(transactional_id=transaction, transaction_timeout_ms=-5),
    )
    yield (
        "producer id without transactions",
        ApiKey.INIT_PRODUCER_ID,
        4,
        init_producer_id.InitProducerIdRequest(transactional_id=None, transaction_timeout_ms=1000, producer_id=1),
    )
    forgotten = offset_delete.OffsetDeleteRequestPartition(partition_index=0)
    yield (
        "delete offsets",
        ApiKey.OFFSET_DELETE,
        0,
        offset_delete.OffsetDeleteRequest(
            group_id=group, topics=(offset_delete.OffsetDeleteRequestTopic(name=topic, partitions=(forgotten,)),)
        ),
    )
    yield "delete groups", ApiKey.DELETE_GROUPS, 2, delete_groups.DeleteGroupsRequest(groups_names=(f"{kind}-none",))
    for version in (5, 6):
        for name in (f"{kind}-missing", "missing"):
            state = delete_topics.DeleteTopicState(name=name)
            yield (
                f"delete {version} {name.removeprefix(kind)}",
                ApiKey.DELETE_TOPICS,
                version,
                (delete_topics.DeleteTopicsRequest(topic_names=(name,), topics=(state,), timeout_ms=5000)),
            )
    state = delete_topics.DeleteTopicState(name=None, topic_id=topic_id)
    yield "delete by id", ApiKey.DELETE_TOPICS, 6, delete_topics.DeleteTopicsRequest(topics=(state,), timeout_ms=5000)
