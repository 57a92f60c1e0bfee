"""Celery's workers, as separate processes."""

from __future__ import annotations

import random
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
from opentelemetry.instrumentation.celery import CeleryInstrumentor

import ottla
from ottla._config.client_file import password_login, write_client_config
from ottla.client import Acl, AclOperation, AclPattern, AclResource, NewTopic, ResourceType
from ottla.client.sync import Admin
from ottla.errors import AuthorizationError
from ottla.testing.broker import EmbeddedBroker
from ottla.testing.cluster import LocalCluster, free_ports
from tests.kit.celery_shop import Shop
from tests.kit.certificates import Authority
from tests.kit.secure_cluster import ACLS
from tests.kit.tracing import carried, tracing
from tests.kit.waiting import wait_until

POOLS = "prefork", "threads", "solo"
SHORT_LOCKS = {"group.share.min.record.lock.duration.ms": "1000", "group.share.record.lock.duration.ms": "2000"}


@pytest.fixture
def broker() -> Iterator[EmbeddedBroker]:
    with ottla.embedded(settings=SHORT_LOCKS) as running:
        yield running


@pytest.fixture
def admin(broker: EmbeddedBroker) -> Iterator[Admin]:
    with Admin(broker.bootstrap_servers) as opened:
        yield opened


@pytest.fixture
def shop(broker: EmbeddedBroker, tmp_path: Path) -> Iterator[Shop]:
    with Shop(tmp_path, f"ottla://{broker.bootstrap_servers}") as opened:
        yield opened


def unfinished(admin: Admin, queue: str = "celery") -> int | None:
    found = admin.queues.describe(queue)
    if found.jobs is None or found.delayed is None:
        return None
    return found.jobs.waiting + found.jobs.running + found.jobs.retrying + found.delayed


def test_a_task_and_its_retry_continue_the_trace(
    shop: Shop, broker: EmbeddedBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SHOP_TRACES", "1")
    shop.start("-P", "solo")
    with tracing() as spans, spans.request() as request:
        (instrumentor := CeleryInstrumentor()).instrument(tracer_provider=spans.provider)
        try:
            shop.app.send_task("traced")
        finally:
            instrumentor.uninstrument()
    shop.wait_for(f"0:{request}", f"1:{request}")
    assert [carried(record.headers) for record in broker.records("celery")] == [request] * 2


@pytest.mark.slow
def test_a_url_without_an_address_uses_the_connection_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each part of Celery connects by itself: beat, the worker, its child, the pools, events and `rpc://`."""
    authority, (port,) = Authority(tmp_path), free_ports(1)
    settings = {
        "listeners": f"PLAINTEXT://127.0.0.1:0,SASL_SSL://127.0.0.1:{port}",
        "sasl.enabled.mechanisms": "SCRAM-SHA-512",
        **authority.node_settings(),
    }
    properties = {
        "bootstrap.servers": f"127.0.0.1:{port}",
        "security.protocol": "SASL_SSL",
        "ssl.truststore.location": str(authority.trust_store),
        **password_login("ann", "secret", "SCRAM-SHA-512"),
    }
    write_client_config(file := tmp_path / "client.properties", properties)
    config = {
        "result_backend": "rpc://",
        "beat_schedule": {"tick": {"task": "note", "args": ["scheduled"], "schedule": 1}},
        "beat_schedule_filename": str(tmp_path / "schedule"),
    }
    with ottla.embedded(settings=settings) as broker, Shop(tmp_path, "ottla://", **config) as shop:
        broker.admin.access.set_password("ann", "secret")
        monkeypatch.setenv("OTTLA_CLIENT_CONFIG", str(file))
        result = shop.app.send_task("forward", ["forwarded"])
        shop.start("-c", "1", "--beat", "--task-events")
        with events_of(shop) as wait_for_event:
            wait_for_event("task-succeeded")
        wait_until(result.successful, shop.logs)
        shop.wait_for("forwarded", "scheduled")
        assert consumed(shop) == {"celery"}
        assert "localhost" not in shop.logs()


@contextmanager
def events_of(shop: Shop) -> Iterator[Callable[[str], None]]:
    """Receive events during the block. Yields a function that waits for one of a type."""
    events: list[str] = []
    with shop.app.connection() as connection:
        receiver = shop.app.events.Receiver(connection, {"*": lambda event: events.append(event["type"])})
        with receiver.consumer_context(wakeup=False) as (reading, *_):

            def wait_for(kind: str) -> None:
                while kind not in events:
                    reading.drain_events(timeout=30)

            yield wait_for


@pytest.mark.slow
def test_a_clean_restart_loses_no_countdown_task(shop: Shop, admin: Admin) -> None:
    """kombu's Kafka transport commits past the countdown task, and loses it."""
    worker = shop.start("-c", "2", "--max-tasks-per-child", "1")
    due_s = time.time() + 3
    shop.app.send_task("note", ["soon"], countdown=3)
    shop.app.send_task("note", ["later"], countdown=3600)
    shop.app.send_task("forward", ["at-once"])
    shop.wait_for("at-once")
    shop.stop(worker)
    shop.start("-P", "solo")
    assert shop.app.control.ping(["w1@shop"], timeout=30) == [{"w1@shop": {"ok": "pong"}}]
    shop.wait_for("soon")
    wait_until(lambda: unfinished(admin) == admin.queues.describe("celery").delayed == 1)
    # Celery does not acknowledge a task that a child process starts just as the shutdown begins, so it may run twice.
    assert shop.done().keys() == {"at-once", "soon"}
    assert min(at for name, at in shop.times() if name == "soon") >= due_s
    assert "Traceback" not in shop.logs()


@pytest.mark.slow
def test_an_error_of_one_message_or_added_queue_does_not_end_a_worker(shop: Shop, admin: Admin) -> None:
    admin.queues.create("celery", max_attempts=2, backoff_ms=10)
    admin.topics.create([NewTopic(name="plain", partitions=1)])
    worker = shop.start("-P", "solo", "--prefetch-multiplier", "1")
    shop.app.control.add_consumer("plain")
    shop.app.control.add_consumer(["not a name"])
    shop.app.control.add_consumer("added", exchange_type="headers")
    shop.app.control.add_consumer("added")
    with shop.app.producer_or_acquire() as producer:
        producer.publish([[], {}, {}], routing_key="celery", headers={"task": "note"})
        producer.publish([1], routing_key="celery", headers={"task": "note", "id": "1"})
        producer.publish({"task": "note"}, routing_key="celery")
        producer.publish({}, exchange="celeryev", routing_key="worker.heartbeat")
    shop.app.send_task("note", ["after"], queue="added")
    wait_until(lambda: worker.poll() is not None or admin.queues.describe("celery").dead == 3, shop.logs)
    assert worker.poll() is None, shop.logs()
    shop.wait_for("after")
    assert consumed(shop) == {"celery", "added"}
    assert "does not consume the queue 'plain'" in shop.logs()


def consumed(shop: Shop) -> set[str]:
    (queues,) = shop.app.control.inspect(timeout=30, limit=1).active_queues().values()
    return {queue["name"] for queue in queues}


@pytest.mark.soak
@pytest.mark.parametrize(
    ("pool", "number"),
    [*((pool, signal.SIGTERM) for pool in POOLS), ("prefork", signal.SIGQUIT), ("threads", signal.SIGQUIT)],
)
def test_restarts_use_up_no_attempts(shop: Shop, admin: Admin, pool: str, number: int) -> None:
    """In a cold shutdown of the solo pool, Celery fails the running task and acknowledges it."""
    admin.queues.create("celery", max_attempts=2)
    names = [f"n{index}" for index in range(24)]
    for name in names:
        shop.app.send_task("note", [name, 0.3])
    for _ in range(4):
        before = shop.done().total()
        worker = shop.start("-P", pool, "-c", "1", "--prefetch-multiplier", "24", task_acks_late=True)
        wait_until(lambda: shop.done().total() > before, shop.logs)  # noqa: B023
        shop.stop(worker, number)
    shop.start("-P", "threads", "-c", "24", task_acks_late=True)
    shop.wait_for(*names)
    wait_until(lambda: unfinished(admin) == 0)
    assert admin.queues.describe("celery").dead == 0
    if number == signal.SIGTERM:
        assert set(shop.done().values()) == {1}


@pytest.mark.soak
@pytest.mark.parametrize("pool", POOLS)
def test_a_task_outlasts_its_lock_and_a_warm_shutdown(shop: Shop, admin: Admin, pool: str) -> None:
    worker = shop.start("-P", pool, "-c", "1", task_acks_late=True)
    shop.app.send_task("note", ["long", 7])
    shop.wait_for("started-long")
    shop.start("-P", "solo")
    shop.stop(worker)
    wait_until(lambda: unfinished(admin) == 0)
    assert shop.done() == {"started-long": 1, "long": 1}


@pytest.mark.soak
def test_a_task_that_kills_its_process_becomes_a_dead_letter(shop: Shop, admin: Admin) -> None:
    admin.queues.create("celery", max_attempts=2, backoff_ms=100)
    shop.start("-c", "1")
    shop.app.send_task("deadly", ["deadly"])
    shop.app.send_task("unknown")
    shop.app.send_task("flaky", ["retried", 6])
    wait_until(lambda: admin.queues.describe("celery").dead == 2, shop.logs)
    shop.wait_for("retried")
    assert shop.done() == {"deadly": 2, "retried": 1}


def use_remote_control(shop: Shop) -> None:
    """Check events, replies, a revocation that outlives its worker, and `celery purge`."""
    first = shop.start("-P", "threads", "-E")
    with events_of(shop) as wait_for_event:
        shop.app.send_task("note", ["seen"])
        wait_for_event("task-succeeded")
    revoked = shop.app.send_task("note", ["revoked"], countdown=12).id
    assert shop.app.control.revoke(revoked, reply=True, limit=1, timeout=30)
    shop.start("-P", "threads", mingle=True)
    assert "2 nodes online" in shop.command("status", "--timeout", "3")
    shop.stop(first)
    wait_until(lambda: f"Discarding revoked task: note[{revoked}]" in shop.logs(), shop.logs)
    shop.app.send_task("note", ["purged"], countdown=600)
    assert "Purged 1 message " in shop.command("purge", "-f")
    assert shop.done() == {"seen": 1}


@pytest.mark.soak
def test_remote_control_adds_no_topic_for_a_call_or_a_worker(shop: Shop, admin: Admin) -> None:
    use_remote_control(shop)
    exchanges = [f"kombu.exchange.{name}" for name in ("celeryev", "celery.pidbox", "reply.celery.pidbox")]
    expected = {"celery", "celery.delayed", "dlq.celery", "kombu.bindings", *exchanges}
    assert {topic.name for topic in admin.topics.list_topics()} == expected


@pytest.mark.soak
def test_results_come_back_through_rpc(broker: EmbeddedBroker, admin: Admin, tmp_path: Path) -> None:
    with Shop(tmp_path, f"ottla://{broker.bootstrap_servers}", result_backend="rpc://") as shop:
        shop.start("-c", "2")
        results = [shop.app.send_task("note", [name]) for name in "abc"]
        wait_until(results[0].ready)
        assert [result.get(timeout=30) for result in results] == list("abc")
        with suppress(AttributeError):  # it has not started if polling found all results
            shop.app.backend.result_consumer.stop()
    settings = {entry.name: entry.value for entry in admin.configs.describe(ResourceType.TOPIC, "kombu.default")}
    assert settings["retention.ms"] == str(24 * 3_600_000)  # the default of Celery's `result_expires`


@pytest.mark.soak
def test_the_documented_acls_suffice(tmp_path: Path) -> None:
    authority, (port,) = Authority(tmp_path), free_ports(1)
    settings = {
        "listeners": f"PLAINTEXT://127.0.0.1:0,SASL_SSL://127.0.0.1:{port}",
        "sasl.enabled.mechanisms": "SCRAM-SHA-512",
        **authority.node_settings(),
        **ACLS,
        "super.users": "User:ANONYMOUS",
    }
    options = {"broker_transport_options": {"ssl_ca_location": authority.trust_store}}
    with ottla.embedded(settings=settings) as broker, Admin(broker.bootstrap_servers) as admin:

        def allow(user: str, resource: AclResource, name: str, *operations: str, **more: Any) -> None:
            more |= {"resource": resource, "name": name, "principal": f"User:{user}"}
            admin.access.create_acls([Acl(operation=AclOperation[one], **more) for one in operations])

        admin.queues.create("celery")
        for user in "web", "worker":
            admin.access.set_password(user, "p@ss/word")
            allow(user, AclResource.TOPIC, "celery", "WRITE")
        allow("worker", AclResource.TOPIC, "celery", "READ")
        allow("worker", AclResource.GROUP, "celery", "READ")
        allow("worker", AclResource.TOPIC, "kombu.", "READ", "WRITE", "CREATE", pattern=AclPattern.PREFIXED)
        (tmp_path / "web").mkdir()
        with (
            Shop(tmp_path, f"ottla://worker:p%40ss%2Fword@127.0.0.1:{port}", **options) as shop,
            Shop(tmp_path / "web", f"ottla://web:p%40ss%2Fword@127.0.0.1:{port}", **options) as web,
        ):
            worker = shop.start("-c", "1")
            web.app.send_task("note", ["delayed"], countdown=10)
            with pytest.raises(AuthorizationError):
                shop.app.control.purge()
            with pytest.raises(AuthorizationError, match="other"):
                web.app.send_task("note", ["forbidden"], queue="other")
            shop.wait_for("delayed")
            assert "p@ss" not in str(stats := shop.app.control.inspect(timeout=30, limit=1).stats())
            assert stats
            shop.app.control.add_consumer("forbidden")
            wait_until(lambda: "does not consume the queue 'forbidden'" in shop.logs(), shop.logs)
            assert consumed(shop) == {"celery"}

            readers = [one for one in admin.access.acls() if one.operation is AclOperation.READ]
            admin.access.delete_acls(readers)
            web.app.send_task("note", ["meanwhile"])
            for text in "the queue 'celery' cannot be read", "pidbox cannot be read":
                wait_until(lambda: text in shop.logs(), shop.logs)  # noqa: B023
            admin.access.create_acls(readers)
            web.app.send_task("note", ["allowed-again"])
            shop.wait_for("allowed-again")
            assert consumed(shop) == {"celery"}
            shop.wait_for("meanwhile")
            shop.stop(worker)

            allow("worker", AclResource.TOPIC, "unreadable", "WRITE")
            admin.queues.create("unreadable")
            assert shop.start("-P", "solo", "-Q", "celery,unreadable").wait(60) == 1
            (tmp_path / "ledger").write_text("")
            allow("worker", AclResource.TOPIC, "celery", "DELETE", "DESCRIBE_CONFIGS", pattern=AclPattern.PREFIXED)
            use_remote_control(shop)


@pytest.mark.soak
def test_every_task_is_accounted_for_while_workers_and_brokers_are_killed(tmp_path: Path, fresh_seed: int) -> None:
    chance, sent = random.Random(fresh_seed), []
    with LocalCluster(tmp_path / "cluster") as cluster:
        url = ";".join(f"ottla://{server}" for server in cluster.bootstrap_servers.split(","))
        with Shop(tmp_path, url, task_acks_late=True) as shop, Admin(cluster.bootstrap_servers) as admin:
            admin.queues.create("celery", max_attempts=10, lock_duration_ms=15_000, backoff_ms=100)
            workers = [shop.start("-c", "2"), shop.start("-P", "threads", "-c", "4")]

            def send(count: int) -> None:
                for _ in range(count):
                    sent.append(name := f"n{len(sent)}")
                    task, *arguments = chance.choice([["note"], ["note", 0.05], ["flaky", 1], ["forward"]])
                    shop.app.send_task(task, [name, *arguments], countdown=chance.choice([None, None, 2, 7]))

            for node in cluster.nodes.values():
                send(100)
                node.kill()
                send(50)
                shop.kill(workers.pop(0))
                workers.append(shop.start("-c", "2"))
                node.start()
                wait_until(lambda: all(len(one.isr) == 3 for one in all_partitions(admin)), timeout_s=120)
            shop.wait_for(*sent, timeout_s=120)
            wait_until(lambda: unfinished(admin) == 0)
            assert admin.queues.describe("celery").dead == 0
            assert len(shop.app.control.ping(timeout=30, limit=2)) == 2


def all_partitions(admin: Admin) -> list[Any]:
    return [one for topic in admin.topics.list_topics(internal=True) for one in topic.partitions.values()]
