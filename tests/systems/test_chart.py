"""What the chart renders and rejects. These tests need only Helm."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from functools import cache
from pathlib import Path
from typing import Any

import pytest
import yaml

from ottla._config.properties import parse_properties
from ottla._http import credentials, security, tls
from ottla.broker.config.keys import BROKER_KEYS
from ottla.client.lowlevel import CONSUMER
from ottla.console import settings as console
from ottla.registry import settings as registry
from tests.systems.deploy.control_plane import CHART, failed, succeeded
from tests.systems.servers import install

pytestmark = [pytest.mark.systems, pytest.mark.light]
SERVICES = "registry.enabled=true,connect.enabled=true,console.enabled=true"
TABLES = (BROKER_KEYS, CONSUMER, credentials.KEYS, security.KEYS, tls.TLS_KEYS, console.KEYS, registry.KEYS)
IS_SECRET = {name: key.is_sensitive for table in TABLES for name, key in table.items()}
installed = cache(install)


def helm(*words: object) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [installed("helm") / "bin/helm", *map(str, words)], capture_output=True, text=True, check=False
    )


def render(values: str, *options: str) -> dict[tuple[str, str], Any]:
    done = helm("template", "ottla", CHART, "--set", values, *options)
    assert done.returncode == 0, done.stderr
    return {(each["kind"], each["metadata"]["name"]): each for each in yaml.safe_load_all(done.stdout) if each}


def pod_of(objects: dict[tuple[str, str], Any], name: str) -> Any:
    return objects["StatefulSet", name]["spec"]["template"]["spec"]


def settings_of(objects: dict[tuple[str, str], Any], component: str) -> dict[str, str]:
    return parse_properties(objects["ConfigMap", "ottla"]["data"][f"{component}.properties"])


def test_the_linter_accepts_the_chart() -> None:
    succeeded(helm("lint", "--strict", CHART))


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
        (r"registry.enabled=true,registry.config.ottla\.bearer\.token=x", "ottla.bearer.token would be readable"),
        (r"console.enabled=true,console.config.connect\.url=https://a:x@host", "connect.url would be readable"),
        (r"config.ssl\.key\.password=x${env:REST}", "would be readable"),
        (r'config.sasl\.jaas\.config=M required password="${env:A}" user_b="x";', "would be readable"),
        (r"config.ottla\.remote\.storage\.url=az://c/p?sig=x", "would be readable"),
        (r"config.ssl\.key\.password =x", "would be readable"),
        ("upgrade.wait=true,upgrade.admissionPolicy=false", "needs upgrade.admissionPolicy"),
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


def test_every_password_setting_of_the_product_is_kept_out_of_the_config_map() -> None:
    for name in (name for name, is_secret in IS_SECRET.items() if is_secret):
        value = 'M required password="x";' if name.endswith("jaas.config") else "user:x"
        error = failed(helm("template", CHART, "--set-json", f"config={json.dumps({name: value})}"))
        assert f"{name} would be readable" in error
    others = {name: "${env:X}" if is_secret else "x" for name, is_secret in IS_SECRET.items()}
    others["basic.auth.user.info"] = "user:${env:X}"
    render("replicas=3", "--set-json", f"config={json.dumps(others)}")


def test_each_service_has_https_and_only_its_own_secrets() -> None:
    volumes = 'extraVolumes=[{"name": "keys", "secret": {"secretName": "brokers"}}]'
    objects = render(SERVICES, "--set-json", volumes)
    for name in ("registry", "connect", "console"):
        pod = json.dumps(pod_of(objects, f"ottla-{name}"))
        own = [] if name == "console" else [f"{name}-password", f"ottla-{name}-tls"]
        assert re.findall(r'"(?:key|secretName)": "([^"]+)"', pod) == own
    client = settings_of(objects, "client")
    assert client["schema.registry.url"] == "https://ottla-registry.default.svc.cluster.local:8081"
    assert client["connect.url"] == "https://ottla-connect.default.svc.cluster.local:8083"


def test_a_service_with_its_own_certificate_does_not_get_the_key_of_the_brokers() -> None:
    objects = render(f"{SERVICES},tls.existingSecret=brokers,connect.tlsSecret=own,auth.existingSecret=passwords")
    secrets = [volume["secret"] for volume in pod_of(objects, "ottla-connect")["volumes"] if "secret" in volume]
    assert [secret["secretName"] for secret in secrets if "items" not in secret] == ["own"]
    assert not any(kind == "Secret" for kind, _ in objects)


def test_connectors_can_refer_only_to_the_variables_that_were_added_for_them() -> None:
    values = r"connect.enabled=true,connect.insecure=true,connect.config.config\.providers=env"
    objects = render(values, "--set-json", 'connect.extraEnv=[{"name": "A"}, {"name": "B"}]')
    assert settings_of(objects, "connect")["config.providers.env.param.allowlist.pattern"] == "A|B"


def test_the_acls_follow_the_names_of_the_topics_and_the_group() -> None:
    objects = render(r"registry.config.kafkastore\.topic=schemas,connect.config.group\.id=workers")
    lines = objects["ConfigMap", "ottla"]["data"]["acls.txt"].splitlines()
    assert {"registry WRITE TRANSACTIONAL_ID ottla-registry-schemas", "connect READ GROUP workers"} <= set(lines)


@pytest.mark.parametrize(
    ("values", "annotations"),
    [
        ("replicas=3", {"role": "shared"}),
        ("bucket.url=s3://b/p", None),
        ("connect.serviceAccount.annotations.role=own", {"role": "own"}),
    ],
)
def test_connect_has_a_service_account_but_never_that_of_the_bucket(values: str, annotations: object) -> None:
    objects = render(f"{SERVICES},tls.existingSecret=t,serviceAccount.annotations.role=shared,{values}")
    for name, expected in {"connect": annotations, "registry": None, "console": None}.items():
        account = objects["ServiceAccount", pod_of(objects, f"ottla-{name}")["serviceAccountName"]]
        assert account["metadata"].get("annotations") == expected


def test_a_parent_chart_can_include_it_twice_and_disable_it(tmp_path: Path) -> None:
    shutil.copytree(CHART, tmp_path / "charts/ottla")
    aliases = [{"condition": "ottla.enabled"}, {"alias": "Audit_log", "condition": "Audit_log.enabled"}]
    dependencies = [{"name": "ottla", "version": "*"} | alias for alias in aliases]
    chart = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": dependencies}
    (tmp_path / "Chart.yaml").write_text(json.dumps(chart))

    def selectors(values: str) -> dict[str, str]:
        text = succeeded(helm("template", "shop", tmp_path, "--set", f"global.region=eu,{values}"))
        found = [each for each in yaml.safe_load_all(text) if each and each["kind"] == "StatefulSet"]
        return {s["metadata"]["name"]: s["spec"]["selector"]["matchLabels"]["app.kubernetes.io/name"] for s in found}

    both = selectors("ottla.enabled=true,Audit_log.enabled=true,Audit_log.console.enabled=true")
    assert both == {"shop-ottla": "ottla", "shop-audit-log": "audit-log", "shop-audit-log-console": "audit-log"}
    assert selectors("ottla.enabled=true,Audit_log.enabled=false") == {"shop-ottla": "ottla"}
    # The parent chart would accept and ignore the option without its prefix.
    text = succeeded(helm("template", "shop", tmp_path, "--set", "ottla.enabled=false,Audit_log.enabled=true"))
    assert "--set Audit_log.upgrade.force=true" in text


def test_long_names_stay_distinct() -> None:
    prefix = "payments-platform-feature-branch-review-app-"
    first, second = ({name for _, name in render(f"{SERVICES},fullnameOverride={prefix}{end}")} for end in "ab")
    assert not first & second
    assert max(len(name) for name in first if "." not in name) <= 55  # with `-registry-tls`


def test_the_objects_are_complete_without_helm() -> None:
    """Kustomize and kubectl do not know the release's namespace, and Argo CD compares the claims as a whole."""
    values = f"{SERVICES},external.enabled=true,external.insecure=true,external.domain=a,serviceMonitor.enabled=true"
    objects = render(f"{values},rack.source=node", "--namespace=123")
    for (kind, name), each in objects.items():
        is_global = kind.startswith(("ClusterRole", "ValidatingAdmissionPolicy"))
        assert each["metadata"].get("namespace") == (None if is_global else "123"), (kind, name)
    (claim,) = objects["StatefulSet", "ottla"]["spec"]["volumeClaimTemplates"]
    assert (claim["apiVersion"], claim["kind"]) == ("v1", "PersistentVolumeClaim")
