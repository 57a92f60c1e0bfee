"""`ottla apply` on one broker without logins, with a registry and a Connect worker."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import httpx
import pytest

from ottla import embedded
from ottla._config.client_file import CONFIG_VARIABLE, write_client_config
from ottla.client import NewTopic, QueuesClient, ResourceType, TopicPartition
from ottla.client.sync import Admin, Consumer, Producer
from ottla.errors import ErrorCode, KafkaError
from ottla.project import brokers
from ottla.project.core.state import Change, Observed
from ottla.testing.cluster import free_ports
from tests.kit.commands import Ottla, ottla
from tests.kit.connect_worker import distributed
from tests.kit.projects import Apply, apply, changes
from tests.kit.waiting import wait_until

__all__ = ["apply", "ottla"]

PAGE = (Path(__file__).parents[3] / "docs" / "project.md").read_text()
EVENTS = """
from dataclasses import dataclass
from ottla.client import Topic
print("importing")
@dataclass
class Order:
    {fields}
orders = Topic("typed", Order, key=str)
"""


class Stack(NamedTuple):
    servers: str
    registry: str
    connect: str
    admin: Admin

    def setting(self, name: str, key: str, kind: ResourceType = ResourceType.TOPIC) -> str | None:
        return self.admin.configs.describe(kind, name, keys=[key])[0].value

    def topics(self) -> dict[str, int]:
        return {topic.name: len(topic.partitions) for topic in self.admin.topics.list_topics()}

    def written_configs(self) -> int:
        """Return the number of connector configurations that were stored. Each one restarts its connector."""
        with Consumer(self.servers) as consumer:
            consumer.assign([TopicPartition("connect-configs", 0)])
            return sum((one.key or b"").startswith(b"connector-") for batch in consumer.read_to_end() for one in batch)


@pytest.fixture(scope="module")
def services(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stack]:
    with embedded(registry=True) as broker, Admin(servers := broker.bootstrap_servers) as admin:
        with distributed(servers, tmp_path_factory.mktemp("worker"), schema_registry_url=broker.registry_url) as worker:
            yield Stack(servers, broker.registry_url, worker.rest.address, admin)


@pytest.fixture(autouse=True)
def stack(services: Stack, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Stack]:
    addresses = {"schema.registry.url": services.registry, "connect.url": services.connect}
    write_client_config(tmp_path / "client.properties", {"bootstrap.servers": services.servers, **addresses})
    monkeypatch.setenv(CONFIG_VARIABLE, str(tmp_path / "client.properties"))
    yield services
    for name in httpx.get(f"{services.connect}/connectors").json():
        httpx.delete(f"{services.connect}/connectors/{name}", timeout=60)


def rows_of(location: Path) -> list[int]:
    from pyiceberg.table import StaticTable

    if not (location / "metadata" / "version-hint.text").exists():
        return []
    rows = StaticTable.from_metadata(str(location)).scan().to_arrow().to_pylist()
    return sorted(row["cents"] for row in rows)


@pytest.mark.slow
def test_the_documented_project_is_applied_once_and_its_table_continues_a_sync(
    apply: Apply, ottla: Ottla, stack: Stack, tmp_path: Path
) -> None:
    files = dict(re.findall(r'```\w+ title="(.+?)"\n(.*?)```', PAGE, re.DOTALL))
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    text, before = files["ottla.toml"], stack.topics()
    expected = ["create topic orders", "create topic large-orders", "create queue receipts"]
    expected += ["create schema orders-value", "create schema large-orders-value", "create table orders"]

    assert changes(apply(text, "--dry-run", "--json")) == expected
    assert stack.topics() == before
    assert "orders-value" not in httpx.get(f"{stack.registry}/subjects").json()

    assert changes(apply(re.sub(r"\[tables.*?\n\n", "", text, flags=re.DOTALL), "--json")) == expected[:-1]
    assert (stack.topics()["orders"], stack.setting("orders", "retention.ms")) == (3, "-1")
    assert stack.setting("receipts", "share.delivery.count.limit", ResourceType.GROUP) == "8"
    assert ottla("produce", "orders", stdin=b'{"product": "a", "cents": 1}').status == 0
    assert ottla("tables", "sync", "orders", "--location", tmp_path / "lake/orders", "--until-end").status == 0
    assert ottla("produce", "orders", stdin=b'{"product": "a", "cents": 2}').status == 0

    assert changes(apply(text, "--json")) == expected[-1:]
    wait_until(lambda: 2 in rows_of(tmp_path / "lake/orders"), timeout_s=120, pause_s=0.5)
    assert rows_of(tmp_path / "lake/orders") == [1, 2]
    again = apply(text)
    assert (again.status, again.out) == (0, b"No changes: the cluster is up to date with ottla.toml.\n")
    assert "SHOP_PASSWORD is not set" in again.err
    assert "acls: they are skipped" in again.err
    assert "tables.orders: changing location points" in apply(text.replace("lake/orders", "lake/other")).err


def test_all_problems_are_reported_before_anything_changes(apply: Apply, stack: Stack, tmp_path: Path) -> None:
    (tmp_path / "broken.py").write_text("\n1 / 0")
    (tmp_path / "empty.py").write_text("from ottla.streams import StreamsBuilder\nbuilder = StreamsBuilder()")
    before = stack.topics()
    ran = apply("""
        [topics.payments]
        [topics.typed]
        type = "broken:orders"
        [topics.conflicting]
        config = { "min.compaction.lag.ms" = 9, "max.compaction.lag.ms" = 1 }
        [queues.patient]
        max_attempts = 9999
        [streams.misspelled]
        source = "empty:bilder"
        [streams.tuned]
        source = "empty:builder"
        config = { "num.stream.thread" = 2 }
        [connectors.typos.config]
        "connector.class" = "HttpSink"
        topics = "paymnets"
        url = "http://127.0.0.1:1/"
        "batch.sise" = 3
        "tasks.max" = 0
        "value.converter" = "JsonConverter"
        "value.converter.schema.enable" = false
        "consumer.override.max.poll.record" = 1
        [connectors.creating.config]
        "connector.class" = "FileStreamSource"
        topic = "created"
        "topic.creation.default.partitionz" = 1
        "topic.creation.default.cleanup.policy" = "compact"
        [connectors.unset.config]
        "connector.class" = "HttpSink"
        url = "${env:NO_SUCH_VARIABLE}"
        [connectors.unknown.config]
        "connector.class" = "HtpSink"
    """)
    for expected in (
        "topics.typed.type: ZeroDivisionError: division by zero (broken.py, line 2)",
        "topics.conflicting: ",
        "queues.patient: ",
        "streams.misspelled.source: empty:bilder: empty has no attribute 'bilder': did you mean 'builder'?",
        "did you mean 'num.stream.threads'?",
        "the topic 'paymnets' is neither in the file nor on the cluster: did you mean 'payments'?",
        "connectors.typos: there is no setting 'batch.sise': did you mean 'batch.size'?",
        "connectors.typos: tasks.max: ",
        "did you mean 'value.converter.schemas.enable'?",
        "did you mean 'consumer.override.max.poll.records'?",
        "connectors.unset: url has ${env:NO_SUCH_VARIABLE}: the variable NO_SUCH_VARIABLE is not set",
        "did you mean 'topic.creation.default.partitions'?",
        "did you mean HttpSink?",
        "Nothing was changed.",
    ):
        assert expected in ran.err, ran.err
    assert "cleanup.policy" not in ran.err
    assert (ran.status, stack.topics()) == (1, before)


def test_an_unreachable_service_stops_the_run_only_if_it_is_needed(apply: Apply, stack: Stack, tmp_path: Path) -> None:
    nowhere = f"http://127.0.0.1:{free_ports(1)[0]}"
    write_client_config(tmp_path / "client.properties", {"bootstrap.servers": stack.servers, "connect.url": nowhere})
    ran = apply('[topics.lonely]\n[tables.lonely]\ntopic = "lonely"\nlocation = "lake"')
    assert f"Connect: no worker responds at {nowhere}" in ran.err
    assert changes(apply("[topics.lonely]\nreplication_factor = 3", "--json")) == ["create topic lonely"]
    assert changes(apply("[topics.lonely]\nreplication_factor = 3", "--json")) == []


@pytest.mark.parametrize(
    ("name", "before", "after", "loss"),
    [
        ("t1", "[topics.t1]", '[topics.t1.config]\n"retention.ms" = 1000', "lowering retention.ms from 604800000"),
        ("t2", "[topics.t2]", '[topics.t2.config]\n"cleanup.policy" = "compact"', "adding compact"),
        ("t3", "[topics.t3]", "[topics.t3]\npartitions = 2", "adding partitions moves keys"),
        ("t4", "[topics.t4]", '[queues.t4]\npartitions = 2\nbackoff = "2s"', "turning the existing topic into a queue"),
        ("q1", "[queues.q1]", "[queues.q1]\nmax_attempts = 2", "lowering max_attempts from 5 to 2"),
        ("q2", "[queues.q2]", "[queues.q2]\nmax_bytes = 1000000", "lowering max_bytes"),
    ],
)
def test_a_loss_needs_the_option(apply: Apply, stack: Stack, name: str, before: str, after: str, loss: str) -> None:
    assert apply(before).status == 0
    with Producer(stack.servers) as producer:
        producer.send(name, b"value", key=b"key")
    shown, rejected = apply(after, "--dry-run"), apply(f"[topics.not-{name}]\n{after}")
    assert (shown.status, rejected.status) == (1, 1)
    assert f"    ! {loss}" in shown.out.decode()
    assert re.search(f"{loss}.*pass --allow-data-loss", rejected.err)
    assert f"not-{name}" not in stack.topics()
    assert len(changes(apply(after, "--allow-data-loss", "--json"))) == 1
    assert changes(apply(after, "--json")) == []


def test_safe_changes_are_made_and_what_is_absent_stays(apply: Apply, stack: Stack) -> None:
    stack.admin.topics.create([NewTopic(name="shared", partitions=2, configs={"retention.ms": "-1"})])
    with Producer(stack.servers) as producer:
        producer.send("shared", b"keyed long ago", key=b"key", partition=0)
        for _ in range(brokers.SAMPLED_RECORDS):
            producer.send("shared", b"without a key", partition=0)
    text = '[topics.shared]\npartitions = 4\nconfig = { "min.cleanable.dirty.ratio" = ".250", preallocate = "TRUE" }'
    assert apply(text + "\n[queues.mail]\nmax_attempts = 3").status == 0
    stack.admin.topics.delete(["dlq.mail"])
    text += '\n[queues.mail]\npartitions = 2\nlock_duration = "20s"\nmax_bytes = -1'
    assert changes(apply(text, "--json")) == ["update queue mail"]
    again = apply(text, "--json")
    assert changes(again) == []
    assert [note.partition(" is not in")[0] for note in again.json["notes"]] == [
        "topics.shared: retention.ms=-1",
        "queues.mail: max_attempts=3",
    ]
    assert stack.topics().items() >= {"shared": 4, "mail": 2, "dlq.mail": 1}.items()
    assert stack.setting("shared", "retention.ms") == "-1"
    assert stack.setting("mail", "share.record.lock.duration.ms", ResourceType.GROUP) == "20000"
    assert "ottla topics delete shared" in apply("[topics.shared]\npartitions = 1", "--allow-data-loss").err
    assert "it belongs to a queue" in apply("[topics.mail]").err


def test_a_schema_gets_only_compatible_versions(apply: Apply, stack: Stack, tmp_path: Path) -> None:
    def run(fields: str, more: str = "") -> list[str]:
        (tmp_path / "events.py").write_text(EVENTS.format(fields=fields))
        ran = apply(f'[topics.typed]\ntype = "events:orders"\n{more}', "--json")
        return ran.json["problems"] or changes(ran)

    assert run("cents: int") == ["create topic typed", "create schema typed-value"]
    assert run("cents: int; note: str = ''") == ["update schema typed-value"]
    assert not apply('[topics.typed]\ntype = "events:orders"', "--json").json["notes"]
    assert run("cents: int") == []
    (note,) = apply('[topics.typed]\ntype = "events:orders"', "--json").json["notes"]
    assert note.startswith("topics.typed.type: it is an earlier version of typed-value")
    (problem,) = run("cents: str", "[topics.never]")
    assert problem.startswith("topics.typed.type: the registry rejects it as a new version of typed-value")
    assert "is the topic 'typed', not 'never'" in run("cents: int", '[topics.never]\ntype = "events:orders"')[0]
    assert httpx.get(f"{stack.registry}/subjects/typed-value/versions").json() == [1, 2]
    assert "never" not in stack.topics()


def test_a_connector_is_rewritten_only_if_it_differs_and_no_secret_is_shown(
    apply: Apply, stack: Stack, monkeypatch: pytest.MonkeyPatch
) -> None:
    text = """
        [topics.hooks]
        [connectors.hook.config]
        "connector.class" = "HttpSink"
        topics = "hooks"
        url = "http://127.0.0.1:1/"
        headers = "Authorization: Bearer ${env:TOKEN}"
    """
    monkeypatch.setenv("TOKEN", "hunter22")
    runs = [apply(text, "--dry-run"), apply(text)]
    written = stack.written_configs()
    runs.append(apply(text, "--json"))
    assert (changes(runs[-1]), stack.written_configs()) == ([], written)

    monkeypatch.setenv("TOKEN", "hunter23")
    foreign = text.replace(":1/", ":2/").replace("hooks", "calls")
    runs += [apply(text), apply(text + '"batch.size" = "${env:TOKEN}"'), apply(foreign)]
    assert b"headers=[hidden] -> Authorization: Bearer ${env:TOKEN}" in runs[-3].out
    assert "connectors.hook: batch.size: " in runs[-2].err
    assert "connectors.hook: changing topics, url points the existing connector at other data" in runs[-1].err
    assert stack.written_configs() == written + 1
    assert not any("hunter2" in ran.err + ran.out.decode() for ran in runs)

    other = apply(text.replace("connectors.hook", "connectors.other"), "--dry-run")
    assert "connectors that are not in the file keep running: hook" in other.err


def test_the_next_run_finishes_one_that_failed(apply: Apply, stack: Stack, monkeypatch: pytest.MonkeyPatch) -> None:
    create = QueuesClient._create_topic

    async def failing(self: QueuesClient, topic: NewTopic, replicas: int | None) -> bool:
        if topic.name == "half.delayed":
            raise KafkaError(ErrorCode.REQUEST_TIMED_OUT)
        return await create(self, topic, replicas)

    text = "[topics.whole]\n[queues.half]\nmax_attempts = 7\n[queues.later]"
    with monkeypatch.context() as patch:
        patch.setattr(QueuesClient, "_create_topic", failing)
        ran = apply(text)
    assert (ran.status, ran.lines) == (1, [b"+ create topic whole"])
    assert "Run `ottla apply` again" in ran.err
    assert changes(apply(text, "--json")) == ["update queue half", "create queue later"]
    assert stack.admin.queues.describe("half").errors == {}


@pytest.mark.parametrize("during_checks", [True, False])
def test_a_change_that_another_run_makes_first_is_no_failure_unless_it_differs(
    apply: Apply, stack: Stack, monkeypatch: pytest.MonkeyPatch, during_checks: bool
) -> None:
    make = brokers.Brokers.make

    async def overtaken(
        self: brokers.Brokers, change: Change, observed: Observed, *, validate_only: bool = False
    ) -> None:
        if validate_only == during_checks:
            await make(self, replace(change, partitions=1) if "other" in change.name else change, observed)
        await make(self, change, observed, validate_only=validate_only)

    monkeypatch.setattr(brokers.Brokers, "make", overtaken)
    for partitions in 2, 3:
        ran = apply(f"[topics.raced-{during_checks}]\npartitions = {partitions}")
        assert (ran.status, stack.topics()[f"raced-{during_checks}"]) == (0, partitions), ran.err
    monkeypatch.setattr(brokers, "OVERTAKEN_WAIT_S", 0.2)
    ran = apply(f"[topics.other-{during_checks}]\npartitions = 2")
    assert (ran.status, "already exists" in ran.err) == (1, True)


def test_a_variable_that_replaces_the_brokers_of_the_file_is_named(
    apply: Apply, stack: Stack, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("OTTLA_BOOTSTRAP_SERVER", stack.servers)
    assert apply("[topics.elsewhere]", "--dry-run").err == ""
    with embedded() as other:
        monkeypatch.setenv("OTTLA_BOOTSTRAP_SERVER", other.bootstrap_servers)
        ran = apply("[topics.elsewhere]", "--dry-run")
        assert f"using {other.bootstrap_servers} from OTTLA_BOOTSTRAP_SERVER, not {stack.servers} from " in ran.err
        assert apply("[topics.elsewhere]", "--dry-run", "-b", other.bootstrap_servers).err == ""


def test_a_recreated_topic_is_not_filled_again_by_its_connector(apply: Apply, stack: Stack) -> None:
    text = f"""
        [topics.pushed]
        [connectors.push.config]
        "connector.class" = "HttpPushSource"
        topic = "pushed"
        port = {free_ports(1)[0]}
    """
    first = apply(text, "--json")
    assert (len(changes(first)), first.json["notes"]) == (2, [])
    stack.admin.topics.delete(["pushed"])
    ran = apply(text + "[topics.unrelated]", "--json")
    assert changes(ran) == ["create topic pushed", "create topic unrelated"]
    (note,) = ran.json["notes"]
    assert note.startswith("topics.pushed: it is missing, although the connector push writes to it")
