"""The image, the compose files, the chart and the workflows, with the real tools that need no container engine."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import yaml

from ottla._config.properties import parse_properties
from tests.systems.deploy.image import ROOT, build
from tests.systems.servers import install

pytestmark = pytest.mark.systems
CHART = ROOT / "deploy/helm/ottla"


def helm(*words: object) -> subprocess.CompletedProcess[str]:
    return subprocess.run([install("helm") / "bin/helm", *map(str, words)], capture_output=True, text=True, check=False)


def render(values: str, *options: str) -> dict[tuple[str, str], Any]:
    done = helm("template", "ottla", CHART, "--set", values, *options)
    assert done.returncode == 0, done.stderr
    return {(each["kind"], each["metadata"]["name"]): each for each in yaml.safe_load_all(done.stdout) if each}


@pytest.fixture(scope="module")
def image(tmp_path_factory: pytest.TempPathFactory) -> Path:
    if os.geteuid() != 0:
        pytest.skip("buildah and namespaces need root")
    return build(tmp_path_factory.mktemp("image"))


def test_the_linters_accept_the_chart_the_workflows_and_the_scripts() -> None:
    assert (done := helm("lint", "--strict", CHART)).returncode == 0, done.stdout
    programs = install("actionlint") / "bin"
    workflows = (ROOT / ".github/workflows").glob("*.yml")
    subprocess.run([programs / "actionlint", "-shellcheck", programs / "shellcheck", *workflows], check=True)
    subprocess.run([programs / "shellcheck", *(ROOT / "deploy").rglob("*.sh")], check=True)


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ("replicas=1", "set controllers=1"),
        ("controllers=2", "controllers"),
        ("replica=5", "replica"),
        ("external.enabled=true,external.domain=example.org", "set external.insecure=true"),
        ("external.enabled=true,external.insecure=true", "set external.domain"),
        (
            "external.enabled=true,external.insecure=true,external.type=NodePort,"
            "external.loadBalancerSourceRanges={10.0.0.0/8}",
            "does not restrict node ports",
        ),
        (r"config.ssl\.key\.password=x", "ssl.key.password would be readable"),
        (r"console.enabled=true,console.config.oidc\.client\.secret=x", "oidc.client.secret would be readable"),
        (r"connect.enabled=true,connect.config.producer\.sasl\.jaas\.config=M password=x", "would be readable"),
        ("bucket.url=s3://key:x@b/p", "use bucket.existingSecret"),
    ],
)
def test_unsafe_or_misspelt_values_are_rejected(values: str, message: str) -> None:
    done = helm("template", CHART, "--set", values)
    assert done.returncode != 0
    assert message in done.stderr


@pytest.mark.parametrize("release", ["shop.eu", "1shop"])
def test_a_release_name_that_cannot_name_a_service_needs_an_override(release: str) -> None:
    done = helm("template", release, CHART)
    assert done.returncode != 0
    assert f"{release}-ottla cannot name a service" in done.stderr
    assert helm("template", release, CHART, "--set", "fullnameOverride=shop").returncode == 0


def test_a_bucket_and_other_settings_reach_the_brokers() -> None:
    config = 'config={"log.retention.ms": 604800000, "super.users": "User:ann"}'
    objects = render("bucket.url=s3://b/p,bucket.existingSecret=aws", "--set-json", config)
    settings = parse_properties(objects["ConfigMap", "ottla"]["data"]["broker.properties"])
    expected = {
        "remote.log.storage.system.enable": "true",
        "ottla.remote.storage.url": "s3://b/p",
        "log.retention.ms": "604800000",
        "super.users": "User:admin;User:node;User:ann",
    }
    assert expected.items() <= settings.items()
    (container,) = objects["StatefulSet", "ottla"]["spec"]["template"]["spec"]["containers"]
    assert container["envFrom"] == [{"secretRef": {"name": "aws"}}]


def test_a_number_that_helm_would_round_is_rejected() -> None:
    done = helm("template", CHART, "--set-json", 'config={"log.flush.interval.messages": 9223372036854775807}')
    assert "put it in quotation marks" in done.stderr


def test_settings_that_reveal_no_secret_are_accepted() -> None:
    config = {
        "ssl.key.password": "${env:KEY_PASSWORD}",
        "listener.name.client.oauthbearer.sasl.jaas.config": "OAuthBearerLoginModule required;",
        "log.flush.interval.messages": "9223372036854775807",
    }
    objects = render("replicas=3", "--set-json", f"config={json.dumps(config)}")
    assert config.items() <= parse_properties(objects["ConfigMap", "ottla"]["data"]["broker.properties"]).items()


@pytest.mark.parametrize("empty", ["ADMIN_PASSWORD", "NODE_PASSWORD"])
def test_a_pod_does_not_start_with_an_empty_password(empty: str) -> None:
    variables = {"POD_NAME": "ottla-0", "POD_IP": "10.0.0.1", "ADMIN_PASSWORD": "a", "NODE_PASSWORD": "b", empty: ""}
    command = ["/bin/sh", str(CHART / "files/start.sh"), "broker"]
    done = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (1, "cannot start: a password in the chart's secret is empty\n")


def test_a_console_without_https_listens_only_on_loopback() -> None:
    pod = render("console.enabled=true")["StatefulSet", "ottla-console"]["spec"]["template"]["spec"]
    assert pod["containers"][0]["command"][-2:] == ["--login", "--host=127.0.0.1"]


@pytest.mark.parametrize(("version", "has_role"), [("1.34.0", True), ("1.35.0", False)])
def test_the_zone_needs_a_cluster_role_only_on_older_versions(version: str, has_role: bool) -> None:
    assert any(kind == "ClusterRole" for kind, _ in render("replicas=3", "--kube-version", version)) is has_role


@pytest.mark.parametrize("scenario", ["compose", "kubernetes"])
def test_the_image_serves(image: Path, tmp_path: Path, scenario: str) -> None:
    for name in ("iproute2", "helm", scenario):
        install(name)
    command = [sys.executable, "-m", f"tests.systems.deploy.{scenario}", image, tmp_path]
    subprocess.run(command, check=True, timeout=2400)
