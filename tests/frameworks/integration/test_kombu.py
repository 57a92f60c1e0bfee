"""The transport through kombu's API. `tests/systems/test_celery_judges.py` runs kombu's and Celery's own tests."""

from __future__ import annotations

import subprocess
import sys
import time
import uuid
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any

import pytest
from kombu import Connection, Exchange, Queue
from kombu.common import Broadcast
from kombu.exceptions import OperationalError

import ottla
import ottla.celery
from ottla._adapters import Sender, wait
from ottla._common.queues import dead_letter_topic
from ottla.client import NewTopic
from ottla.client.sync import Admin, Producer
from ottla.errors import KafkaError
from ottla.testing.broker import EmbeddedBroker
from ottla.testing.cluster import free_ports
from tests.kit.waiting import wait_until

DAY_S = 86_400


@pytest.fixture
def connection(broker: EmbeddedBroker) -> Iterator[Connection]:
    with Connection(f"ottla://{broker.bootstrap_servers}") as opened:
        yield opened


@pytest.fixture(scope="module")
def admin(broker: EmbeddedBroker) -> Iterator[Admin]:
    with Admin(broker.bootstrap_servers) as opened:
        yield opened


def receive(connection: Connection, queue: Queue, count: int, **options: Any) -> list[Any]:
    found: list[Any] = []
    with connection.Consumer([queue], on_message=found.append, **options):
        while len(found) < count:
            connection.drain_events(timeout=30)
    return found


def test_celery_knows_the_scheme_without_an_import() -> None:
    code = "import celery; print(celery.Celery(broker='ottla://h:1').connection().transport.driver_type)"
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "ottla\n"


@pytest.mark.parametrize(
    ("url", "servers"),
    [
        pytest.param("ottla://", ["a:1", "b:2"], id="no-address"),
        pytest.param("ottla://ann:secret@/shop", ["a:1", "b:2"], id="login-and-prefix"),
        pytest.param("ottla://localhost:9092", ["localhost:9092"], id="the-default-address"),
        pytest.param("ottla://localhost", ["localhost:9092"], id="localhost"),
        pytest.param("ottla://:9093", ["localhost:9093"], id="only-a-port"),
        pytest.param("ottla://other", ["other:9092"], id="only-a-host"),
    ],
)
def test_copies_of_a_connection_keep_its_brokers(monkeypatch: pytest.MonkeyPatch, url: str, servers: list[str]) -> None:
    monkeypatch.setenv("OTTLA_BOOTSTRAP_SERVER", "a:1,b:2")
    original = Connection(url)
    assert original.clone().transport._servers() == servers
    assert Connection(original.as_uri(include_password=True)).transport._servers() == servers


def test_a_url_without_an_address_is_shown_without_a_host_or_its_password() -> None:
    assert Connection("ottla://ann:secret@/shop").as_uri() == "ottla://ann:**@/shop"


def test_closing_hands_back_tasks_without_spending_attempts(broker: EmbeddedBroker, admin: Admin) -> None:
    admin.queues.create("restarts", max_attempts=2)
    url, queue = f"ottla://{broker.bootstrap_servers}", Queue("restarts")
    with Connection(url) as connection:
        for number in range(6):
            connection.Producer().publish(number, routing_key="restarts", headers={"task": "t"})
    for _ in range(3):
        with Connection(url) as connection:
            receive(connection, queue, 2, prefetch_count=6)
    with Connection(url) as connection:
        assert sorted(message.payload for message in receive(connection, queue, 6)) == list(range(6))
    assert admin.queues.describe("restarts").dead == 0


def test_rejected_and_foreign_records_become_dead_letters(
    broker: EmbeddedBroker, connection: Connection, admin: Admin
) -> None:
    connection.Producer().publish("first", routing_key="rejects", declare=[queue := Queue("rejects")])
    with Producer(broker.bootstrap_servers) as producer:
        for headers in [], [("kombu", b"[]")]:
            producer.send("rejects", b"?", headers=headers)
    connection.Producer().publish(b"", routing_key="rejects", content_type="application/json", headers={"task": "t"})
    connection.Producer().publish("last", routing_key="rejects")
    first, last = receive(connection, queue, 2)
    first.reject()
    last.ack()
    wait_until(lambda: admin.queues.describe("rejects").dead == 4)
    assert admin.topics.describe([dead_letter_topic("rejects")])


def test_a_sender_routes_by_bindings_that_others_have_declared(broker: EmbeddedBroker) -> None:
    queue = Queue("feeds: europe", Exchange("news", "topic"), "feed.#")
    url = f"ottla://{broker.bootstrap_servers}/shop"
    with Connection(url, transport_options={"client_id": "sender"}) as sender, Connection(url) as worker:

        def publish(key: str) -> None:
            sender.Producer().publish(key, exchange="news", routing_key=key, headers={"task": "t"})

        with pytest.raises(
            ValueError, match=r"no queue is bound to the exchange 'news' with the routing key 'feed\.a'"
        ):
            publish("feed.a")
        queue(worker.default_channel).declare()
        publish("feed.b")
        assert [message.payload for message in receive(worker, queue, 1)] == ["feed.b"]
        queue(worker.default_channel).unbind_from(queue.exchange, "feed.#")
        with pytest.raises(ValueError, match="no queue is bound"):
            publish("feed.c")


def test_a_process_stores_its_bindings_again_after_their_topic_was_deleted(
    broker: EmbeddedBroker, admin: Admin
) -> None:
    url, news = f"ottla://{broker.bootstrap_servers}/wiped", Exchange("news", "topic")
    with Connection(url, transport_options={"delivery_timeout_ms": 2000}) as worker:
        for pattern in "kept.#", "removed.#":
            (queue := Queue("feeds", news, pattern)(worker.default_channel)).declare()
        queue.unbind_from(news, "removed.#")
        admin.topics.delete(["wiped.kombu.bindings"])

        def is_stored() -> bool:
            with suppress(ValueError, *worker.connection_errors):  # kombu's own retry would close the connection
                worker.Producer().publish("an event", exchange="events")
                sender.Producer().publish(1, exchange="news", routing_key="kept.a", headers={"task": "t"})
                return True
            return False

        with Connection(url) as sender:
            wait_until(is_stored)
            with pytest.raises(ValueError, match="no queue is bound"):
                sender.Producer().publish(2, exchange="news", routing_key="removed.a", headers={"task": "t"})


def test_private_queues_create_no_topics_and_lose_nothing_when_full(
    connection: Connection, admin: Admin, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ottla.celery._queues.PRIVATE_MESSAGES_MAX", 10)
    exchange, topics = Exchange("replies", "direct", delivery_mode=1), []
    for count in 1, 30:
        key = str(uuid.uuid4())
        queue = Queue(key, exchange, key, exclusive=True)(connection.default_channel)
        queue.declare()
        producer = connection.Producer(exchange=exchange)
        producer.publish("for another", routing_key="other")
        for number in range(count):
            producer.publish(number, routing_key=key)
        assert [message.payload for message in receive(connection, queue, count, no_ack=True)] == list(range(count))
        queue.delete()
        topics.append({topic.name for topic in admin.topics.list_topics()})
    assert topics[0] == topics[1]


def test_a_task_beyond_30_days_waits_in_the_broker() -> None:
    eta, found = datetime.fromtimestamp(time.time() + 50 * DAY_S, UTC).isoformat(), []
    with ottla.embedded() as broker, Admin(broker.bootstrap_servers) as admin:
        with Connection(f"ottla://{broker.bootstrap_servers}") as connection:
            connection.Producer().publish(1, routing_key="later", headers={"task": "t", "eta": eta})
            with connection.Consumer([Queue("later")], on_message=found.append):
                broker.clock.advance(days=30.01)
                wait_until(lambda: admin.groups.share_offsets("later") == {("later", 0): 1})
                broker.clock.advance(days=19.9)
                with pytest.raises(TimeoutError):
                    connection.drain_events(timeout=0.3)
                broker.clock.advance(days=0.2)
                connection.drain_events(timeout=30)
            assert [message.headers["eta"] for message in found] == [eta]


def test_expired_messages_do_not_fill_the_prefetch_limit(connection: Connection) -> None:
    for expiration in 0, 0, 0, 600:
        connection.Producer().publish(expiration, routing_key="expiring", expiration=expiration)
    assert receive(connection, Queue("expiring"), 1, prefetch_count=1)[0].payload == 600


def test_purge_deletes_waiting_and_delayed_tasks(connection: Connection) -> None:
    queue, eta = Queue("purged")(connection.default_channel), datetime.fromtimestamp(time.time() + 600, UTC)
    for headers in {}, {}, {"task": "t", "eta": eta.isoformat()}:
        connection.Producer().publish("old", routing_key="purged", headers=headers)
    wait_until(lambda: queue.queue_declare(passive=True).message_count == 3)
    assert queue.purge() == 3
    connection.Producer().publish("new", routing_key="purged")
    assert receive(connection, queue, 1)[0].payload == "new"
    assert queue.queue_declare(passive=True).message_count == 0


@pytest.mark.parametrize(
    ("queue", "options", "named"),
    [
        (Queue("q", max_priority=9), {}, "max_priority"),
        (Queue("q", message_ttl=5), {}, "message_ttl"),
        (Queue("q", queue_arguments={"x-dead-letter-exchange": "d"}), {}, "x-dead-letter-exchange"),
        (Queue("q", Exchange("h", "headers")), {}, "headers"),
        (Queue("q", auto_delete=True), {}, "auto_delete"),
        (Broadcast("news", queue="q"), {}, "auto_delete"),
        (Queue("w.celery.pidbox", durable=True), {}, "control_queue_durable"),
        (Queue("q", Exchange("p", passive=True)), {}, "passive"),
        (Queue("q", Exchange("n", "topic", no_declare=True), "feed.#"), {}, "no_declare"),
        (None, {"priority": 3}, "priority=3"),
        (None, {"mandatory": True}, "mandatory"),
    ],
)
def test_an_unsupported_option_is_named(connection: Connection, queue: Queue, options: Any, named: str) -> None:
    with pytest.raises(ValueError, match=f"does not support .*{named}"):
        connection.Producer().publish(1, routing_key="q", declare=[queue] if queue else [], retry=True, **options)


@pytest.mark.parametrize(
    ("url", "options", "named"),
    [
        ("ottla://{0}", {"transport_options": {"visibility_timeout": 1}}, "'visibility_timeout': remove it"),
        ("ottla://{0}", {"login_method": "GSSAPI"}, "login_method"),
        pytest.param(
            "ottla://{0}",
            {"credential_provider": "vault.Provider"},
            "credential_provider",
            marks=pytest.mark.skipif(not hasattr(Connection(), "credential_provider"), reason="this kombu ignores it"),
        ),
        ("ottla://:secret@{0}", {}, "a password without a user"),
        ("ottla://{0};ottla://{0}/shop", {}, "URLs that differ"),  # the prefix would change in a failover
    ],
)
def test_an_unsupported_connection_option_is_named(broker: EmbeddedBroker, url: str, options: Any, named: str) -> None:
    with Connection(url.format(broker.bootstrap_servers), **options) as connection:
        with pytest.raises(ValueError, match=named):
            connection.connect()


def test_a_task_is_not_sent_to_a_queue_that_ends_with_its_process(connection: Connection) -> None:
    with pytest.raises(ValueError, match="exclusive or auto_delete queue 'mine'"):
        connection.Producer().publish(
            1, routing_key="mine", headers={"task": "t"}, declare=[Queue("mine", exclusive=True)]
        )


def test_a_predefined_exchange_has_its_type(connection: Connection) -> None:
    queue = Queue("predefined", Exchange("amq.topic", "topic"), "feed.#")
    connection.Producer().publish(1, exchange="amq.topic", routing_key="feed.a", headers={"task": "t"}, declare=[queue])
    assert receive(connection, queue, 1)[0].payload == 1


def test_an_expired_task_is_delivered_only_if_the_worker_will_revoke_it(connection: Connection) -> None:
    for number, more in enumerate([{}, {"expires": "2026-01-01T00:00:00+00:00"}]):
        connection.Producer().publish(number, routing_key="expired", expiration=0, headers={"task": "t", **more})
    assert receive(connection, Queue("expired"), 1)[0].payload == 1


def test_a_plain_topic_is_not_taken_for_a_queue(connection: Connection, admin: Admin) -> None:
    admin.topics.create([NewTopic(name="orders", partitions=1)])
    with pytest.raises(KafkaError, match="--convert"):
        connection.Producer().publish(1, routing_key="orders", retry=True)


def test_a_sender_creates_a_deleted_queue_again(
    connection: Connection, admin: Admin, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ottla._adapters.RECHECK_S", 0.0)
    connection.Producer().publish("first", routing_key="deleted")
    admin.queues.delete("deleted")
    for text in "second", "third":
        connection.Producer().publish(text, routing_key="deleted")
    assert [message.payload for message in receive(connection, Queue("deleted"), 2)] == ["second", "third"]


@pytest.mark.parametrize("delay_ms", [0, 1])
def test_a_sender_that_trusts_a_deleted_queue_leaves_no_plain_topic(
    broker: EmbeddedBroker, admin: Admin, delay_ms: int
) -> None:
    queue, sender = f"trusted-{delay_ms}", Sender(broker.bootstrap_servers, {"delivery_timeout_ms": 2000})
    admin.queues.create(queue)
    sender.start()
    try:
        sender.send_blocking(queue, b"first", delay_ms=delay_ms)
        admin.queues.delete(queue)
        sender.send_blocking(queue, b"second", delay_ms=delay_ms)
    finally:
        wait(sender.close)
    assert queue in admin.queues.list_queues()
    broker.assert_records(queue, ["second"])


def test_any_of_several_servers_will_do(broker: EmbeddedBroker) -> None:
    dead = f"ottla://127.0.0.1:{free_ports(1)[0]}"
    with Connection(f"{dead};ottla://{broker.bootstrap_servers}") as connection:
        connection.Producer().publish(1, routing_key="several")
    with Connection(dead) as connection, pytest.raises(OperationalError, match=r"127\.0\.0\.1"):
        connection.ensure_connection(max_retries=0)
