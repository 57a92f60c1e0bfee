"""Workers, the registry and the push source with HTTPS and logins."""

from __future__ import annotations

import json
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import pytest

from ottla._http.security import BASIC_EXTENSION
from ottla.client import NewTopic
from ottla.client.sync import Admin
from tests.kit.certificates import Authority
from tests.kit.commands import Ottla, ottla
from tests.kit.connect_worker import distributed, lines_of, read_json_values
from tests.kit.console import serving
from tests.kit.ports import free_port
from tests.kit.waiting import wait_until

__all__ = ["ottla"]

pytestmark = pytest.mark.slow
ALICE = ("alice", "secret")


def test_secured_workers_and_registry(servers: str, tmp_path: Path, ottla: Ottla) -> None:
    authority = Authority(tmp_path / "certificates")
    node, own = authority.issue("node"), authority.issue("alice")
    (users := tmp_path / "users").write_text("alice=secret\n")
    (jaas := tmp_path / "jaas").write_text(
        f'KafkaConnect {{ org.apache.kafka.connect.PropertyFileLoginModule required file="{users}"; }};'
    )
    stores = {"ssl.keystore.location": node, "ssl.truststore.location": authority.trust_store}
    (file := tmp_path / "registry.properties").write_text(f"ssl.keystore.location={node}\nottla.password.file={users}")
    (data := tmp_path / "data").mkdir()
    (data / "in").write_text("hello\n")
    with (
        serving("registry", "-b", servers, "--config", str(file)) as registry,
        httpx.Client(verify=authority.context(own), auth=ALICE, timeout=90) as client,
    ):
        settings = {f"listeners.https.{name}": text for name, text in stores.items()} | {
            "listeners": "https://127.0.0.1:0",
            "listeners.https.ssl.client.auth": "required",
            "rest.extension.classes": BASIC_EXTENSION,
            "java.security.auth.login.config": str(jaas),
            "ottla.allowed.paths": str(data),  # the worker's own converter needs no allowed path for its trust store
            "value.converter": "io.confluent.connect.avro.AvroConverter",
            "value.converter.schema.registry.url": registry,
            "value.converter.basic.auth.credentials.source": "USER_INFO",
            "value.converter.basic.auth.user.info": "alice:secret",
            "value.converter.schema.registry.ssl.truststore.location": authority.trust_store,
        }
        with (
            distributed(servers, tmp_path / "one", **settings) as one,
            distributed(servers, tmp_path / "two", **settings) as two,
        ):
            source = {"connector.class": "FileStreamSource", "file": str(data / "in"), "topic": "avro"}
            sink = {"connector.class": "FileStreamSink", "file": str(data / "out"), "topics": "avro"}

            def put(url: str, name: str, config: dict[str, str]) -> bool:
                response = client.put(f"{url}/connectors/{name}/config", json=config)
                assert response.status_code in (200, 201, 409), response.text  # 409: a rebalance
                return response.is_success

            # One of the two workers is not the leader, and forwards its request.
            for worker, name, config in ((one, "read", source), (two, "write", sink)):
                wait_until(partial(put, worker.rest.address, name, config))
                assert client.get(worker.rest.address, auth=None).status_code == 401
            wait_until(
                lambda: "hello" in lines_of(data / "out"),
                lambda: client.get(f"{one.rest.address}/connectors?expand=status").text,
            )
            assert client.get(f"{registry}/subjects").json() == ["avro-value"]
            assert client.get(f"{registry}/subjects", auth=None).status_code == 401

            login = f"connect.url={two.rest.address}\nconnect.ssl.ca.location={authority.trust_store}\n"
            login += f"connect.ssl.keystore.location={own}\n"
            status = partial(ottla, "connect", "status", "--client-config", file, "--json")
            file.write_text(login)
            assert "basic.auth.user.info" in status().err
            file.write_text(login + "connect.basic.auth.user.info=alice:secret")
            wait_until(lambda: {row["connector"] for row in status().json} == {"read", "write"})


@pytest.mark.parametrize("exactly_once", ["disabled", pytest.param("enabled", marks=pytest.mark.soak)])
def test_a_push_source_survives_what_it_cannot_write(servers: str, tmp_path: Path, exactly_once: str) -> None:
    topic, port, authority = f"push-{exactly_once}", free_port(), Authority(tmp_path / "certificates")
    with Admin(servers) as admin:
        admin.topics.create([NewTopic(name=topic, partitions=1, configs={"max.message.bytes": "10000"})])
    config = {"connector.class": "HttpPushSource", "topic": topic, "port": str(port), "token": "tweety"}
    config |= {"ssl.keystore.location": authority.issue("push"), "key.field": "id"}
    config |= {"value.converter": "JsonConverter", "value.converter.schemas.enable": "false"}
    config |= {"key.converter": "IntegerConverter"}
    own = {f"{name}.storage.topic": f"{topic}-{name}" for name in ("config", "offset", "status")}
    with (
        distributed(servers, tmp_path, group_id=topic, exactly_once_source_support=exactly_once, **own) as worker,
        httpx.Client(verify=authority.context(), headers={"Authorization": "Bearer tweety"}, timeout=90) as client,
    ):

        def post(path: str = "", **options: Any) -> int:
            try:
                return client.post(f"https://127.0.0.1:{port}/{path}", **options).status_code
            except httpx.ConnectError:
                return 0

        assert worker.rest.request("PUT", "/connectors/push/config", config)[0] == 201
        wait_until(lambda: post(json=1, headers={"Authorization": "Bearer wrong"}) == 401)
        assert post(json=1, headers={"Host": "evil.example"}) == 403
        assert post(json=1, headers={"Origin": "https://evil.example"}) == 403
        assert post(content=b"\x01" * 500_000) == 413  # JSON escapes each of these bytes as six bytes
        assert post(json=["x" * 20_000]) == 413  # this exceeds only the topic's message size limit
        assert post("p" * 2000, json=[1] * 10_000) == 413
        assert post(json={"id": "no integer"}) == 400
        assert post(json="last") == 204
        assert read_json_values(servers, topic, 1) == ["last"]

        status, _, body = worker.rest.request("PATCH", "/connectors/push/config", {"port": "1"})
        assert (status, "give token again" in body["message"]) == (400, True)
        assert worker.rest.request("PATCH", "/connectors/push/config", {"max.request.bytes": "9"})[0] == 200
        if exactly_once == "enabled":
            return
        sink = {"connector.class": "FileStreamSink", "topics": topic}
        assert worker.rest.request("PUT", "/connectors/stdout/config", sink)[0] == 201
        worker.rest.until("/connectors/stdout/status", lambda found: "file is not set" in json.dumps(found))
        source = {"connector.class": "FileStreamSource", "topic": topic, "file": str(tmp_path / "missing")}
        assert worker.rest.request("PUT", "/connectors/missing/config", source)[0] == 201
        wait_until(lambda: f"{tmp_path}/missing does not exist" in (tmp_path / "worker.log").read_text())
