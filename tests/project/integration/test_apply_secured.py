"""`ottla apply` on three brokers with TLS, logins and ACLs."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from ottla._config.client_file import CONFIG_VARIABLE, password_login, write_client_config
from ottla.broker.security.secured import CLIENT_PROPERTIES, secure_nodes, write_address
from ottla.client import AclOperation
from ottla.client.lowlevel import load_client_config
from ottla.client.sync import Admin, Producer
from ottla.errors import AuthenticationError
from ottla.testing.cluster import LocalCluster
from tests.kit.commands import ottla
from tests.kit.connect_worker import OTTLA, distributed
from tests.kit.console import serving
from tests.kit.projects import Apply, apply, changes
from tests.kit.waiting import wait_until

__all__ = ["apply", "ottla"]

USER = '[users.{0}]\npassword = "${{env:PASSWORD}}"\n'
ACL = '[[acls]]\nuser = "{0}"\n{1} = ["{2}"]\nresources = ["{3}"]\n'


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Start the cluster, and yield the administrator's connection file."""
    folder = tmp_path_factory.mktemp("cluster")
    settings = {"default.replication.factor": "3", "offsets.topic.num.partitions": "1"}
    cluster = LocalCluster(folder, settings={**settings, "broker.session.timeout.ms": "60000"})
    for node_id, own in secure_nodes(folder, {n: node.settings for n, node in cluster.nodes.items()}).items():
        cluster.nodes[node_id].settings = own
    with cluster:
        write_address(file := folder / "security" / CLIENT_PROPERTIES, cluster.bootstrap_servers)
        yield file


@pytest.fixture(autouse=True)
def as_administrator(secured: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(CONFIG_VARIABLE, str(secured))
    monkeypatch.setenv("PASSWORD", "hunter22")


def file_of(user: str, password: str, secured: Path) -> Path:
    properties = {**load_client_config(secured).properties, **password_login(user, password, "SCRAM-SHA-512")}
    write_client_config(file := secured.with_name(f"{user}-{password}.properties"), properties)
    return file


@pytest.mark.slow
def test_every_broker_has_the_changes_when_the_command_ends(
    apply: Apply, secured: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    base = "[topics.orders]\npartitions = 3\n[queues.receipts]\n" + USER.format("api")
    text = base + ACL.format("api", "allow", "write", "topic:orders")
    created = ["topic orders", "queue receipts", "user api", "acl allow api write topic:orders"]
    assert (
        changes(apply(text, "--dry-run", "--json"))
        == changes(apply(text, "--json"))
        == [f"create {n}" for n in created]
    )
    for address in str(load_client_config().servers).split(","):
        assert changes(apply(text, "--json", "-b", address)) == []
    with Producer(client_config=file_of("api", "hunter22", secured)) as producer:
        producer.send_and_wait("orders", b"allowed")

    monkeypatch.setenv("PASSWORD", "hunter23")
    rotated = apply(base)
    assert rotated.lines == [b"~ update user api: new password", b"Made 1 change."]
    assert "is not in the file, and stays. `ottla acls remove api write topic:orders` removes it" in rotated.err
    with Producer(client_config=file_of("api", "hunter23", secured)) as producer:
        producer.send_and_wait("orders", b"still allowed")
    with pytest.raises(AuthenticationError), Admin(client_config=file_of("api", "hunter22", secured)) as admin:
        admin.topics.list_topics()

    monkeypatch.delenv("PASSWORD")
    rejected = apply(text.replace("partitions = 3", "replication_factor = 2"))
    assert "users.api: password has ${env:PASSWORD}: the variable PASSWORD is not set" in rejected.err
    assert "run `ottla topics set-replicas orders --replication-factor 2`" in rejected.err


def test_rights_are_checked_first_and_are_not_taken_from_the_caller(
    apply: Apply, secured: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    text = USER.format("team") + ACL.format("team", "allow", "all", "topic:team-*")
    text += ACL.format("team", "allow", "describe", "cluster")
    assert apply(text + USER.format("ops") + ACL.format("ops", "allow", "alter", "cluster")).status == 0

    monkeypatch.setenv(CONFIG_VARIABLE, str(file_of("team", "hunter22", secured)))
    denied = apply("[topics.team-a]\n[topics.foreign]\n" + USER.format("guest"), "--json")
    assert [problem.partition(":")[0] for problem in denied.json["problems"]] == ["users and acls", "topics.foreign"]
    assert changes(apply("[topics.team-a]", "--json")) == ["create topic team-a"]

    monkeypatch.setenv(CONFIG_VARIABLE, str(file_of("ops", "hunter22", secured)))
    monkeypatch.setenv("PASSWORD", "hunter23")
    locking = apply(USER.format("ops") + ACL.format("*", "deny", "alter", "cluster"))
    assert "a change would lock the command out" in locking.err
    assert "they would take alter on cluster:kafka-cluster from User:ops" in locking.err


@pytest.mark.slow
def test_the_right_to_register_a_schema_is_checked_first(
    apply: Apply, secured: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "events.py").write_text(
        "import decimal, ottla.client\nprices = ottla.client.Topic('prices', decimal.Decimal)"
    )
    text = '[topics.prices]\ntype = "events:prices"'
    assert apply(USER.format("maker") + ACL.format("maker", "allow", 'create", "describe', "topic:*")).status == 0
    with serving("registry") as url:
        registry = {"schema.registry.url": url, "basic.auth.credentials.source": "SASL_INHERIT"}
        runs = []
        for login in file_of("maker", "hunter22", secured), secured:
            write_client_config(tmp_path / "client.properties", {**load_client_config(login).properties, **registry})
            monkeypatch.setenv(CONFIG_VARIABLE, str(tmp_path / "client.properties"))
            runs.append(apply(text, "--json"))
    assert "ottla acls add maker write topic:prices" in runs[0].err
    assert changes(runs[1]) == ["create topic prices", "create schema prices-value"]


@pytest.mark.soak
def test_derived_acls_suffice_for_a_source_a_streams_application_and_a_sink(
    apply: Apply, secured: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "in.txt").write_text("a\na\n")
    (tmp_path / "counting.py").write_text(
        "from ottla.streams import StreamsBuilder, serdes\n"
        "builder = StreamsBuilder()\n"
        "lines = builder.stream('lines', value_serde=serdes.STRING)\n"
        "counts = lines.group_by(lambda _, line: line, value_serde=serdes.STRING).count()\n"
        "counts.to_stream().to('counts', value_serde=serdes.JSON)\n"
    )
    text = f"""
        [topics.lines]
        [topics.counts]
        [connectors.in]
        user = "reader"
        config = {{ "connector.class" = "FileStreamSource", file = "{tmp_path}/in.txt", topic = "lines" }}
        [connectors.out]
        user = "writer"
        config = {{ "connector.class" = "FileStreamSink", file = "{tmp_path}/out.txt", topics = "counts" }}
        [streams.counting]
        source = "counting:builder"
        user = "counter"
    """ + "".join(map(USER.format, ("reader", "writer", "counter")))
    own = load_client_config(secured).properties
    login = {key: value for key, value in own.items() if key.startswith(("security.", "sasl.", "ssl."))}
    with distributed(own["bootstrap.servers"], tmp_path / "worker", **login) as worker:
        connect = {"connect.url": worker.rest.address, "connect.basic.auth.credentials.source": "SASL_INHERIT"}
        write_client_config(tmp_path / "admin.properties", {**own, **connect})
        monkeypatch.setenv(CONFIG_VARIABLE, str(tmp_path / "admin.properties"))
        first = apply(text)
        assert first.status == 0, first.err
        assert b"principal.service.password=${env:PASSWORD}" in first.out
        assert changes(apply(text, "--json")) == []

        command = [*OTTLA, "streams", "run", "counting:builder", "--processes", "1", "--state-dir", "state"]
        environment = os.environ | {CONFIG_VARIABLE: str(file_of("counter", "hunter22", secured))}
        with subprocess.Popen(command, cwd=tmp_path, env=environment) as application:
            try:
                out = tmp_path / "out.txt"
                wait_until(
                    lambda: application.poll() is not None or (out.exists() and "2" in out.read_text()), timeout_s=180
                )
                assert application.poll() is None
            finally:
                application.terminate()

        monkeypatch.setenv("PASSWORD", "hunter23")
        rotated = ["user reader", "user writer", "user counter", "connector in", "connector out"]
        assert changes(apply(text, "--json")) == [f"update {name}" for name in rotated]
    with Admin() as admin:
        assert {acl.operation for acl in admin.access.acls(principal="User:writer")} == {AclOperation.READ}
