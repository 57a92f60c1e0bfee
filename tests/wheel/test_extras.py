"""Each extra works when it is the only one installed. Without it, the error names it."""

from __future__ import annotations

import json
import shutil
import tomllib
import urllib.request
from dataclasses import dataclass

import pytest

from tests.wheel.environment import ROOT, Environment


@dataclass(frozen=True)
class Extra:
    modules: str
    """The modules and packages that need the extra, without `ottla.`."""
    command: str
    """A command that needs the extra. `{servers}` is a broker's address."""
    page: str | None = None
    """If the command is an HTTP server: a path that it serves."""


def python(code: str) -> str:
    """A command that shows an error of the code without a traceback."""
    report = "import sys; sys.excepthook = lambda _kind, error, _trace: print(error)"
    return f"python - <<'END'\n{report}\n{code}\nEND"


def connector(name: str, modules: str, settings: str = "") -> Extra:
    """Describe a connector's extra. Validation fails on missing settings, but only after loading the connector."""
    write = f"printf 'name=c\\nconnector.class={name}\\n{settings}' > c.properties"
    modules = " ".join(f"connect.connectors.{module}" for module in modules.split())
    return Extra(modules, f"{write}; ottla connect validate c.properties || test $? = 1")


EXTRAS = {
    "arrow": Extra(
        "client._consumer.arrow _schemas.arrow _schemas.batches _schemas.stored offline.decoded",
        python("import ottla; ottla.scan('t', servers='{servers}').to_arrow()"),
    ),
    "avro": Extra(
        "_schemas.avro_codec",
        python("from ottla.client import serializers; serializers.avro('http://r', '\"int\"')"),
    ),
    "cassandra": connector("CassandraSource", "cassandra"),
    "celery": Extra(
        "celery",
        python(
            "import importlib.util as u\nif not u.find_spec('celery'): import ottla.celery\n"
            "import celery\ncelery.Celery(broker='ottla://{servers}').send_task('t')"
        ),
    ),
    "connect": Extra(
        "connect.runtime connect.convert connect.schema_converters connect.connectors.monitoring.otlp "
        "connect.auto_converter _schemas.protobuf _schemas.protobuf_imports _schemas.protobuf_types testing.sinks",
        "ottla connect run lines.yaml --port 0 -b {servers}",
        "/connector-plugins",
    ),
    "console": Extra("console", "ottla console --port 0 -b {servers}", "/"),
    "django": Extra("django", python("import ottla.django")),
    "hdfs": connector("HdfsSink", "files.hdfs"),
    "iceberg": Extra("connect.connectors.iceberg", "ottla tables sync t --location table --until-end -b {servers}"),
    "kerberos": Extra(
        "_auth.kerberos",
        python(
            "from ottla.client import Admin\nAdmin('k:1', security_protocol='SASL_PLAINTEXT', sasl_mechanism='GSSAPI')"
        ),
    ),
    "mongodb": connector("MongoDbConnector", "mongodb"),
    "mysql": connector("MySqlConnector", "mysql"),
    "oauth": Extra(
        "_auth.tokens",
        python("import json, ottla\nwith ottla.embedded(settings=json.load(open('oauth.json'))): pass"),
    ),
    "opensearch": connector("OpenSearchSink", "opensearch"),
    "opentelemetry": connector("OpenTelemetrySource", "otlp_source"),
    "oracle": connector("OracleConnector", "oracle"),
    "postgresql": connector("PostgresConnector", "postgresql"),
    "prometheus": connector("PrometheusSink", "monitoring.prometheus"),
    "redis": connector("RedisStreamSourceConnector", "redis"),
    "registry": Extra("registry", "ottla registry --port 0 -b {servers}", "/subjects"),
    "s3": Extra("connect.connectors.files.s3 _objects.cloud", connector("S3Sink", "").command),
    "schemas": Extra(
        "_schemas.json_codec _schemas.protobuf_codec _schemas.protobuf_plans",
        python("from ottla.client import serializers; serializers.registered('http://r')"),
    ),
    "snapshots": Extra(
        "streams.runtime.snapshots",
        python("from ottla.streams.runtime.snapshots import Snapshots; Snapshots('memory:///', 'a', interval_ms=1)"),
    ),
    "sql": Extra("offline.sql offline.pushdown", "ottla sql 'select count(*) from t' -b {servers}"),
}
VALIDATED_WITHOUT_EXTRA = {"hdfs", "opensearch"}
"""These connectors import only base dependencies. Running them takes a worker, which needs `ottla[connect]`."""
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


@pytest.fixture
def project(installed: Environment, servers: str) -> Environment:
    for name, text in (FILES | {"imports.py": IMPORT}).items():
        installed.write(name, text)
    return installed


def test_every_extra_is_covered(installed: Environment) -> None:
    declared = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    assert declared.keys() == {*EXTRAS, "dev", "iceberg-core"}
    installed.write("imports.py", IMPORT)
    served = " ".join(extra.modules for extra in EXTRAS.values())
    for_developers = "testing.pytest_plugin _protocol.generate _protocol.later_schemas"
    assert "ottla.offline.index_files" in installed.run(f"python imports.py except {served} {for_developers}").split()


def test_without_an_extra_the_error_names_it(project: Environment, servers: str) -> None:
    project.run(f"echo '{{}}' | ottla produce t -b {servers}")
    for name, extra in EXTRAS.items():
        output = project.run(extra.command.format(servers=servers), status=None)
        assert (f"ottla[{name}]" in output) == (name not in VALIDATED_WITHOUT_EXTRA), name
    assert "ottla[connect]" in project.run(f"ottla connect run lines.json --port 0 -b {servers}", status=None)
    with project.serving("ottla dev --port 0", "Ctrl-C") as lines:
        assert sum("ottla[dev]" in line for line in lines) == 3


@pytest.mark.oldest_and_newest
def test_each_extra_works_alone(project: Environment, servers: str, subtests: pytest.Subtests) -> None:
    project.run(f"echo '{{}}' | ottla produce t -b {servers}")
    for name, extra in EXTRAS.items():
        with subtests.test(name):
            if name == "kerberos" and not shutil.which("krb5-config"):
                pytest.skip("gssapi is compiled against libkrb5-dev, which is not installed")
            if name == "django" and project.run("python -V").startswith("Python 3.11"):
                pytest.skip("Django 6 needs Python 3.12")
            if name == "cassandra" and project.run("python -V").startswith("Python 3.15"):
                pytest.skip("cassandra-driver has no wheel for Python 3.15, and takes minutes to compile")
            project.install(name)
            imported = project.run(f"python imports.py only {extra.modules}").split()
            assert {f"ottla.{module}" for module in extra.modules.split()} <= set(imported)
            command = extra.command.format(servers=servers)
            if extra.page is None:
                assert "ottla[" not in project.run(command)
                continue
            with project.serving(command) as (line, *_):
                assert get(line.split()[-1] + extra.page)


def test_the_extra_dev_starts_every_part(installed: Environment) -> None:
    installed.install("dev")
    with installed.serving("ottla dev --port 0", "Ctrl-C") as (_, _, worker, registry, console, _):
        assert json.loads(get(worker.split()[-1] + "/connectors")) == []
        assert json.loads(get(registry.split()[-1] + "/subjects")) == []
        assert "Ottla" in get(console.split()[-1])


def get(url: str) -> str:
    with urllib.request.urlopen(url, timeout=60) as response:
        return str(response.read().decode())
