"""`ottla migrate` from Apache Kafka, and what other people's software does after the cutover."""

from __future__ import annotations

import gzip
import random
import re
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from bench.servers import ApacheKafka
from ottla.client import Acl, AclOperation, AclPermission, AclResource, NewTopic, OffsetAndMetadata, TopicPartition
from ottla.client.sync import Admin, Producer
from ottla.testing.broker import BrokerProcess
from ottla.testing.cluster import LocalCluster
from tests.kit import operating
from tests.kit.certificates import Authority
from tests.kit.migration import ORDERS, fill, following, log_end, migrate, stored, write
from tests.kit.waiting import wait_until
from tests.migrate.test_partition_copy import legacy
from tests.systems.servers import JAVA, classpath, free_port, install
from tests.systems.test_apache_kafka import kafka
from tests.systems.test_stream_processors import OPENS, committed_lines

__all__ = ["kafka"]

pytestmark = pytest.mark.systems

PARTITIONS = [TopicPartition("in", index) for index in range(2)]
PATIENCE_S = 400
MODULES = "org.apache.kafka.common.security"


def write_numbers(servers: str, numbers: range) -> None:
    """Commit the numbers to the topic `in`, ten at a time, with an aborted transaction after each ten."""
    with Producer(servers, transactional_id="numbers", compression_type="zstd") as producer:
        for first in numbers[::10]:
            with producer.transaction():
                for number in range(first, first + 10):
                    producer.send("in", b"%d" % number, partition=number % 2)
            with suppress(InterruptedError), producer.transaction():
                producer.send_and_wait("in", b"-1", partition=first // 10 % 2)
                raise InterruptedError
    stored(servers, "in")  # waits for the markers


def start_topic(servers: str) -> None:
    """Leave the numbers from 6 to 99, after a deleted prefix that ends inside a batch."""
    operating.create_topic(servers, NewTopic(name="in", partitions=2))
    write_numbers(servers, range(100))
    with Admin(servers) as admin:
        admin.topics.delete_records(dict.fromkeys(PARTITIONS, 3))


@contextmanager
def running(command: Sequence[Any], output: Path) -> Iterator[None]:
    with (
        output.open("ab") as out,
        output.with_suffix(".log").open("ab") as log,
        subprocess.Popen(command, cwd=output.parent, stdout=out, stderr=log) as process,
    ):
        try:
            yield
        finally:
            process.kill()


@pytest.mark.soak
@pytest.mark.parametrize("system", ["flink", "spark"])
def test_a_job_resumes_from_its_checkpoint(system: str, kafka: ApacheKafka, tmp_path: Path) -> None:
    output = tmp_path / "job.txt"
    java = [*JAVA, "-Xmx1g", *OPENS, "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", classpath(system)]
    java.append("Count" if system == "flink" else "Copy")

    def counts() -> dict[int, int]:
        if system == "spark":
            return Counter(map(int, committed_lines(tmp_path / "out")))
        return {int(value): int(count) for value, count in re.findall(r"\((-?\d+),(\d+)\)", output.read_text())}

    def checkpoints() -> list[Path]:
        found = (path.parent for path in tmp_path.glob("checkpoints/*/chk-*/_metadata"))
        return sorted(found, key=lambda path: int(path.name[4:]))

    def wait_for(numbers: range) -> None:
        log = output.with_suffix(".log")
        wait_until(
            lambda: counts().keys() >= set(numbers), lambda: log.read_text()[-3000:], timeout_s=PATIENCE_S, pause_s=1
        )

    start_topic(kafka.bootstrap)
    with running([*java, kafka.bootstrap], output):
        wait_for(range(6, 100))
        before = len(checkpoints())
        wait_until(lambda: system == "spark" or len(checkpoints()) > before + 1, timeout_s=PATIENCE_S)
    write_numbers(kafka.bootstrap, range(100, 200))
    with BrokerProcess(tmp_path / "broker") as broker:
        new = broker.bootstrap_servers
        assert migrate(kafka.bootstrap, new, "--promote", "--verify")["promoted"] == ["in"]
        kafka.kill()
        write_numbers(new, range(200, 300))
        output.write_text("")
        with running([*java, new, *checkpoints()[-1:]], output):
            wait_for(range(100, 300))
            if system == "flink":  # a number that comes again shows that the count of the first run is restored
                write_numbers(new, range(10, 20))
                wait_for(range(10, 20))
    earlier = dict.fromkeys(range(10, 20), 2) if system == "flink" else dict.fromkeys(range(6, 100), 1)
    assert counts() == earlier | dict.fromkeys(range(100, 300), 1)


def test_consumers_continue(kafka: ApacheKafka, tmp_path: Path) -> None:
    """One of each client keeps running while Ottla takes Kafka's address, and one starts at its group's offsets."""
    programs = {
        "java": [*JAVA, "-Xmx128m", "-cp", classpath("kafka"), "Consume"],
        "librdkafka": [sys.executable, Path(__file__).with_name("consumers") / "librdkafka.py"],
        "franz": [install("franz_consumer")],
    }

    def wait_for(group: str, numbers: range) -> None:
        def read() -> list[int]:
            return sorted(map(int, (tmp_path / f"{group}.txt").read_text().split()))

        wait_until(lambda: set(read()) >= set(numbers), (tmp_path / f"{group}.log").read_text, timeout_s=PATIENCE_S / 2)
        assert read() == list(numbers), group

    start_topic(servers := kafka.bootstrap)
    with ExitStack() as stack:
        with Admin(servers) as admin:
            middle = {at: OffsetAndMetadata(log_end(admin, at), 0) for at in PARTITIONS}
            for name, command in programs.items():
                admin.groups.set_offsets(f"later-{name}", middle)
                stack.enter_context(running([*command, servers, name], tmp_path / f"{name}.txt"))
            write_numbers(servers, range(100, 200))
            last = {TopicPartition("in", row[0]): row[1] for row in stored(servers, "in")}
            for name in programs:
                wait_for(name, range(6, 200))
                committed = admin.offsets.committed
                wait_until(lambda: sum(at.offset > last[p] for p, at in committed(name).items()) == 2)  # noqa: B023
        with BrokerProcess(tmp_path / "broker") as broker:
            assert len(migrate(servers, broker.bootstrap_servers, "--promote")["groups"]) == 6
        kafka.kill()
        stack.enter_context(BrokerProcess(tmp_path / "broker", port=kafka.port))
        write_numbers(servers, range(200, 300))
        for name, command in programs.items():
            stack.enter_context(running([*command, servers, f"later-{name}"], tmp_path / f"later-{name}.txt"))
        for name in programs:
            wait_for(f"later-{name}", range(100, 300))
            wait_for(name, range(6, 300))


def test_kafka_3_with_tls_sasl_and_a_login_that_only_reads(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("JAVA_TOOL_OPTIONS", "-XX:TieredStopAtLevel=1")
    authority, port, ottla_port = Authority(tmp_path / "tls"), free_port(), free_port()
    secure = {
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": authority.issue("node"),
        "sasl.enabled.mechanisms": "SCRAM-SHA-512",
        "listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config": f"{MODULES}.scram.ScramLoginModule required;",
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:ANONYMOUS",
    }
    kafka = ApacheKafka(tmp_path / "kafka", install("kafka-3.9") / "lib")
    public = f"PLAINTEXT://{kafka.bootstrap},SASL_SSL://127.0.0.1:{port}"
    own = {"listeners": f"{public},CONTROLLER://127.0.0.1:{kafka.controller_port}", "advertised.listeners": public}
    own |= {
        "log.cleaner.backoff.ms": "200",
        "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL",
    }
    kafka.settings = "".join(f"{name}={value}\n" for name, value in (secure | own).items())
    (login := tmp_path / "login").write_text(
        f"security.protocol=SASL_SSL\nssl.ca.location={authority.trust_store}\nsasl.mechanism=SCRAM-SHA-512\n"
        f'sasl.jaas.config={MODULES}.scram.ScramLoginModule required username="ann" password="secret";\n'
    )
    with kafka, Admin(old := kafka.bootstrap) as admin:
        compacted = {"cleanup.policy": "compact", "segment.bytes": "500", "min.cleanable.dirty.ratio": "0"}
        ancient = {"message.downconversion.enable": "false", "retention.ms": "-1"}
        admin.topics.create([NewTopic(name="ancient", configs=ancient), NewTopic(name="table", configs=compacted)])
        wait_until(lambda: log_end(admin, TopicPartition("ancient", 0)) == 0)
        kafka.kill()
        wrapper = legacy(3, 1, gzip.compress(legacy(0, 1, b"c") + legacy(1, 1, b"d")), codec=1)
        next(tmp_path.glob("kafka/data/ancient-0/*.log")).write_bytes(legacy(0, 0, b"a") + legacy(1, 1, b"b") + wrapper)
        kafka.start()
        fill(old)
        with Producer(old, transactional_id="table") as producer:
            for number in range(40):
                producer.begin_transaction()
                producer.send_and_wait("table", b"%d" % number if number % 7 else None, key=b"%d" % (number % 5))
                (producer.commit_transaction if number % 3 else producer.abort_transaction)()
        wait_until(lambda: len(stored(old, "table")) < 15)
        admin.access.set_password("ann", "secret")
        admin.access.set_quotas({"user": "bob"}, {"producer_byte_rate": 1e6})
        grants = {AclResource.TOPIC: ("READ", "DESCRIBE_CONFIGS"), AclResource.GROUP: ("DESCRIBE",)}
        grants[AclResource.CLUSTER] = "DESCRIBE", "DESCRIBE_CONFIGS"
        acls = [
            Acl(resource=kind, name=name, principal="User:ann", operation=AclOperation[operation])
            for kind, operations in grants.items()
            for name in ["kafka-cluster" if kind is AclResource.CLUSTER else "*"]
            for operation in operations
        ]
        admin.access.create_acls(acls)
        listeners = f"PLAINTEXT://127.0.0.1:{free_port()},SASL_SSL://127.0.0.1:{ottla_port}"
        settings = secure | {"listeners": listeners, "super.users": "User:ANONYMOUS;User:ann"}
        with (
            BrokerProcess(tmp_path / "broker", settings=settings) as broker,
            Admin(new := broker.bootstrap_servers) as target,
        ):
            target.access.set_password("ann", "secret")
            both = (
                f"127.0.0.1:{port}",
                f"127.0.0.1:{ottla_port}",
                "--from-config",
                str(login),
                "--to-config",
                str(login),
            )
            assert migrate(*both, "--acls", "--dry-run")["errors"] == []
            assert migrate(*both)["groups"] == ["billing"]
            write(old, range(60, 90))
            stored(old, "orders")  # waits for the markers
            done = migrate(*both, "--acls", "--promote", "--verify")
            for text in ("SCRAM users ann", "message.downconversion.enable=false", "segment.bytes=500"):
                assert text in " ".join(done["not_copied"])
            assert stored(new, "orders") == stored(old, "orders")
            assert [row[1:4:2] for row in stored(new, "ancient")] == [(0, b"a"), (1, b"b"), (2, b"c"), (3, b"d")]
            latest = [{row[2]: row for row in stored(servers, "table")} for servers in (old, new)]
            assert latest[0] == latest[1]
            assert target.offsets.committed("billing")[ORDERS].offset == 20
            assert (set(target.access.acls()), target.access.quotas()) == (set(acls), admin.access.quotas())

            def is_hidden(subject: str) -> bool:
                command = [*operating.OTTLA, "migrate", "--from", both[0], "--to", *both[1:], "--dry-run"]
                done = subprocess.run(command, capture_output=True, text=True, timeout=180, check=False)
                return done.returncode == 1 and f"hidden {subject}: " in done.stderr

            denial: Any = {"operation": AclOperation.ALL, "permission": AclPermission.DENY}
            admin.access.create_acls([Acl(resource=AclResource.TOPIC, name="table", principal="User:ann", **denial)])
            wait_until(lambda: is_hidden("topic table"))
            admin.access.delete_acls([acl for acl in acls if acl.resource is not AclResource.TOPIC])
            wait_until(lambda: is_hidden("groups"))


def test_the_copy_resumes_after_random_kills(kafka: ApacheKafka, tmp_path: Path) -> None:
    print("seed", seed := random.randrange(2**32))
    chance, log = random.Random(seed), tmp_path / "migrate.log"
    victims = ["command"] * 5 + ["leader"] * 3 + ["source"] * 2
    chance.shuffle(victims)
    fill(old := kafka.bootstrap)
    with LocalCluster(tmp_path, settings={"min.insync.replicas": "2"}) as cluster, ExitStack() as stack:
        operating.wait_formed(cluster)
        admin = stack.enter_context(Admin(new := cluster.bootstrap_servers))
        command = stack.enter_context(following(old, new, log))
        for victim in victims:
            before = log_end(admin, ORDERS)
            with Producer(old, transactional_id="bulk") as producer:
                for _ in range(6):
                    producer.begin_transaction()
                    for number in range(200):
                        producer.send("orders", chance.randbytes(10_000), partition=number % 2)
                    producer.flush()
                    chance.choice([producer.commit_transaction, producer.abort_transaction])()
            wait_until(lambda: log_end(admin, ORDERS) > before, log.read_text, timeout_s=PATIENCE_S)  # noqa: B023
            time.sleep(chance.random() / 20)
            if victim == "command":
                command.kill()
                write(old, range(30))
                command = stack.enter_context(following(old, new, log))
            elif victim == "source":
                kafka.kill()
                kafka.start()
            else:
                node = cluster.nodes[
                    wait_until(lambda: max(0, admin.topics.describe("orders")[0].partitions[1].leader_id))
                ]
                node.kill()
                write(old, range(30))
                node.start()
                wait_until(lambda: all(len(p.isr) == 3 for p in admin.topics.describe("orders")[0].partitions.values()))
            assert command.poll() is None, log.read_text()
        command.kill()
        expected = stored(old, "orders")
        assert migrate(old, new, "--promote")["groups"] == ["billing"]
        assert migrate(old, new, "--verify") == {
            "verified": len(expected),
            "uncopied": {},
            "not_copied": [],
            "errors": [],
        }
        assert stored(new, "orders") == expected
