"""Each extra does its main job when it is the only one installed. Without it, the error names it."""

from __future__ import annotations

import json
import re
import shutil
import tomllib
import urllib.request
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from unittest import mock

import pytest

from tests.kit.ports import free_port
from tests.kit.waiting import wait_until
from tests.wheel.environment import ROOT, Environment, Variant

JOBS = Path(__file__).with_name("jobs")


@dataclass(frozen=True)
class Services:
    """A broker and a registry, which run from another environment than the extra under test."""

    servers: str
    connection_file: str


Job = Callable[[Environment, Services], None]


@dataclass(frozen=True)
class Extra:
    modules: str
    """The modules and packages that need the extra, without `ottla.`."""
    needed_by: str | None
    """A command that fails without the extra, and names it. `{servers}` is a broker's address."""
    job: Job
    """Does what the extra is for, and checks the result."""


def python(code: str) -> str:
    """A command that shows an error of the code without a traceback."""
    report = "import sys; sys.excepthook = lambda _kind, error, _trace: print(error)"
    return f"python - <<'END'\n{report}\n{code}\nEND"


def program(command: str) -> Job:
    """A job that runs a program in `jobs/`. `{servers}` in its arguments is a broker's address."""

    def run(installed: Environment, services: Services) -> None:
        installed.run(f"python {JOBS}/{command.format(servers=services.servers)}")

    return run


def validation(name: str, settings: dict[str, str]) -> str:
    """A command that loads a connector and validates its settings."""
    config = json.dumps({"name": "c", "connector.class": name} | settings)
    return f"echo '{config}' > c.json; ottla connect validate c.json"


def sink(name: str, modules: str, settings: dict[str, str], *, is_loaded_without_extra: bool = False) -> Extra:
    """Describe the extra of a sink that needs another project's server. Its job is a validation, which passes."""
    command = validation(name, {"topics": "t"} | settings)
    needed_by = None if is_loaded_without_extra else command
    return Extra(modules, needed_by, lambda installed, _: installed.run(command))


def source(name: str, package: str, settings: dict[str, str], error: str = "refused") -> Extra:
    """Describe the extra of a database source. Its validation loads the driver, and fails only for lack of a server."""
    command = validation(name, settings)

    def validate(installed: Environment, _: Services) -> None:
        output = installed.run(command, status=1)
        assert "c: 1 errors" in output
        assert error in output

    return Extra(f"connect.connectors.{package}", command, validate)


def request(url: str, body: object = None) -> str:
    data = None if body is None else json.dumps(body).encode()
    sent = urllib.request.Request(url, data, {"Content-Type": "application/json"})
    with urllib.request.urlopen(sent, timeout=60) as response:
        return str(response.read().decode())


def copy_a_topic_to_a_file(installed: Environment, _: Services) -> None:
    installed.write("sink.yaml", "name: sink\nconnector.class: FileStreamSink\nfile: copy\ntopics: visits_avro\n")
    installed.write("copy", "")
    with installed.serving("ottla connect run sink.yaml --port 0"):
        wait_until(lambda: "/cart" in (installed.directory / "copy").read_text())


def show_decoded_records(installed: Environment, _: Services) -> None:
    with installed.serving("ottla console --port 0") as (line, *_):
        for topic in ("orders_avro", "orders_protobuf", "orders_json_schema"):
            assert "2026-06-07" in request(f"{line.split()[-1]}/topics/{topic}/messages"), topic


def receive_a_log_record(installed: Environment, _: Services) -> None:
    port = free_port()
    installed.write("otlp.yaml", f"name: otlp\nconnector.class: OpenTelemetrySource\nport: {port}\n")
    logs = {"resourceLogs": [{"scopeLogs": [{"logRecords": [{"body": {"stringValue": "disk is full"}}]}]}]}

    def is_accepted() -> bool:
        try:
            request(f"http://127.0.0.1:{port}/v1/logs", logs)
        except OSError:  # the task starts after the worker's own port is open
            return False
        return True

    with installed.serving("ottla connect run otlp.yaml --port 0"):
        wait_until(is_accepted)
    assert "disk is full" in installed.run("ottla consume otlp_logs --from-beginning -n 1")


def register_schemas(installed: Environment, services: Services) -> None:
    compatible = {"AVRO": '"long"', "PROTOBUF": "message M { optional int64 n = 1; }", "JSON": '{"type": "integer"}'}
    incompatible = {"AVRO": '"string"', "PROTOBUF": "message M { optional bytes n = 1; }", "JSON": '{"type": "string"}'}
    with installed.serving(f"ottla registry --port 0 -b {services.servers}") as (line, *_):
        url = line.split()[-1]
        for kind, schema in compatible.items():
            assert "id" in json.loads(
                request(f"{url}/subjects/{kind}/versions", {"schemaType": kind, "schema": schema})
            )
            changed = {"schemaType": kind, "schema": incompatible[kind]}
            verdict = json.loads(request(f"{url}/compatibility/subjects/{kind}/versions/latest", changed))
            assert verdict["is_compatible"] is False


CLOSED_PORT = "1"
DATABASE = {
    "database.hostname": "127.0.0.1",
    "database.port": CLOSED_PORT,
    "database.user": "u",
    "database.password": "p",
    "topic.prefix": "db",
}
KERBEROS_CLIENT = "from ottla.client import Admin; Admin('k:1', security_protocol='SASL_SSL', sasl_mechanism='GSSAPI')"
TABLES_SYNC = "ottla tables sync t --location table --until-end -b {servers}"
EXTRAS = {
    "arrow": Extra(
        "_columns.records _columns.arrow _columns.builder _columns.decode _columns.groups "
        "_columns.declared _columns.encode _columns.evolution _columns.marks _columns.sampling "
        "client._producer.arrow sql.decoded",
        python("import ottla; ottla.scan('t', servers='{servers}').to_arrow()"),
        program("arrow_columns.py"),
    ),
    "avro": Extra(
        "_schemas.formats.avro_codec",
        python("from ottla.client import serializers; serializers.avro('http://r', '\"int\"')"),
        program("typed_topics.py avro"),
    ),
    "cassandra": source(
        "CassandraSource", "cassandra", {"cdc.raw.directory": ".", "cassandra.port": CLOSED_PORT, "topic.prefix": "db"}
    ),
    "celery": Extra("celery", python("import ottla.celery"), program("celery_task.py {servers}")),
    "connect": Extra(
        "connect.runtime connect.convert connect.schema_converters connect.connectors.monitoring.otlp "
        "connect.auto_converter _schemas.formats.protobuf _schemas.formats.protobuf_imports "
        "_schemas.formats.protobuf_types testing.sinks",
        "ottla connect run lines.yaml --port 0 -b {servers}",
        copy_a_topic_to_a_file,
    ),
    "console": Extra("console", "ottla console --port 0 -b {servers}", show_decoded_records),
    "django": Extra("django", python("import ottla.django"), program("django_task.py")),
    "hdfs": sink(
        "HdfsSink",
        "connect.connectors.files.hdfs",
        {"hdfs.url": "http://namenode:9870", "format": "parquet"},
        is_loaded_without_extra=True,
    ),
    "iceberg": Extra("connect.connectors.iceberg", TABLES_SYNC, program("iceberg_table.py avro protobuf json_schema")),
    "kerberos": Extra(
        "_auth.kerberos",
        python(KERBEROS_CLIENT),
        lambda installed, _: installed.run(f'python -c "{KERBEROS_CLIENT}"'),  # a login needs a Kerberos server
    ),
    "mongodb": source(
        "MongoDb",
        "mongodb",
        {
            "mongodb.connection.string": f"mongodb://127.0.0.1:{CLOSED_PORT}/?serverSelectionTimeoutMS=500",
            "topic.prefix": "db",
        },
    ),
    "mysql": source("MySql", "mysql", DATABASE),
    "oauth": Extra(
        "_auth.tokens",
        python("import json, ottla\nwith ottla.embedded(settings=json.load(open('oauth.json'))): pass"),
        program("oauth_login.py"),
    ),
    "opensearch": sink(
        "OpenSearchSink",
        "connect.connectors.opensearch",
        {"connection.url": "http://search:9200"},
        is_loaded_without_extra=True,
    ),
    "opentelemetry": Extra(
        "connect.connectors.otlp_source", validation("OpenTelemetrySource", {}), receive_a_log_record
    ),
    "oracle": source("Oracle", "oracle", DATABASE | {"database.dbname": "FREE"}),
    "postgresql": source("Postgres", "postgresql", DATABASE | {"database.dbname": "shop"}),
    "prometheus": sink("PrometheusSink", "connect.connectors.monitoring.prometheus", {"url": "http://metrics:9090"}),
    "redis": source(
        "RedisStreamSource", "redis", {"redis.uri": f"redis://127.0.0.1:{CLOSED_PORT}", "redis.stream.name": "clicks"}
    ),
    "registry": Extra("registry", "ottla registry --port 0 -b {servers}", register_schemas),
    "s3": sink("S3Sink", "connect.connectors.files.s3 _objects.cloud", {"s3.bucket.name": "lake", "format": "parquet"}),
    "schemas": Extra(
        "_schemas.formats.json_codec _schemas.formats.protobuf_codec _schemas.formats.protobuf_plans",
        python("from ottla.client import serializers; serializers.registered('http://r')"),
        program("typed_topics.py avro protobuf json_schema"),
    ),
    "snapshots": Extra(
        "streams.runtime.snapshots",
        python("from ottla.streams.runtime.snapshots import Snapshots; Snapshots('memory:///', 'a', interval_ms=1)"),
        program("state_snapshot.py"),
    ),
    "sql": Extra(
        "sql.session sql.pushdown", "ottla sql 'select count(*) from t' -b {servers}", program("sql_query.py")
    ),
}
FILES = {
    "lines.yaml": "name: lines\nconnector.class: FileStreamSource\nfile: lines.yaml\ntopic: lines\n",
    "lines.json": json.dumps({"name": "lines", "connector.class": "FileStreamSource", "topic": "lines"}),
    "oauth.json": json.dumps(
        {
            "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
            "security.inter.broker.protocol": "SASL_PLAINTEXT",
            "sasl.enabled.mechanisms": "OAUTHBEARER",
            "listener.name.sasl_plaintext.oauthbearer.sasl.jaas.config": (
                "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required;"
            ),
            "sasl.oauthbearer.jwks.endpoint.url": "file:keys.json",
        }
    ),
    "keys.json": json.dumps(
        {  # RFC 7517, appendix A.1
            "keys": [
                {
                    "kty": "EC",
                    "crv": "P-256",
                    "x": "MKBCTNIcKUSDii11ySs3526iDZ8AiTo7Tu6KPAqv7D4",
                    "y": "4Etl6SRW2YiLUrN5vfvVHuhp7x8PxltmWWlbbM4IFyM",
                    "kid": "1",
                }
            ]
        }
    ),
}
IMPORT = """
import importlib, pathlib, sys, ottla
root = pathlib.Path(ottla.__file__).parent
for file in sorted(root.rglob("*.py")):
    name = ".".join(file.relative_to(root).with_suffix("").parts).removesuffix("__init__").rstrip(".")
    if any(f"{name}.".startswith(f"{wanted}.") for wanted in sys.argv[2:]) == (sys.argv[1] == "only"):
        importlib.import_module(f"ottla.{name}".rstrip("."))
print(*(name for name in sys.modules if name.startswith("ottla.")))
"""


def write_files(installed: Environment) -> None:
    for name, text in (FILES | {"imports.py": IMPORT}).items():
        installed.write(name, text)


@pytest.fixture(scope="module")
def services(pytestconfig: pytest.Config, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Services]:
    """`ottla dev` on the newest Python, with the topics of `jobs/events.py`."""
    variant = Variant(pytestconfig.getoption("python")[-1], "highest")
    environment = Environment(variant, pytestconfig.getoption("wheel"), tmp_path_factory.mktemp("services"))
    environment.install("dev")
    with environment.serving("ottla dev --port 0", ready="Ctrl-C") as lines:
        output = "\n".join(lines)
        (servers,) = re.findall(r"^broker +(\S+)", output, re.MULTILINE)
        (connection_file,) = re.findall(r"^export OTTLA_CLIENT_CONFIG=(\S+)", output, re.MULTILINE)
        environment.run(f"OTTLA_CLIENT_CONFIG={connection_file} python {JOBS}/fill_topics.py")
        yield Services(servers, connection_file)


def test_every_extra_is_covered(installed: Environment) -> None:
    declared = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    assert declared.keys() == {*EXTRAS, "dev"}
    installed.write("imports.py", IMPORT)
    served = " ".join(extra.modules for extra in EXTRAS.values())
    for_developers = "testing.pytest_plugin _protocol.generate _protocol.later_schemas"
    assert "ottla.offline.index_files" in installed.run(f"python imports.py except {served} {for_developers}").split()


def test_without_an_extra_the_error_names_it(installed: Environment, servers: str) -> None:
    write_files(installed)
    installed.run(f"echo '{{}}' | ottla produce t -b {servers}")
    for name, extra in EXTRAS.items():
        if extra.needed_by is not None:
            assert f"ottla[{name}]" in installed.run(extra.needed_by.replace("{servers}", servers), status=None)
    assert "ottla[connect]" in installed.run(f"ottla connect run lines.json --port 0 -b {servers}", status=None)
    with installed.serving("ottla dev --port 0", "Ctrl-C") as lines:
        assert sum("ottla[dev]" in line for line in lines) == 3


def run_job(name: str, installed: Environment, services: Services, directory: Path) -> None:
    extra = EXTRAS[name]
    installed.install(name)
    installed.directory = directory
    write_files(installed)
    imported = installed.run(f"python imports.py only {extra.modules}").split()
    assert {f"ottla.{module}" for module in extra.modules.split()} <= set(imported)
    with mock.patch.dict(installed.variables, OTTLA_CLIENT_CONFIG=services.connection_file):
        extra.job(installed, services)


def skip_where_unavailable(name: str, variant: Variant) -> None:
    if name == "kerberos" and not shutil.which("krb5-config"):
        pytest.skip("gssapi is compiled against libkrb5-dev, which is not installed")
    if name == "django" and variant.version < (3, 12):
        pytest.skip("Django 6 needs Python 3.12")
    if name == "cassandra" and variant.version >= (3, 15):
        pytest.skip("cassandra-driver has no wheel for Python 3.15, and takes minutes to compile")


@pytest.mark.oldest_and_newest
@pytest.mark.parametrize("name", [name for name in EXTRAS if name != "django"])
def test_an_extra_alone_does_its_job(
    create: Callable[[Variant], Environment], variant: Variant, services: Services, name: str, tmp_path: Path
) -> None:
    skip_where_unavailable(name, variant)
    run_job(name, create(variant), services, tmp_path)


@pytest.mark.oldest_and_newest
@pytest.mark.lowest_on_each_python  # the oldest Python has no Django 6, whose lowest version would else be untested
def test_the_extra_django_alone_does_its_job(
    create: Callable[[Variant], Environment], variant: Variant, services: Services, tmp_path: Path
) -> None:
    skip_where_unavailable("django", variant)
    run_job("django", create(variant), services, tmp_path)


def test_the_extra_dev_starts_every_part(installed: Environment) -> None:
    installed.install("dev")
    with installed.serving("ottla dev --port 0", "Ctrl-C") as (_, _, worker, registry, console, _):
        assert json.loads(request(worker.split()[-1] + "/connectors")) == []
        assert json.loads(request(registry.split()[-1] + "/subjects")) == []
        assert "Ottla" in request(console.split()[-1])
