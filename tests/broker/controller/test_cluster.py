"""Broker registration, fencing and restarts, and the resulting leader changes."""

from __future__ import annotations

import uuid

import pytest
from msgspec.structs import replace

from ottla._protocol.messages.allocate_producer_ids import AllocateProducerIdsRequest, AllocateProducerIdsResponse
from ottla._protocol.messages.create_topics import (
    CreatableReplicaAssignment,
    CreatableTopic,
    CreatableTopicConfig,
    CreateTopicsRequest,
)
from ottla._protocol.messages.elect_leaders import ElectLeadersRequest, TopicPartitions
from ottla._protocol.messages.incremental_alter_configs import (
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
)
from ottla._protocol.messages.unregister_broker import UnregisterBrokerRequest
from ottla._protocol.messages.update_features import FeatureUpdateKey, UpdateFeaturesRequest, UpdateFeaturesResponse
from ottla.broker.metadata.core.features import supported_feature_ranges
from ottla.broker.metadata.core.records import NO_LEADER, FeatureLevelRecord, PartitionChangeRecord
from ottla.errors import ErrorCode
from tests.kit.controller import FEATURES, Cluster, create


def test_a_broker_serves_once_it_has_seen_its_own_registration() -> None:
    cluster = Cluster()
    epoch = cluster.register(1).broker_epoch
    assert cluster.image().brokers[1].fenced
    assert cluster.heartbeat(1, current_metadata_offset=epoch - 1).is_fenced
    assert not cluster.heartbeat(1, current_metadata_offset=epoch).is_fenced
    assert not cluster.image().brokers[1].fenced


def test_every_start_of_a_standalone_broker_bumps_the_leader_epoch_once() -> None:
    cluster = Cluster().start(1)
    create(cluster, "t", (1,), (1,))
    before = len(cluster.log)
    for start in (1, 2, 3):
        cluster.change_leader()  # equivalent to restarting a single node
        cluster.start(1)
        for index in (0, 1):
            partition = cluster.partition("t", index)
            assert (partition.leader, partition.leader_epoch, partition.isr) == (1, start, (1,))
    changes = [record for record in cluster.log[before:] if isinstance(record, PartitionChangeRecord)]
    assert len(changes) == 3 * 2, "one change a partition and start"


def test_a_silent_broker_is_fenced_and_loses_leadership() -> None:
    cluster = Cluster().start(1, 2, 3)
    create(cluster, "t", (1, 2), (2, 3))
    create(cluster, "lone", (1,))
    cluster.tick(8_000)
    cluster.heartbeat(2)
    cluster.heartbeat(3)
    cluster.tick(8_999)
    assert not cluster.image().brokers[1].fenced
    cluster.tick(9_000)
    assert cluster.image().brokers[1].fenced
    assert (cluster.partition("t", 0).leader, cluster.partition("t", 0).isr) == (2, (2,))
    assert cluster.partition("t", 1).leader_epoch == 0, "untouched"
    lone = cluster.partition("lone")
    assert (lone.leader, lone.isr, lone.eligible_leader_replicas) == (NO_LEADER, (), (1,))
    cluster.heartbeat(1)
    assert cluster.partition("lone").leader == 1
    assert cluster.partition("t", 0).leader == 2, "leadership does not jump back by itself"


@pytest.mark.parametrize(("elected_ms", "fenced_ms"), [(2_000, 9_000), (60_000, 61_000)])
def test_the_session_of_the_former_controller_counts_from_its_last_message(elected_ms: int, fenced_ms: int) -> None:
    cluster = Cluster().start(1, 2)
    cluster.now_ms = elected_ms
    cluster.change_leader()
    cluster.controller.cluster.sessions.backdate(1, heard_ms=0, left_ms_min=1_000)
    cluster.tick(fenced_ms - 1)
    assert not cluster.image().brokers[1].fenced
    cluster.tick(fenced_ms)
    assert [broker.fenced for broker in cluster.image().brokers.values()] == [True, False]


def test_brokers_that_time_out_together_leave_no_dead_leader() -> None:
    cluster = Cluster().start(1, 2, 3)
    create(cluster, "t", (1, 2, 3), (2, 1, 3))
    create(cluster, "both", (1, 2))
    cluster.tick(5_000)
    cluster.heartbeat(3)
    cluster.tick(9_000)
    assert [cluster.partition("t", index).leader for index in range(2)] == [3, 3]
    assert cluster.partition("t", 0).isr == (3,)
    last = cluster.partition("both")
    assert (last.leader, last.isr) == (NO_LEADER, ())
    assert len(last.eligible_leader_replicas) == 1, "the replica that left last holds everything"


def test_a_duplicate_broker_id_is_rejected_while_the_first_broker_is_alive() -> None:
    cluster = Cluster().start(1)
    assert cluster.register(1).error_code is ErrorCode.DUPLICATE_BROKER_REGISTRATION
    cluster.now_ms = 9_000
    assert cluster.register(1).error_code is ErrorCode.NONE


def test_registering_again_with_the_same_incarnation_changes_no_epoch() -> None:
    cluster = Cluster()
    incarnation_id = uuid.UUID(int=7)
    first = cluster.register(1, incarnation_id=incarnation_id)
    cluster.heartbeat(1)
    assert cluster.register(1, incarnation_id=incarnation_id).broker_epoch == first.broker_epoch
    assert not cluster.image().brokers[1].fenced


def test_invalid_registrations_are_rejected() -> None:
    cluster = Cluster()
    assert cluster.register(1, cluster_id="other").error_code is ErrorCode.INCONSISTENT_CLUSTER_ID
    assert cluster.register(1, listeners=()).error_code is ErrorCode.INVALID_REGISTRATION
    assert cluster.register(1, features=()).error_code is ErrorCode.UNSUPPORTED_VERSION
    assert cluster.register(1, incarnation_id=None).error_code is ErrorCode.INVALID_REGISTRATION
    mine = uuid.UUID(int=700)
    for directories in ((), (None,), (uuid.UUID(int=1),), (mine, mine)):
        assert cluster.register(1, log_dirs=directories).error_code is ErrorCode.INVALID_REGISTRATION
    assert cluster.image().brokers == {}
    cluster.register(2, log_dirs=(mine,))
    assert cluster.register(1, log_dirs=(mine,)).error_code is ErrorCode.INVALID_REGISTRATION, "broker 2's directory"


def test_controlled_shutdown_moves_leadership_and_completes_when_all_brokers_know() -> None:
    cluster = Cluster().start(1, 2, 3)
    create(cluster, "t", (1, 2))
    assert not cluster.heartbeat(1, want_shut_down=True).should_shut_down
    assert (cluster.partition("t").leader, cluster.partition("t").isr) == (2, (2,))
    cluster.heartbeat(2)
    waiting = cluster.heartbeat(1, want_shut_down=True)
    assert (waiting.is_fenced, waiting.should_shut_down) == (False, False), "broker 3 might still fetch from it"
    cluster.heartbeat(3)
    gone = cluster.heartbeat(1, want_shut_down=True)
    assert (gone.is_fenced, gone.should_shut_down) == (True, True)
    assert cluster.register(1).error_code is ErrorCode.NONE, "it need not wait for its old session"
    assert not cluster.heartbeat(1).is_fenced


def test_a_controlled_shutdown_survives_a_change_of_controller() -> None:
    cluster = Cluster().start(1, 2)
    create(cluster, "t", (1, 2))
    cluster.heartbeat(1, want_shut_down=True)
    cluster.change_leader()
    assert cluster.partition("t").leader == 2
    assert not cluster.heartbeat(1, want_shut_down=True).should_shut_down
    cluster.heartbeat(2)
    assert cluster.heartbeat(1, want_shut_down=True).should_shut_down


def test_a_broker_that_leads_nothing_shuts_down_immediately() -> None:
    cluster = Cluster().start(1, 2)
    create(cluster, "t", (1, 2))
    assert cluster.heartbeat(2, want_shut_down=True).should_shut_down
    assert cluster.partition("t").isr == (1,)
    assert not cluster.image().brokers[1].fenced


def test_a_broker_known_to_be_down_is_fenced_before_its_session_expires() -> None:
    cluster = Cluster().start(1, 2)
    create(cluster, "t", (1, 2))
    cluster.take(cluster.controller.on_broker_lost(1))
    assert (cluster.image().brokers[1].fenced, cluster.partition("t").leader) == (True, 2)
    assert cluster.register(1).error_code is ErrorCode.NONE, "the next broker with its id is accepted"
    assert not cluster.controller.on_broker_lost(1), "it is fenced already"


def test_a_broken_connection_frees_the_id_without_fencing() -> None:
    cluster = Cluster().start(1)
    cluster.controller.release_broker_id(1)
    assert not cluster.image().brokers[1].fenced
    cluster.heartbeat(1)
    assert cluster.register(1).error_code is ErrorCode.DUPLICATE_BROKER_REGISTRATION, "it lives after all"
    cluster.controller.release_broker_id(1)
    assert cluster.register(1).error_code is ErrorCode.NONE


def test_a_stale_broker_epoch_is_rejected() -> None:
    cluster = Cluster().start(1)
    assert cluster.heartbeat(1, broker_epoch=99).error_code is ErrorCode.STALE_BROKER_EPOCH
    cluster.epochs[5] = 0
    assert cluster.heartbeat(5).error_code is ErrorCode.BROKER_ID_NOT_REGISTERED


def test_producer_id_blocks_never_repeat() -> None:
    cluster = Cluster().start(1)
    seen: set[int] = set()
    for _ in range(3):
        response = cluster.call(AllocateProducerIdsRequest(broker_id=1, broker_epoch=cluster.epochs[1]))
        assert response.producer_id_len == 1000
        block = set(range(response.producer_id_start, response.producer_id_start + response.producer_id_len))
        assert not block & seen
        seen |= block
        cluster.change_leader(through_snapshot=True)
    stale = cluster.call(AllocateProducerIdsRequest(broker_id=1, broker_epoch=99))
    assert stale == AllocateProducerIdsResponse(error_code=ErrorCode.STALE_BROKER_EPOCH)


def test_a_preferred_election_restores_the_first_replica_as_leader() -> None:
    cluster = Cluster().start(1, 2)
    create(cluster, "t", (1, 2))
    cluster.tick(8_000)
    cluster.heartbeat(2)
    cluster.tick(9_000)
    wanted = ElectLeadersRequest(topic_partitions=(TopicPartitions(topic="t", partitions=(0,)),), election_type=0)

    def elect() -> ErrorCode:
        response = cluster.call(wanted)
        code: ErrorCode = response.replica_election_results[0].partition_result[0].error_code
        return code

    assert elect() is ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE
    cluster.heartbeat(1)
    assert elect() is ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE, "live, but not in sync"
    topic_id = cluster.image().topic_ids["t"]
    cluster.take([PartitionChangeRecord(partition_id=0, topic_id=topic_id, isr=(1, 2))])
    assert elect() is ErrorCode.NONE
    assert cluster.partition("t").leader == 1
    assert elect() is ErrorCode.ELECTION_NOT_NEEDED


def test_an_unclean_election_picks_any_live_replica() -> None:
    cluster = Cluster().start(1, 2)
    create(cluster, "t", (1, 2))
    topic_id = cluster.image().topic_ids["t"]
    cluster.take([PartitionChangeRecord(partition_id=0, topic_id=topic_id, isr=(1,))])
    cluster.tick(8_000)
    cluster.heartbeat(2)
    cluster.tick(9_000)
    assert cluster.partition("t").leader == NO_LEADER
    wanted = (TopicPartitions(topic="t", partitions=(0,)),)
    cluster.call(ElectLeadersRequest(topic_partitions=wanted, election_type=1))
    partition = cluster.partition("t")
    assert (partition.leader, partition.isr, partition.leader_recovery_state) == (2, (2,), 1)


def test_a_topic_may_enable_unclean_election() -> None:
    cluster = Cluster().start(1, 2)
    configs = (CreatableTopicConfig(name="unclean.leader.election.enable", value="true"),)
    assignments = (CreatableReplicaAssignment(partition_index=0, broker_ids=(1, 2)),)
    topic = CreatableTopic(name="t", num_partitions=-1, replication_factor=-1, assignments=assignments, configs=configs)
    cluster.call(CreateTopicsRequest(topics=(topic,)))
    topic_id = cluster.image().topic_ids["t"]
    cluster.take([PartitionChangeRecord(partition_id=0, topic_id=topic_id, isr=(1,))])
    cluster.tick(8_000)
    cluster.heartbeat(2)
    cluster.tick(9_000)
    partition = cluster.partition("t")
    assert (partition.leader, partition.isr, partition.leader_recovery_state) == (2, (2,), 1)


def test_an_unregistered_broker_is_removed() -> None:
    cluster = Cluster().start(1, 2)
    create(cluster, "t", (1, 2))
    assert cluster.call(UnregisterBrokerRequest(broker_id=9)).error_code is ErrorCode.BROKER_ID_NOT_REGISTERED
    assert cluster.call(UnregisterBrokerRequest(broker_id=1)).error_code is ErrorCode.NONE
    assert set(cluster.image().brokers) == {2}
    assert cluster.partition("t").leader == 2
    assert supported_feature_ranges() == cluster.image().brokers[2].features


def test_a_feature_update_may_include_an_unchanged_level_left_by_kafka() -> None:
    cluster = Cluster()
    cluster.take([FeatureLevelRecord(name="streams.version", feature_level=1)])
    cluster.take([FeatureLevelRecord(name="share.version", feature_level=1)])
    wanted = {"streams.version": 1, "share.version": 2}
    updates = tuple(FeatureUpdateKey(feature=name, max_version_level=level) for name, level in wanted.items())
    response = cluster.call(UpdateFeaturesRequest(feature_updates=updates, timeout_ms=1000))
    assert response.error_code is ErrorCode.NONE, response
    assert wanted.items() <= cluster.image().features.items()


def test_leadership_returns_to_preferred_replicas_that_are_in_sync_again() -> None:
    cluster = Cluster().start(1, 2)
    create(cluster, "t", (1, 2), (1, 2))
    cluster.take(cluster.controller.on_broker_lost(1))
    cluster.register(1)
    cluster.heartbeat(1)
    assert not cluster.controller.balance_leaders(), "no other replica has all records yet"
    topic_id = cluster.image().topic_ids["t"]
    cluster.take([PartitionChangeRecord(partition_id=0, topic_id=topic_id, isr=(2, 1))])
    cluster.take(cluster.controller.balance_leaders())
    assert [cluster.partition("t", index).leader for index in range(2)] == [1, 2]
    assert not cluster.controller.balance_leaders()


def set_minimum(cluster: Cluster, value: str | None, *, broker: str = "", topic: str = "") -> ErrorCode:
    change = AlterableConfig(name="min.insync.replicas", value=value, config_operation=0 if value else 1)
    resource = AlterConfigsResource(resource_type=2 if topic else 4, resource_name=topic or broker, configs=(change,))
    code: ErrorCode = cluster.call(IncrementalAlterConfigsRequest(resources=(resource,))).responses[0].error_code
    return code


def test_eligible_replicas_require_a_cluster_wide_min_isr() -> None:
    cluster = Cluster(config={"min.insync.replicas": "2"}).start(1, 2)
    assert cluster.image().config(4, "") == {"min.insync.replicas": "2"}
    assert set_minimum(cluster, "1", broker="1") is ErrorCode.INVALID_CONFIG
    assert set_minimum(cluster, None) is ErrorCode.INVALID_CONFIG
    assert set_minimum(cluster, "1") is ErrorCode.NONE


def update(cluster: Cluster, feature: str, level: int, *, kind: int = 1) -> UpdateFeaturesResponse:
    updates = (FeatureUpdateKey(feature=feature, max_version_level=level, upgrade_type=kind),)
    response: UpdateFeaturesResponse = cluster.call(UpdateFeaturesRequest(feature_updates=updates))
    return response


def test_eligible_replicas_can_be_disabled_and_reenabled() -> None:
    cluster = Cluster().start(1, 2)
    create(cluster, "t", (1, 2))
    cluster.take(cluster.controller.on_broker_lost(2))
    cluster.take(cluster.controller.on_broker_lost(1))
    assert cluster.partition("t").eligible_leader_replicas == (1,)
    assert update(cluster, "eligible.leader.replicas.version", 0, kind=2).error_code is ErrorCode.NONE
    partition = cluster.partition("t")
    assert (partition.isr, partition.eligible_leader_replicas, partition.last_known_elr) == ((1,), (), ())
    assert set_minimum(cluster, "1", broker="1") is ErrorCode.NONE
    assert update(cluster, "eligible.leader.replicas.version", 1).error_code is ErrorCode.NONE
    assert not cluster.image().config(4, "1")


def test_lowering_min_isr_clears_the_eligible_replicas() -> None:
    cluster = Cluster(config={"min.insync.replicas": "2"}).start(1, 2, 3)
    create(cluster, "t", (1, 2), (3, 2))
    cluster.take(cluster.controller.on_broker_lost(2))
    cluster.take(cluster.controller.on_broker_lost(3))
    assert [cluster.partition("t", index).eligible_leader_replicas for index in range(2)] == [(2,), (2, 3)]
    assert set_minimum(cluster, "1", topic="t") is ErrorCode.NONE
    assert [cluster.partition("t", index).eligible_leader_replicas for index in range(2)] == [(), (2, 3)]


def test_a_feature_level_that_a_broker_does_not_support_is_rejected() -> None:
    cluster = Cluster()
    update(cluster, "share.version", 1, kind=2)
    old = tuple(replace(f, max_supported_version=1) if f.name == "share.version" else f for f in FEATURES)
    cluster.register(7, features=old)
    rejected = update(cluster, "share.version", 2)
    assert rejected.error_code is ErrorCode.INVALID_UPDATE_VERSION
    assert "broker 7" in rejected.error_message
    assert cluster.image().features["share.version"] == 1
    cluster.call(UnregisterBrokerRequest(broker_id=7))
    assert update(cluster, "share.version", 2).error_code is ErrorCode.NONE
