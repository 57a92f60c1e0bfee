"""Schemas, ACLs, quotas, job queues and Streams applications after a migration."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from ottla import embedded
from ottla._native import build_batch
from ottla._protocol.messages.init_producer_id import InitProducerIdRequest
from ottla._protocol.versions import ApiKey
from ottla.client import Acl, AclOperation, AclPermission, AclResource, ResourceType, TopicPartition
from ottla.client.sync import Producer, ShareConsumer
from ottla.errors import ErrorCode
from ottla.streams import Streams, StreamsBuilder, serdes
from ottla.testing.embedded import EmbeddedBroker
from tests.kit.buckets import numbered, produce
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire
from tests.registry.integration.test_registry import call, register

GUARDED = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow.everyone.if.no.acl.found": "true",
}


def test_schemas_keep_their_ids_in_a_registry_that_already_runs(run: Any) -> None:
    with embedded(registry=True) as old, embedded(registry=True) as new:
        assert [register(old.registry_url, subject, size) for size, subject in enumerate("ab", 1)] == [1, 2]
        old.create_topic("orders")
        ran = run(old, new, "--topics", "orders", "--promote")
        assert (ran.json["promoted"], ran.json["read_only"]) == (["orders"], ["_schemas"])
        wait_until(
            lambda: call("GET", f"{new.registry_url}/schemas/ids/2") == call("GET", f"{old.registry_url}/schemas/ids/2")
        )
        assert call("POST", f"{new.registry_url}/subjects/early/versions", {"schema": '"int"'})[0] == 500
        run(old, new, "--promote", "--verify")
        assert register(new.registry_url, "c", 3) == 3
        assert call("GET", f"{old.registry_url}/subjects")[1] == ["a", "b"]

        with embedded(registry=True) as used:
            register(used.registry_url, "other", 9)
            assert "the target has other schemas" in run(old, used, status=1).err
            assert [view.name for view in used.admin.topics.list_topics()] == ["_schemas"]


def acl(name: str, permission: AclPermission = AclPermission.ALLOW, **more: Any) -> Acl:
    fields = {"resource": AclResource.TOPIC, "principal": "User:ann", "operation": AclOperation.READ} | more
    return Acl(name=name, permission=permission, **fields)


def test_only_copied_acls_and_quotas_are_removed(run: Any) -> None:
    with embedded(settings=GUARDED) as old, embedded(settings=GUARDED) as new, embedded() as unguarded:
        there, here = old.admin.access, new.admin.access
        old.create_topic("plain")
        there.create_acls(acls := [acl("both"), acl("copied"), acl("denied", AclPermission.DENY)])
        here.create_acls([acl("both"), acl("own")])
        there.set_password("ann", "secret")
        for access, user, rate in ((there, "ann", 1e6), (there, "bob", 1e6), (here, "bob", 2e6), (here, "eve", 3e6)):
            access.set_quotas({"user": user}, {"producer_byte_rate": rate})

        def rates() -> dict[str | None, float]:
            return {entity[0][1]: values["producer_byte_rate"] for entity, values in here.quotas().items()}

        omitted = " ".join(run(old, new).json["not_copied"])
        assert ("SCRAM users ann" in omitted, "3 ACLs" in omitted, "2 quotas" in omitted) == (True, True, True)
        assert "authorizer.class.name" in run(old, unguarded, "--acls", "--dry-run", status=1).err
        assert "the target has its own, 2e+06" in run(old, new, "--acls").err
        assert (set(here.acls()), rates()) == ({*acls, acl("own")}, {"ann": 1e6, "bob": 2e6, "eve": 3e6})
        there.delete_acls(acls)
        for user in ("ann", "bob"):
            there.set_quotas({"user": user}, {"producer_byte_rate": None})
        run(old, new, "--acls")
        assert (set(here.acls()), rates()) == ({acl("both"), acl("own")}, {"bob": 2e6, "eve": 3e6})

        def deny(broker: EmbeddedBroker, name: str, operation: AclOperation, **more: Any) -> None:
            anyone = {"principal": "User:*", **more}
            allowed = acl(name, operation=AclOperation.ALL, **anyone)
            broker.admin.access.create_acls([allowed, acl(name, AclPermission.DENY, operation=operation, **anyone)])

        for topic in ("unreadable", "unwritable", "hidden", "undescribed"):
            produce(old.bootstrap_servers, old.create_topic(topic), numbered(2))
        produce(old.bootstrap_servers, "plain", numbered(2))
        old.admin.groups.set_offsets("locked", {TopicPartition("plain", 0): 1})
        deny(old, "unreadable", AclOperation.READ)
        deny(old, "hidden", AclOperation.ALL)
        deny(old, "undescribed", AclOperation.DESCRIBE_CONFIGS)
        deny(new, "unwritable", AclOperation.WRITE)
        deny(new, "locked", AclOperation.READ, resource=AclResource.GROUP)
        for options in (["--dry-run"], []):
            errors = run(old, new, "--topics", ".*,hidden", *options, status=1).json["errors"]
            assert all("authoriz" in error.lower() for error in errors), errors
            named = {"unreadable-0", "topic unwritable", "topic hidden", "topic undescribed", "group locked"}
            assert {error.partition(":")[0] for error in errors} == named
        assert len(new.records("plain")) == 2


@pytest.mark.slow
def test_a_queue_keeps_its_settings_and_its_unfinished_and_delayed_jobs(run: Any) -> None:
    with embedded() as old, embedded() as new:
        for name in ("jobs", "idle"):
            old.admin.queues.create(name, max_attempts=7)
        with Producer(old.bootstrap_servers) as producer:
            for number in range(4):
                producer.send_and_wait("jobs", b"%d" % number)
            producer.send_and_wait("jobs", b"later", delay_ms=3_600_000)
        with ShareConsumer(old.bootstrap_servers, group_id="jobs", share_acknowledgement_mode="explicit") as worker:
            worker.subscribe(["jobs"])
            accepted = set()
            while len(accepted) < 2:
                for job in worker.poll(100):
                    (worker.accept if job.offset in (0, 2) else worker.release)(job)
                    accepted |= {job.offset} & {0, 2}
            worker.commit()
        at = TopicPartition("jobs", 0)
        wait_until(lambda: [row.lag for row in old.admin.groups.lag(old.admin.groups.describe("jobs"))] == [2])
        planned = run(old, new, "--dry-run").json
        assert (planned["errors"], planned["not_copied"]) == ([], [])
        assert "there is no topic dlq.idle" in run(old, new, "--dry-run", "--exclude", "dlq.idle").err
        assert (
            "Up to 1 finished record will be delivered again"
            in run(old, new, "--topics", "jobs,idle", "--promote", "--verify").err
        )
        assert new.admin.groups.share_offsets("jobs") == {at: 1}
        for kind, name in ((ResourceType.GROUP, "idle"), (ResourceType.GROUP, "jobs"), (ResourceType.TOPIC, "jobs")):
            assert new.admin.configs.describe(kind, name) == old.admin.configs.describe(kind, name)
        wait_until(lambda: new.clock.advance(minutes=20) or len(new.records("jobs")) > 4, pause_s=0.2)
        assert [record.value for record in new.records("jobs")] == [b"0", b"1", b"2", b"3", b"later"]


def test_a_share_group_that_has_not_begun_keeps_its_settings(
    old: EmbeddedBroker, new: EmbeddedBroker, run: Any
) -> None:
    reset = "share.auto.offset.reset"
    produce(old.bootstrap_servers, old.create_topic("waiting"), numbered(3))
    for group in ("unbegun", "moved"):
        old.admin.configs.alter(ResourceType.GROUP, group, {reset: "earliest"})
    new.admin.configs.alter(ResourceType.GROUP, "moved", {reset: "latest"})
    run(old, new, "--topics", "waiting", "--promote")
    for group, value in (("unbegun", "earliest"), ("moved", "latest")):
        assert new.admin.configs.describe(ResourceType.GROUP, group, keys=[reset])[0].value == value


@pytest.mark.soak
@pytest.mark.parametrize("rehearsal", [None, "in the target", "in another cluster"])
def test_a_streams_application_continues_with_its_state(run: Any, tmp_path: Path, rehearsal: str | None) -> None:
    text: Any = {"key_serde": serdes.STRING, "value_serde": serdes.STRING}
    builder = StreamsBuilder()
    builder.stream("words", **text).group_by(lambda _, word: word).count().to_stream().map_values(str).to(
        "counts", **text
    )

    def count(broker: EmbeddedBroker, word: bytes, host: str, total: int) -> list[int]:
        produce(broker.bootstrap_servers, "words", [word] * 3)
        config = {
            "application.id": "counter",
            "bootstrap.servers": broker.bootstrap_servers,
            "state.dir": str(tmp_path / host),
        }
        config |= {"processing.guarantee": "exactly_once_v2", "statestore.cache.max.bytes": "0"}
        with Streams(builder.build(), config):
            wait_until(lambda: len(broker.records("counts", read_committed=True)) >= total)
        return [int(record.value or b"") for record in broker.records("counts", read_committed=True)]

    with embedded() as old, embedded() as new, embedded() as other:
        for topic in ("words", "counts"):
            old.create_topic(topic)
        count(old, b"word", "old" if rehearsal else "new", 3)
        if rehearsal:
            # The local state that this leaves has the ids of the topics, and an offset that they will reach.
            run(old, stage := new if rehearsal == "in the target" else other, "--promote")
            count(stage, b"trial", "new", 6)
            stage.admin.topics.delete([view.name for view in old.admin.topics.list_topics() if view.name[0] != "_"])
        count(old, b"word", "old" if rehearsal else "new", 6)
        count(old, b"more", "old" if rehearsal else "new", 9)
        run(old, new, "--promote", "--verify")
        assert count(new, b"word", "new", 12) == [1, 2, 3, 4, 5, 6, 1, 2, 3, 7, 8, 9]


def test_running_producers_of_both_clusters_lose_no_record(run: Any) -> None:
    with embedded() as old, embedded() as new, Wire(old.port) as there, Wire(new.port) as here:
        request = InitProducerIdRequest(transactional_id=None)
        ids = {wire: wire.request(ApiKey.INIT_PRODUCER_ID, 4, request).producer_id for wire in (there, here)}
        run(old, new, "--topics", old.create_topic("both"), "--promote")
        for wire, value in ((here, b"local"), (there, b"moved")):
            batch = build_batch([(None, value, 1, ())], producer_id=ids[wire], producer_epoch=0, base_sequence=0)
            assert here.produce_batch("both", batch).error_code is ErrorCode.NONE
        assert here.values("both") == [b"local", b"moved"]
