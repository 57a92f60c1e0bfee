"""Installs the chart, and runs its pods: `python -m tests.systems.deploy.kubernetes IMAGE DIRECTORY SCENARIO`.

`tls` has three brokers: a cold start, a rolling restart under load, a lost node, scaling, and the services. `defaults`
and `no-auth` have one broker and the services, with generated certificates.
"""

from __future__ import annotations

import os
import re
import ssl
import subprocess
import sys
from functools import partial
from pathlib import Path
from typing import Any

import httpx

from ottla._auth.jaas import SCRAM_MODULE
from ottla.client import NewTopic
from ottla.client.sync import Admin
from tests.kit.faults.hosts import isolated
from tests.kit.operating import ottla, writing
from tests.kit.waiting import wait_until
from tests.systems.deploy.containers import GATEWAY, Container, Image, Network, new_volume
from tests.systems.deploy.control_plane import CORE, NAMESPACE, ZONES, ControlPlane, failed, succeeded
from tests.systems.deploy.kubelet import Kubelet

DOMAIN = f"{NAMESPACE}.svc.cluster.local"
SERVERS = f"ottla.{DOMAIN}:9092"
BROKERS = {"ottla-0", "ottla-1", "ottla-2"}
VALUES = {
    "tls": {"existingSecret": "tls"},
    "external": {"enabled": True, "type": "NodePort"},
    "minReadySeconds": 2,
    "config": {"broker.session.timeout.ms": 10_000},  # for a busy host
}
SERVICES = {
    "registry": {"enabled": True},
    "connect": {
        "enabled": True,
        "config": {
            "ottla.allowed.paths": "/tmp",
            "offset.storage.partitions": 1,
            "status.storage.partitions": 1,
        },
    },
    "console": {"enabled": True},
}


def run_ottla(container: Container, *words: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
    """Run a command, again if it could not connect: on a busy host, that outlasts its timeout."""

    def attempt() -> subprocess.CompletedProcess[str] | None:
        done = container.run("ottla", *words, stdin=stdin)
        return None if "cannot be reached" in done.stderr else done

    return wait_until(attempt, "the brokers cannot be reached", timeout_s=300)


class Release:
    def __init__(self, image: Image, directory: Path, values: dict[str, Any]) -> None:
        self.directory, self.values, network = directory, values, Network(directory)
        self.api = ControlPlane(directory, GATEWAY)
        self.kubelet = Kubelet(self.api, image, network, directory)

    def upgrade(self, **values: Any) -> subprocess.CompletedProcess[str]:
        """Upgrade with these changes, which later upgrades keep if this one succeeds."""
        done = self.api.helm("upgrade", "--install", "ottla", values=self.values | values)
        self.values = self.values | (values if done.returncode == 0 else {})
        return done

    def ottla(self, words: str, stdin: str = "") -> str:
        """Run a command in the first broker's pod."""
        return succeeded(run_ottla(self.kubelet.pods["ottla-0"].container, *words.split(), stdin=stdin))

    def follow(self, text: str, wanted: str) -> None:
        """Run the lines of kubectl commands that Helm has printed and that contain `wanted`."""
        (line,) = (line for line in text.splitlines() if wanted in line)
        for command in line.split("&&"):
            if found := re.search(r" exec ottla-0 -c broker -- ottla (.*)", command):
                self.ottla(found[1])
            else:
                succeeded(self.api.kubectl(*command.split()[1:]))

    def wait_ready(self, names: set[str]) -> None:
        wait_until(lambda: names <= self.kubelet.ready(), self.kubelet.ready, timeout_s=600, pause_s=0.5)

    def evict(self, name: str) -> int:
        """Return the status of an eviction, which changes nothing."""
        body = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
        return self.api.client.post(f"{CORE}/pods/{name}/eviction?dryRun=All", json=body).status_code


def cold_start(release: Release) -> None:
    api, kubelet = release.api, release.kubelet
    hosts = [f"ottla.{DOMAIN}", GATEWAY, *(f"ottla-{name}.{DOMAIN}" for name in ("headless", *SERVICES))]
    hosts += [f"*.ottla-{name}.{DOMAIN}" for name in ("headless", "registry", "connect")]
    pem = api.authority.issue("pods.pem", "node", "node", hosts=hosts, days=100).path.read_text()
    key, begin, chain = pem.partition("-----BEGIN CERTIFICATE")
    files = {"tls.key": key, "tls.crt": begin + chain, "ca.crt": api.ca.read_text()}
    api.post(f"{CORE}/secrets", {"metadata": {"name": "tls"}, "type": "kubernetes.io/tls", "stringData": files})

    kubelet.held = BROKERS - {"ottla-0"}
    succeeded(release.upgrade())
    first = wait_until(lambda: kubelet.pods.get("ottla-0"), timeout_s=300)
    wait_until(
        lambda: {("/livez", 200), ("/readyz", 503)} == set(first.responses), lambda: first.responses, timeout_s=300
    )
    assert not kubelet.ready()
    kubelet.held = set()
    release.wait_ready(BROKERS)

    password = api.secret("ottla-auth")["admin-password"]
    (file := release.directory / "client.properties").write_text(
        f"bootstrap.servers={SERVERS}\n"
        f"security.protocol=SASL_SSL\nsasl.mechanism=SCRAM-SHA-512\nssl.truststore.location={api.ca}\n"
        f'sasl.jaas.config={SCRAM_MODULE} required username="admin" password="{password}";\n'
    )
    os.environ["OTTLA_CLIENT_CONFIG"] = str(file)
    wait_until(lambda: kubelet.network.hosts.read_text().count(f" ottla.{DOMAIN}") == 3)
    with Admin(SERVERS) as admin:
        wait_until(lambda: len(admin.describe_cluster().brokers) == 3)
        assert sorted((b.node_id, b.rack) for b in admin.describe_cluster().brokers) == list(enumerate(ZONES))
        admin.topics.create([NewTopic(name="load", partitions=6)])
    assert "load" in (done := first.container.run("ottla", "topics", "list")).stdout, done
    assert (
        f"EXTERNAL://{GATEWAY}:30092"
        in first.container.run("grep", "^advertised", "/run/ottla/broker.properties").stdout
    )
    print("cold start: a lone pod is live and not ready; then all are ready, with their zones as racks", flush=True)


def rolling_restart(release: Release) -> None:
    kubelet, passwords = release.kubelet, release.api.secret("ottla-auth")
    succeeded(release.upgrade(podAnnotations={"restart": "1"}))
    wait_until(lambda: len(kubelet.stopped) == 3, lambda: kubelet.stopped, timeout_s=900)
    release.wait_ready(BROKERS)
    assert kubelet.stopped == [(name, 0, BROKERS) for name in sorted(BROKERS, reverse=True)], kubelet.stopped
    assert release.api.secret("ottla-auth") == passwords
    print("rolling restart: each pod stopped cleanly while all were ready", flush=True)


def lost_node(release: Release) -> None:
    kubelet, lost = release.kubelet, release.kubelet.pods["ottla-1"]
    wait_until(lambda: release.evict("ottla-0") == 201, pause_s=1)
    kubelet.held = {lost.name}
    lost.crash()
    wait_until(lambda: release.evict("ottla-0") == 429, pause_s=1)
    assert "ottla-1 is not ready" in failed(release.upgrade(podAnnotations={"restart": "2"}))
    kubelet.held = set()
    release.wait_ready(BROKERS)
    assert kubelet.pods[lost.name].ip != lost.ip
    print(
        f"lost node: evictions were refused; the pod moved from {lost.ip} to {kubelet.pods[lost.name].ip}", flush=True
    )


def scaling(release: Release) -> None:
    """Add a broker, remove it with the commands that Helm prints, and add it again with its old volume."""
    kubelet = release.kubelet

    def holds_replicas() -> bool:
        with Admin(SERVERS) as admin:
            topics = admin.topics.list_topics(internal=True)
        return any(3 in partition.replicas for topic in topics for partition in topic.partitions.values())

    def grow(*steps: str) -> None:
        notes = succeeded(release.upgrade(replicas=4))
        release.wait_ready({"ottla-3"})
        for step in steps:
            release.follow(notes, step)
        wait_until(holds_replicas, pause_s=1)

    grow("rebalance")
    error = failed(release.upgrade(replicas=3))
    release.follow(error, "decommission")
    assert not holds_replicas()
    succeeded(release.upgrade(replicas=3))
    wait_until(lambda: release.api.client.get(f"{CORE}/pods/ottla-3").status_code == 404, timeout_s=300, pause_s=1)
    release.follow(error, "unregister")
    grow("--cancel", "rebalance")
    assert [name for name, _, _ in kubelet.stopped[3:]] == ["ottla-3"], kubelet.stopped
    print("scaling: a broker was decommissioned, and returned with its volume", flush=True)


def services(release: Release) -> None:
    kubelet, api, has_auth = release.kubelet, release.api, "auth" not in release.values
    stopped = list(kubelet.stopped)
    console = {"enabled": True, "tlsSecret": "" if "tls" in release.values else "ottla-registry-tls"}
    succeeded(release.upgrade(**SERVICES | {"console": console}))
    kubelet.pods["ottla-0"].refresh_config()
    release.wait_ready({f"ottla-{name}-0" for name in SERVICES})
    wait_until(lambda: all(f" ottla-{name}." in kubelet.network.hosts.read_text() for name in SERVICES))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    generated = [text for name, text in api.get(f"{CORE}/configmaps/ottla")["data"].items() if name.endswith(".crt")]
    context.load_verify_locations(cadata="".join(generated) or api.ca.read_text())
    context.check_hostname = not generated  # the console borrows the registry's certificate
    passwords = api.secret("ottla-auth")
    login = ("admin", passwords["admin-password"])
    registry, connect = f"https://ottla-registry.{DOMAIN}:8081", f"https://ottla-connect.{DOMAIN}:8083"
    subject, console_url = f"{registry}/subjects/orders-value/versions", f"https://ottla-console.{DOMAIN}:8080"
    with httpx.Client(verify=context, timeout=120) as client:
        statuses = [client.get(url).status_code for url in (subject, f"{connect}/connectors", console_url)]
        assert statuses == [401, 401, 303 if has_auth else 401]
        # The first write creates the transaction log, which on a busy host outlasts the registry's timeout.
        wait_until(lambda: client.post(subject, json={"schema": '"string"'}, auth=login).is_success, timeout_s=300)
        release.ottla("connect status")
        if has_auth:
            form = {"user": login[0], "password": login[1]}
            client.post(f"{console_url}/login", data=form, headers={"hx-request": "true"}).raise_for_status()
            connectors(release, client, connect)
            least_rights(release, passwords)
        for page, text in (("schemas", "orders-value"), ("connectors", "app-out" if has_auth else "No connectors yet")):
            get = partial(client.get, f"{console_url}/{page}", auth=None if has_auth else login)
            wait_until(lambda get=get, text=text: text in get().text, timeout_s=300, pause_s=1)
    assert kubelet.stopped == stopped, "the brokers were restarted"
    print("registry, Connect and console: HTTPS, with a login only", flush=True)


def connectors(release: Release, client: httpx.Client, url: str) -> None:
    """An ordinary user copies a file through a topic, as Avro, with no address or certificate in the connectors."""
    release.ottla("users set app", stdin="app-password")
    for acl in ("all topic:lines", "all group:connect-app-*"):
        release.ottla(f"acls add app {acl}")
    release.ottla("topics create lines")
    worker, lines = release.kubelet.pods["ottla-connect-0"].container, "".join(f"line {n}\n" for n in range(1000))
    succeeded(worker.run("tee", "/tmp/in.txt", stdin=lines))
    common = {
        "principal.service.name": "app",
        "principal.service.password": "app-password",
        "value.converter": "io.confluent.connect.avro.AvroConverter",
    }
    configs = {
        "app-in": {"connector.class": "FileStreamSource", "file": "/tmp/in.txt", "topic": "lines"},
        "app-out": {"connector.class": "FileStreamSink", "file": "/tmp/out.txt", "topics": "lines"},
    }

    def put(name: str, config: dict[str, str]) -> httpx.Response:
        return client.put(f"{url}/connectors/{name}/config", json=config, auth=("app", "app-password"))

    assert put("other", common | configs["app-in"]).status_code == 403
    assert "principal.service.name" in put("app-in", configs["app-in"]).text
    for name, config in configs.items():
        assert (response := put(name, common | config)).is_success, response.text
    wait_until(
        lambda: worker.run("cat", "/tmp/out.txt").stdout == lines, worker.log.read_text, timeout_s=300, pause_s=1
    )
    assert "line 0" in release.ottla("consume lines --from-beginning -n 1")
    print("a source and a sink of an ordinary user copied 1000 records as Avro", flush=True)


def least_rights(release: Release, passwords: dict[str, str]) -> None:
    for name in SERVICES:
        pod = release.kubelet.pods[f"ottla-{name}-0"].container
        held = pod.run("sh", "-c", "cat /proc/[0-9]*/environ /run/ottla/* /etc/ottla*/*").stdout
        own = [] if name == "console" else [f"{name}-password"]
        assert [key for key, password in passwords.items() if password in held] == own
        if own:
            assert "lines" not in succeeded(run_ottla(pod, "topics", "list"))
            assert "needs Alter" in failed(run_ottla(pod, "acls", "add", "app", "all", "cluster"))
    print("each service holds only its own password, which reaches no other topic", flush=True)


def main(image: Image, directory: Path, scenario: str) -> None:
    if scenario == "tls":
        release = Release(image, directory, VALUES)
        cold_start(release)
        with writing(SERVERS, "load") as written:
            rolling_restart(release)
            lost_node(release)
            scaling(release)
        read = ottla("consume", "load", "--from-beginning", "-n", len(written), "-b", SERVERS)
        assert sorted(int(line) for line in read.split("\n") if line.isdecimal()) == list(range(len(written)))
        print(f"all {len(written)} acknowledged records were read once, and no write failed", flush=True)
    else:
        values = {"defaults": {}, "no-auth": {"auth": {"enabled": False}}}[scenario]
        release = Release(image, directory, {"replicas": 1, "controllers": 1} | values)
        succeeded(release.upgrade())
        release.wait_ready({"ottla-0"})
    services(release)


if __name__ == "__main__":
    isolated()
    main(Image(Path(sys.argv[1])), new_volume(Path(sys.argv[2])), sys.argv[3])
