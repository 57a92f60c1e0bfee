"""A secured cluster's users at the registry and Connect, and the logins of connectors."""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import httpx
import pytest
import trio
from starlette.requests import Request

from ottla._auth.acl import Acl, AclFilter, Operation
from ottla._auth.acl_words import operation_of, resource_of
from ottla._config.client_file import CONFIG_VARIABLE, password_login, write_client_config
from ottla._config.properties import parse_properties
from ottla._http.attempts import PER_USER_AND_ADDRESS
from ottla._schemas.registry.framing import with_id
from ottla.broker.security.secured import secure, write_address
from ottla.client import NewTopic
from ottla.client.sync import Admin, Producer
from ottla.connect.runtime import authorization as connect_rules
from ottla.connect.runtime import rest as connect_rest
from ottla.connect.worker.assignment import Members
from ottla.connect.worker.statuses import State, Status, Statuses
from ottla.registry import authorization as registry_rules
from ottla.registry import rest as registry_rest
from ottla.testing.broker import EmbeddedBroker
from tests.kit.commands import Ottla, ottla
from tests.kit.connect_worker import ConnectWorker, lines_of, running
from tests.kit.console import serving
from tests.kit.operating import OTTLA
from tests.kit.waiting import wait_until

__all__ = ["ottla"]
pytestmark = pytest.mark.slow
SCHEMA = {"schema": '"string"'}
EMPTY_BODY = {"type": "http.request"}
APP = """
from dataclasses import make_dataclass

from ottla.client import Topic
from ottla.streams import StreamsBuilder, serdes

Word = make_dataclass("Word", [("text", str)])
topology = StreamsBuilder()
topology.stream("words", value_serde=serdes.STRING).map_values(Word).to(Topic("typed", Word))
"""
PLUGIN = """
import os
from dataclasses import dataclass
from pathlib import Path

from ottla.client.sync import Admin
from ottla.connect.api import Connector, SinkTask

SECRETS = {"OTTLA_CLIENT_CONFIG", "OWN", "COPY"}


def topics():
    try:
        with Admin(request_timeout_ms=300 if os.getpid() == int(os.environ.get("WORKER_PID", 0)) else 30_000) as admin:
            return sorted(topic.name for topic in admin.topics.list_topics())
    except Exception:
        return []


@dataclass(frozen=True)
class Config:
    report: str


class Task(SinkTask):
    def start(self):
        Path(self.config.report).write_text(f"{topics()} {sorted(set(os.environ) & SECRETS)}")

    def put(self, records):
        pass


class Probe(Connector):
    config_type, task_type = Config, Task

    def validate(self):
        os.environ["WORKER_PID"] = str(os.getpid())
        Path(self.config.report + ".validation").write_text(str(topics()))
"""


@dataclass
class Stack:
    directory: Path
    file: Path
    admin: Admin
    password: str
    registry: str = ""
    connect: str = ""

    def user(self, name: str, *acls: str) -> Callable[..., httpx.Response]:
        """Create a user, and return a function that sends requests as that user."""
        self.admin.access.set_password(name, f"{name}-password")
        self.allow(name, *acls)
        return self.caller(name, f"{name}-password")

    def caller(self, name: str, password: str) -> Callable[..., httpx.Response]:
        def call(method: str, path: str, body: object = None, *, url: str = "") -> httpx.Response:
            is_connect = path.startswith(("/connector", "/admin", "/metrics"))
            url = url or (self.connect if is_connect else self.registry)
            return CLIENT.request(method, url + path, json=body, auth=(name, password))

        return call

    def allow(self, name: str, *acls: str) -> None:
        for word, resource in map(str.split, acls):
            kind, pattern, target = resource_of(resource)
            acl = Acl(
                resource=kind, name=target, pattern=pattern, principal=f"User:{name}", operation=operation_of(word)
            )
            self.admin.access.create_acls([acl])

    def worker(self, name: str, *words: str) -> ConnectWorker:
        (folder := self.directory / name).mkdir()
        settings = {
            "ottla.allowed.paths": self.directory / "files",
            "plugin.path": self.directory / "plugins",
            "config.providers": "env,file,directory",
            "offset.storage.partitions": 1,
            "status.storage.partitions": 1,
            "heartbeat.interval.ms": 500,
            "exactly.once.source.support": "enabled",
        }
        options = [word for key, value in settings.items() for word in ("--set", f"{key}={value}")]
        environment = {CONFIG_VARIABLE: str(self.file), "OWN": self.password, "COPY": self.password}
        return ConnectWorker(["worker", "--port", "0", *options, *words], folder, environment)


CLIENT = httpx.Client(timeout=90, verify=False, limits=httpx.Limits(max_keepalive_connections=0))


@pytest.fixture(scope="module")
def stack(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stack]:
    """The broker of `--secure`, and a registry and a worker that have only its administrator's connection file."""
    directory = tmp_path_factory.mktemp("stack")
    for name in ("files", "plugins"):
        (directory / name).mkdir()
    (directory / "plugins/probe.py").write_text(PLUGIN)
    settings, file = secure({"listeners": "PLAINTEXT://127.0.0.1:0", "log.dirs": str(directory / "data")})
    with EmbeddedBroker(directory / "data", settings=settings) as broker, pytest.MonkeyPatch.context() as patch:
        write_address(file, f"127.0.0.1:{broker.port}")
        patch.setenv(CONFIG_VARIABLE, str(file))
        (password,) = re.findall('password="(.*)"', text := file.read_text())
        file.write_text(text := text.replace(password, "${env:OWN}"))
        patch.setenv("OWN", password)
        with Admin() as admin, serving("registry") as registry:
            file.write_text(f"{text}schema.registry.url={registry}\nbasic.auth.credentials.source=SASL_INHERIT\n")
            found = Stack(directory, file, admin, password, registry)
            with running(found.worker("one")) as worker:
                found.connect = worker.rest.address
                yield found


def login(user: str) -> dict[str, str]:
    return {"principal.service.name": user, "principal.service.password": f"{user}-password"}


def accepted(call: Callable[..., httpx.Response], *request: Any, **options: Any) -> httpx.Response:
    """Return the first response that is not due to a rebalance."""
    return wait_until(lambda: [found] if (found := call(*request, **options)).status_code != 409 else [])[0]


@pytest.mark.parametrize("service", ["registry", "connect"])
def test_every_route_needs_a_login_and_has_a_rule(stack: Stack, service: str) -> None:
    rules, rest = (registry_rules, registry_rest) if service == "registry" else (connect_rules, connect_rest)
    url, unprivileged = getattr(stack, service), stack.user(f"nobody-{service}")
    body = {"name": "x", "config": {}, "connector.class": "FileStreamSink", **SCHEMA}
    routes = [(method, path) for path, methods in rest.route_table(Mock()).items() for method in methods]
    assert set(routes) == set(rules.NEEDS)
    for method, route in routes:
        path = re.sub(r"\{(id|version|task)}", "1", route).replace("{subject}", "x-value")
        path = re.sub(r"\{\w+}", "x", path)
        in_context = service == "registry" and path != "/" and not path.startswith("/contexts")
        for variant in (path, *[f"/contexts/.eu{path}"] * in_context):
            assert CLIENT.request(method, url + variant).status_code == 401
            sent = {"name": "x", "config": {}} if (method, path) == ("POST", "/connectors") else {**body, "config": ""}
            response = unprivileged(method, variant + "?forward=false", sent, url=url)
            if rules.NEEDS[method, route] is rules.Need.LOGIN:
                assert method == "GET" or path == "/"
                assert response.status_code in (200, 404), (method, variant)
            else:
                assert response.status_code == 403, (method, variant)
                assert f"`ottla acls add nobody-{service} " in response.json()["message"]


def test_a_subject_has_the_acls_of_its_topic(stack: Stack, ottla: Ottla) -> None:
    admin, ann = stack.caller("admin", stack.password), stack.user("ann")
    path = "/subjects/orders-value/versions"
    message = ann("POST", path, SCHEMA).json()["message"]
    assert message.startswith("User:ann needs Write on topic:orders.")
    assert ottla(*re.findall("`ottla (.*)`", message)[0].split()).status == 0
    schema_id = ann("POST", path, SCHEMA).json()["id"]
    assert admin("POST", "/subjects/wages-value/versions", SCHEMA).is_success
    assert ann("GET", "/subjects").json() == ann("GET", f"/schemas/ids/{schema_id}/subjects").json() == ["orders-value"]
    assert [row["subject"] for row in ann("GET", "/schemas").json()] == ["orders-value"]
    hidden, missing = (ann("GET", f"/subjects/{topic}-value/versions/1").text for topic in ("wages", "other"))
    assert hidden.replace("wages", "other") == missing

    level = {"compatibility": "NONE"}
    changes = [("PUT", "/config/orders-value", level), ("DELETE", f"{path}/1")]
    for_administrators = [("PUT", "/config", level), ("PUT", "/config/:.eu:", level), ("DELETE", "/mode/orders-value")]
    assert {ann(*request).status_code for request in (*changes, *for_administrators)} == {403}
    stack.allow("ann", "all topic:orders")
    assert {ann(*request).status_code for request in changes} == {200}
    assert {ann(*request).status_code for request in for_administrators} == {403}

    # With an alias of ann's, whoever deletes `orders-key` would delete the other subject.
    assert "topic:wages" in ann("PUT", "/config/orders-key", {"alias": "wages-value"}).json()["message"]
    assert admin("PUT", "/config/orders-key", {"alias": "wages-value"}).is_success
    assert "topic:wages" in ann("DELETE", "/subjects/orders-key").json()["message"]

    # The reader of a schema needs its references, whichever topic they belong to.
    reference = {"name": "Wage", "subject": "wages-value", "version": 2}
    wage = {"schema": json.dumps({"type": "record", "name": "Wage", "fields": []})}
    assert admin("PUT", "/config/wages-value", level).is_success
    assert admin("POST", "/subjects/wages-value/versions", wage).is_success
    referring = {"schema": '["null", "Wage"]', "references": [reference]}
    for route in (path, "/subjects/orders-value", f"/compatibility{path}"):  # it would reveal the version, and pin it
        assert "needs Describe on topic:wages" in ann("POST", route, referring).text
    assert admin("POST", path, referring).json() == ann("POST", path, referring).json()
    assert [ann("GET", f"/subjects/wages-value/versions/{number}").status_code for number in (1, 2)] == [403, 200]


def test_revocations_take_effect_and_guesses_are_limited(stack: Stack) -> None:
    bob, eve = stack.user("bob", "write topic:bob"), stack.user("eve")
    request = "POST", "/subjects/bob-value/versions", SCHEMA
    assert (bob(*request).status_code, eve("GET", "/subjects").status_code) == (200, 200)
    stack.admin.access.delete_acls([AclFilter(principal="User:bob", operation=Operation.WRITE)])
    stack.admin.access.delete_user("eve")
    guesses = (stack.caller("bob", f"guess-{n}")("GET", "/").status_code for n in range(PER_USER_AND_ADDRESS + 1))
    assert list(guesses) == [401] * PER_USER_AND_ADDRESS + [429]
    wait_until(lambda: bob(*request).status_code == 403, pause_s=0.5)  # the guesses have not locked him out
    wait_until(lambda: eve("GET", "/subjects").status_code == 401, pause_s=0.5)


@pytest.mark.parametrize(
    "words",
    [("registry", "--host", "0.0.0.0", "--port", "0"), ("connect", "worker", "--set", "listeners=http://0.0.0.0:0")],
)
def test_passwords_need_tls_outside_loopback(stack: Stack, ottla: Ottla, words: tuple[str, ...]) -> None:
    ran = ottla(*words, "--insecure")
    assert (ran.status, "TLS" in ran.err, "ssl.keystore.location" in ran.err) == (2, True, True)


def test_connectors_use_their_own_logins(stack: Stack) -> None:
    """The users have the least ACLs that docs/connect.md lists. The converters have no URL."""
    files, admin = stack.directory / "files", stack.caller("admin", stack.password)
    exactly_once = "write transactional-id:ottla-connect-in-*", "write topic:connect-offsets"
    stack.user("source", "write topic:lines", "create topic:lines", *exactly_once)
    stack.user("sink", "read topic:lines", "read group:connect-out*", "write topic:lines-dlq", "create topic:lines-dlq")
    (files / "in").write_text("hello\n")
    source = {"connector.class": "FileStreamSource", "file": str(files / "in"), "topic": "lines"}
    sink = {"connector.class": "FileStreamSink", "file": str(files / "out"), "topics": "lines"}
    sink |= {"errors.tolerance": "all", "errors.deadletterqueue.topic.name": "lines-dlq"}
    for name, config, user in (("in", source, "source"), ("out", sink, "sink")):
        config["value.converter"], path = "AvroConverter", f"/connectors/{name}/config"
        response = accepted(admin, "PUT", path, config)
        assert (response.status_code, "add principal.service.name and" in response.text) == (400, True)
        assert admin("PUT", path, config | login(user)).status_code == 201
    wait_until(lambda: lines_of(files / "out") == ["hello"], lambda: admin("GET", "/connectors?expand=status").text)
    assert admin("POST", "/connectors/out/replay").json() == {"sent": 0, "failed": 0}

    assert admin("PUT", "/connectors/in-2/config", source | login("source") | {"topic": "other"}).is_success
    trace = "User:source needs Write on topic:other"
    wait_until(
        lambda: trace in admin("GET", "/connectors/in-2/status").text, (stack.directory / "one/worker.log").read_text
    )
    assert "the brokers reject" in admin("PATCH", "/connectors/in/config", {"principal.service.password": "no"}).text
    assert {admin("DELETE", f"/connectors/{name}").status_code for name in ("in", "in-2", "out")} == {204}


def test_the_documented_acls_are_enough_for_the_services(stack: Stack, tmp_path: Path, ottla: Ottla) -> None:
    """Their topics are new, and the console has no login."""
    page = (Path(__file__).parents[3] / "docs/security.md").read_text().partition("### ACLs of the services")[2]
    for line in re.findall(r"^ottla (acls add .*)", page.partition("\n## ")[0], re.MULTILINE):
        assert ottla(*re.sub(r"(_schemas|connect-\w+|ottla-connect)$", r"\1-2", line).split()).status == 0
    stack.user("writer", "write topic:least", "create topic:least", "write topic:connect-offsets-2")
    stack.allow("writer", "write transactional-id:ottla-connect-2-*")
    shared = {k: v for k, v in parse_properties(stack.file.read_text()).items() if k.startswith(("boot", "sec", "ssl"))}

    def file_of(user: str, **more: str) -> str:
        if user != "console":
            stack.user(user)
            more |= password_login(user, f"{user}-password", "SCRAM-SHA-512")
        write_client_config(tmp_path / user, shared | more)
        return str(tmp_path / user)

    admin, source = stack.caller("admin", stack.password), stack.directory / "files/least"
    source.write_text("hello\n")
    topics = {"config": "configs", "offset": "offsets", "status": "status"}
    words = [f"--set={name}.storage.topic=connect-{topic}-2" for name, topic in topics.items()]
    with (
        serving("registry", "--topic=_schemas-2", "--client-config", file_of("registry")) as registry,
        serving("console", "--login", "--client-config", file_of("console")) as console,
    ):
        words += ["--set=group.id=ottla-connect-2", "--client-config"]
        with running(stack.worker("least", *words, file_of("connect", **{"schema.registry.url": registry}))) as worker:
            config = {"connector.class": "FileStreamSource", "file": str(source), "topic": "least"}
            config |= {"value.converter": "AvroConverter"} | login("writer")
            url, log = worker.rest.address, (stack.directory / "least/worker.log").read_text
            assert accepted(admin, "PUT", "/connectors/least/config", config, url=url).status_code == 201
            wait_until(lambda: admin("GET", "/connectors/least/offsets", url=url).json().get("offsets"), log)
            assert admin("DELETE", "/subjects/least-value", url=registry).json() == [1]
            assert admin("DELETE", "/connectors/least", url=url).status_code == 204
            assert "is not checked" not in log()
        form = {"user": "writer", "password": "writer-password"}
        assert CLIENT.post(f"{console}/login", data=form, headers={"hx-request": "true", "origin": console}).is_success


@pytest.mark.soak
def test_an_iceberg_table_needs_only_read(stack: Stack) -> None:
    admin, table = stack.caller("admin", stack.password), stack.directory / "files/table"
    stack.user("lake", "read topic:sales", "read group:connect-lake")
    schema = {"type": "record", "name": "Sale", "fields": [{"name": "n", "type": "int"}]}
    schema_id = admin("POST", "/subjects/sales-value/versions", {"schema": json.dumps(schema)}).json()["id"]
    with Producer() as producer:
        producer.send("sales", with_id(schema_id, b"\2"))
    config = {"connector.class": "IcebergSink", "topics": "sales", "location": f"file://{table}"}
    config |= {"key.converter": "AutoConverter", "value.converter": "AutoConverter", "commit.interval.ms": "500"}
    assert accepted(admin, "PUT", "/connectors/lake/config", config | login("lake")).status_code == 201
    wait_until(lambda: list(table.rglob("*.parquet")), lambda: admin("GET", "/connectors/lake/status").text)
    assert admin("DELETE", "/connectors/lake").status_code == 204


def test_a_plugin_and_a_config_provider_do_not_get_the_workers_login(stack: Stack) -> None:
    admin, report = stack.caller("admin", stack.password), stack.directory / "files/report"
    stack.admin.topics.create([NewTopic(name=name) for name in ("visible", "private")])
    stack.user("probe", "read topic:visible", "read group:connect-probe")
    config = {"connector.class": "probe:Probe", "topics": "visible", "report": str(report)} | login("probe")
    assert accepted(admin, "PUT", "/connectors/probe/config", config).status_code == 201
    assert wait_until(lambda: lines_of(report)) == ["['visible'] []"]
    assert lines_of(report.with_suffix(".validation")) == ["[]"]
    security = stack.file.parent
    for reference in ("env:OWN", "env:COPY", f"file:{stack.file}:sasl.jaas.config", f"directory:{security}:ca-key.pem"):
        response = admin("PATCH", "/connectors/probe/config", {"principal.service.password": f"${{{reference}}}"})
        assert (response.status_code, "the worker's own login" in response.text) == (400, True)
    assert admin("DELETE", "/connectors/probe").status_code == 204


def test_users_manage_only_their_connectors_at_every_worker(stack: Stack) -> None:
    amy, joe = stack.user("amy", "all group:connect-amy-*"), stack.user("joe", "all group:connect-joe-*")
    config = {"connector.class": "FileStreamSink", "file": str(stack.directory / "files/amy"), "topics": "t"}
    with running(stack.worker("two")) as other:
        for number, url in enumerate((stack.connect, other.rest.address)):  # one of them forwards to the leader
            body = {"name": f"amy-{number}", "config": config | login("amy"), "initial_state": "STOPPED"}
            assert accepted(joe, "POST", "/connectors", body, url=url).status_code == 403
            assert accepted(amy, "POST", "/connectors", body, url=url).status_code == 201
    wait_until(lambda: amy("GET", "/connectors").json() == ["amy-0", "amy-1"])
    assert joe("GET", "/connectors?expand=info").json() == {}
    path = "/connectors/amy-0/config"
    wait_until(lambda: amy("PATCH", path, {"topics": "u"}).is_success)
    stack.allow("joe", "all group:connect-amy-0")
    assert joe("GET", path).json()["principal.service.password"] == "[hidden]"
    assert "give principal.service.password again" in joe("PATCH", path, {"topics": "wages"}).text
    same = config | login("amy") | {"name": "amy-0", "topics": "u"}
    changed = [user("POST", f"{path}/compare", same).json()["changed"] for user in (amy, joe)]
    assert changed == [[], ["principal.service.password"]]
    provided = config | login("joe") | {"name": "joe-1", "principal.service.password": "${env:SHARED}"}
    for route in ("/connectors/joe-1/config", "/connector-plugins/FileStreamSink/config/validate"):
        response = joe("PUT", route, provided)
        assert (response.status_code, "config provider" in response.text) == (403, True)
    assert joe("PATCH", path, login("joe")).is_success


@pytest.mark.parametrize(
    ("leader", "url", "is_forwarded"),
    [("real:1", "https://real:1", True), ("real:1", "https://other:1", False), ("other:1", "https://other:1", False)],
)
def test_a_login_is_forwarded_only_to_a_worker_that_has_written_a_status(
    leader: str, url: str, is_forwarded: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Any user with Read on all groups can join the workers' group, lead it, and name any address."""
    statuses = Statuses()
    statuses.connectors["c"] = Status(state=State.RUNNING, worker_id="real:1")
    storage = AsyncMock(statuses=statuses)
    worker = Mock(is_standalone=False, worker_id="own:1", members=Members(leader, {leader: url}), storage=storage)
    scope = {"type": "http", "method": "PUT", "path": "/connectors/c/pause", "query_string": b"", "path_params": {}}
    request = Request({**scope, "headers": [(b"authorization", b"Basic eDp5")]}, AsyncMock(return_value=EMPTY_BODY))
    monkeypatch.setattr(connect_rest, "_forward", forward := Mock())
    trio.run(connect_rest._Forwarding(worker, Mock()), request)
    assert forward.called == is_forwarded


def test_the_console_acts_as_its_user(stack: Stack) -> None:
    """The console's own login is the administrator's, which would show and allow everything."""
    admin = stack.caller("admin", stack.password)
    stack.user("kim", "write topic:kim", "all group:connect-kim")
    config = {"connector.class": "FileStreamSink", "file": str(stack.directory / "files/kim"), "topics": "t"}
    for name in ("kim", "lee"):
        body = {"name": name, "config": config | login("kim"), "initial_state": "STOPPED"}
        assert accepted(admin, "POST", "/connectors", body).status_code == 201
    with (
        serving("console", "--login", "--connect", stack.connect) as url,
        httpx.Client(base_url=url, headers={"hx-request": "true", "origin": url}, timeout=90) as browser,
    ):

        def send(path: str, **form: str) -> httpx.Response:
            def once() -> list[httpx.Response]:
                response = browser.post(path, data=form) if form else browser.get(path)
                return [] if response.status_code in (503, 504) else [response]

            return wait_until(once)[0]

        assert send("/login", user="kim", password="kim-password").is_success
        assert set(re.findall(r'href="/connectors/(\w+)', send("/connectors").text)) == {"kim"}
        assert send("/connectors/kim/stop", _="").is_success
        assert "User:kim needs Delete on group:connect-lee" in send("/connectors/lee/delete", _="").text
        draft = {"subject": "kim-value", "type": "AVRO", "schema": '"string"'}
        (digest,) = re.findall(r'name="checked" value="(\w+)', send("/schemas", **draft).text)
        assert send("/schemas", checked=digest, **draft).is_success
        assert "on topic:lee" in send("/schemas", **draft | {"subject": "lee-value"}).text
    assert "kim-value" in admin("GET", "/subjects").json()


def test_a_denial_by_the_registry_stops_streams_without_restarts(stack: Stack, tmp_path: Path) -> None:
    stack.admin.topics.create([NewTopic(name=name) for name in ("words", "typed")])
    stack.user("app", "read topic:words", "describe topic:typed", "read group:app")
    with Producer() as producer:
        producer.send("words", b"x")
    (tmp_path / "app.py").write_text(APP)
    settings = parse_properties(stack.file.read_text()) | password_login("app", "app-password", "SCRAM-SHA-512")
    write_client_config(tmp_path / "app", settings)
    command = [
        "streams",
        "run",
        "app.py:topology",
        "--processes",
        "1",
        "--state-dir",
        "state",
        "--client-config",
        "app",
    ]
    ran = subprocess.run([*OTTLA, *command], cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)
    counts = [ran.stderr.count(text) for text in ("`ottla acls add app write topic:typed`", "restarting", "Traceback")]
    assert (ran.returncode, counts) == (1, [1, 0, 0]), ran.stderr


def test_the_operators_connectors_use_the_connection_file(stack: Stack, tmp_path: Path) -> None:
    (tmp_path / "in").write_text("own\n")
    config = {"connector.class": "FileStreamSource", "file": "in", "topic": "own", "value.converter": "AvroConverter"}
    (tmp_path / "own.json").write_text(json.dumps(config))
    environment = {CONFIG_VARIABLE: str(stack.file)}
    with running(ConnectWorker(["run", "own.json", "--port", "0"], tmp_path, environment)):
        admin = stack.caller("admin", stack.password)
        wait_until(lambda: "own-value" in admin("GET", "/subjects").json(), (tmp_path / "worker.log").read_text)
        wait_until(lambda: "own" in {topic.name for topic in stack.admin.topics.list_topics()})
