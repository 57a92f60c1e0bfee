"""Upgrades, rollbacks and scaling of the chart, on a real API server. No pod runs: the tests set the pods' status."""

from __future__ import annotations

import itertools
import re
import subprocess
from collections.abc import Iterator
from typing import Any

import pytest

from tests.kit.waiting import wait_until
from tests.systems.deploy.control_plane import ControlPlane, failed, succeeded
from tests.systems.servers import install

pytestmark = pytest.mark.systems
CHANGE = {"config": {"num.partitions": 6}}
NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def api(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    install("helm")
    install("kubernetes")
    plane = ControlPlane(tmp_path_factory.mktemp("kubernetes"))
    yield plane
    plane.close()


class Release:
    """The release `ottla` in a separate namespace. Its pods have no node, so a deleted one is replaced at once."""

    def __init__(self, api: ControlPlane) -> None:
        self.api, self.namespace = api, f"n{next(NUMBERS)}"
        self.core = f"/api/v1/namespaces/{self.namespace}"
        api.create_namespace(self.namespace)

    def helm(self, verb: str, *words: str, values: dict[str, Any] | None = None) -> subprocess.CompletedProcess[str]:
        values = None if values is None else {"minReadySeconds": 0} | values
        return self.api.helm(verb, "ottla", *words, "-n", self.namespace, values=values)

    def kubectl(self, *words: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        return self.api.kubectl(*words, "-n", self.namespace, stdin=stdin)

    def upgrade(self, **values: Any) -> subprocess.CompletedProcess[str]:
        return self.helm("upgrade", "--install", values=values)

    def apply(self, **values: Any) -> subprocess.CompletedProcess[str]:
        """Upgrade as Argo CD does, without Helm's `lookup`."""
        return self.kubectl("apply", "-f-", stdin=succeeded(self.helm("template", values=values)))

    def start(self, replicas: int = 3, *, by_helm: bool = True, **values: Any) -> list[str]:
        """Install, make all pods ready, and return their uids."""
        succeeded((self.upgrade if by_helm else self.apply)(replicas=replicas, **values))
        wait_until(lambda: len(self.uids()) == replicas, timeout_s=120)
        self.set_ready(*range(replicas))
        if values.get("upgrade", {}).get("admissionPolicy", True):  # the API server loads policies once per second
            scale = f"/apis/apps/v1/namespaces/{self.namespace}/statefulsets/ottla/scale?dryRun=All"
            wait_until(lambda: self._patch(scale, {"spec": {"replicas": 1}}) == 422, "the chart has no policy")
        return self.uids()

    def _patch(self, path: str, body: object) -> int:
        headers = {"Content-Type": "application/merge-patch+json"}
        return self.api.client.patch(path, json=body, headers=headers).status_code

    def brokers(self) -> Any:
        return self.api.get(f"/apis/apps/v1/namespaces/{self.namespace}/statefulsets/ottla")

    def pods(self) -> list[Any]:
        return self.api.get(f"{self.core}/pods?labelSelector=app.kubernetes.io/component=broker")["items"]

    def uids(self) -> list[str]:
        return [pod["metadata"]["uid"] for pod in self.pods()]

    def set_ready(self, *ordinals: int, is_ready: bool = True) -> None:
        """Set the pods' status, and wait until the StatefulSet controller has seen it."""
        condition = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": "2020-01-01T00:00:00Z"}
        for ordinal in ordinals:
            body = {"status": {"phase": "Running", "conditions": [condition]}}
            assert self._patch(f"{self.core}/pods/ottla-{ordinal}/status", body) == 200

        def is_seen() -> bool:
            conditions = [each for pod in self.pods() for each in pod["status"].get("conditions", ())]
            return self.brokers()["status"].get("readyReplicas", 0) == sum(c["status"] == "True" for c in conditions)

        wait_until(is_seen)

    def wait_replaced(self, before: list[str], *ordinals: int) -> None:
        """Wait until exactly these pods are new."""

        def replaced() -> list[int] | None:
            now = self.uids()
            return [n for n, uid in enumerate(before) if uid != now[n]] if len(now) == len(before) else None

        wait_until(lambda: replaced() == sorted(ordinals), replaced, timeout_s=120)

    def finish_rollout(self, before: list[str]) -> None:
        for ordinal in reversed(range(len(before))):
            self.wait_replaced(before, *range(ordinal, len(before)))
            self.set_ready(ordinal)

    def wait_held(self, ordinal: int) -> None:
        """Wait until the controller has tried to stop this pod, and was denied."""
        path = f"{self.core}/events?fieldSelector=reason=FailedDelete"
        text = f"ottla-{ordinal} keeps running"
        wait_until(lambda: any(text in event["message"] for event in self.api.get(path)["items"]), timeout_s=30)

    def passwords(self) -> dict[str, str]:
        return self.api.secret("ottla-auth", self.namespace)

    def confirm_scale_down(self, error: str) -> None:
        """Run the `kubectl annotate` command that an error message contains."""
        assert "ottla cluster decommission 3 4 --execute" in error
        succeeded(self.api.kubectl(*re.findall(r"kubectl (-n \S+ annotate .*?=[\d-]+)", error)[0].split()))


@pytest.fixture
def release(api: ControlPlane) -> Release:
    return Release(api)


def test_an_upgrade_replaces_ready_brokers_one_by_one(release: Release) -> None:
    before = release.start()
    succeeded(release.upgrade(**CHANGE))
    release.finish_rollout(before)


@pytest.mark.parametrize("has_policy", [True, False])
def test_an_upgrade_fails_while_a_broker_is_down_unless_it_is_forced(release: Release, has_policy: bool) -> None:
    upgrade = {"admissionPolicy": has_policy}
    before = release.start(upgrade=upgrade)
    release.set_ready(0, is_ready=False)
    error = failed(release.upgrade(upgrade=upgrade, **CHANGE))
    assert "ottla-0 is not ready" in error
    assert "--set upgrade.force=true" in error
    succeeded(release.upgrade(upgrade=upgrade, registry={"enabled": True}))  # this restarts no broker
    assert release.uids() == before
    succeeded(release.upgrade(upgrade=upgrade | {"force": True}, **CHANGE))
    release.finish_rollout(before)


def test_a_waiting_upgrade_can_fix_the_broker_that_is_down(release: Release) -> None:
    before = release.start()
    release.set_ready(0, is_ready=False)
    assert "delete pod ottla-0\n" in succeeded(release.upgrade(upgrade={"wait": True}, **CHANGE))
    release.wait_held(2)
    succeeded(release.kubectl("delete", "pod", "ottla-0"))
    release.wait_replaced(before, 0)
    revision = release.pods()[0]["metadata"]["labels"]["controller-revision-hash"]
    assert revision == release.brokers()["status"]["updateRevision"]
    release.set_ready(0)
    release.wait_replaced(before, 0, 2)


def test_a_rollout_pauses_when_another_broker_goes_down(release: Release) -> None:
    before = release.start()
    succeeded(release.upgrade(**CHANGE))
    release.wait_replaced(before, 2)
    release.set_ready(0, is_ready=False)
    release.set_ready(2)
    release.wait_held(1)
    assert release.uids()[:2] == before[:2]
    release.set_ready(0)
    release.wait_replaced(before, 1, 2)


@pytest.mark.parametrize("how", ["apply", "rollback", "restart", "rollback on failure"])
def test_changes_without_lookup_wait_for_the_broker_that_is_down(release: Release, how: str) -> None:
    stable = {"auth": {"existingSecret": "mine"}}
    before = release.start(by_helm=how != "apply", **stable)
    if how == "rollback":
        succeeded(release.upgrade(**stable, **CHANGE))
        release.finish_rollout(before)
        before = release.uids()
    release.set_ready(0, is_ready=False)
    if how == "apply":
        succeeded(release.apply(**stable, **CHANGE))
    elif how == "rollback":
        succeeded(release.helm("rollback"))
    elif how == "restart":
        succeeded(release.kubectl("rollout", "restart", "statefulset/ottla"))
    else:
        values = stable | CHANGE | {"upgrade": {"wait": True}}
        failed(release.helm("upgrade", "--rollback-on-failure", "--timeout=3s", values=values))
    release.wait_held(2)
    assert release.uids() == before


@pytest.mark.parametrize("down", [(2,), (0, 1, 2)])
def test_the_next_upgrade_replaces_the_pods_that_a_bad_one_has_broken(release: Release, down: tuple[int, ...]) -> None:
    before = release.start()
    succeeded(release.upgrade(config={"num.partitions": "many"}))
    release.wait_replaced(before, 2)
    release.set_ready(*down, is_ready=False)
    before = release.uids()
    succeeded(release.upgrade(**CHANGE))
    release.finish_rollout(before)


def test_an_operator_can_restart_all_brokers_at_once(release: Release) -> None:
    before = release.start()
    release.set_ready(0, is_ready=False)
    succeeded(release.kubectl("delete", "pods", "--all"))
    release.wait_replaced(before, 0, 1, 2)


def test_replicas_is_lowered_only_after_a_decommission(release: Release) -> None:
    before = release.start(5)
    error = failed(release.upgrade(replicas=3))
    assert "ottla cluster unregister 3" in error
    assert "decommission 3 4" in failed(release.upgrade(replicas=3, upgrade={"force": True}))
    assert "decommission" in failed(release.kubectl("scale", "statefulset/ottla", "--replicas=3"))
    assert release.uids() == before
    release.confirm_scale_down(error)
    succeeded(release.upgrade(replicas=3))
    wait_until(lambda: release.uids() == before[:3])

    assert "decommission 3 4 --cancel" in succeeded(release.upgrade(replicas=5))
    assert "decommission" in failed(release.upgrade(replicas=3)), "the confirmation must be valid only once"
    release.confirm_scale_down(failed(release.helm("rollback", "2")))
    succeeded(release.helm("rollback", "2"))
    wait_until(lambda: release.uids() == before[:3])


def test_replicas_is_not_lowered_without_lookup_either(release: Release) -> None:
    stable = {"auth": {"existingSecret": "mine"}}
    before = release.start(5, by_helm=False, **stable)
    error = failed(release.apply(replicas=3, **stable))
    assert release.uids() == before
    release.confirm_scale_down(error)
    succeeded(release.apply(replicas=3, **stable))
    wait_until(lambda: release.uids() == before[:3])


def test_a_new_installation_keeps_the_passwords_and_uses_all_volumes(release: Release) -> None:
    release.start(5)
    passwords = release.passwords()
    succeeded(release.helm("uninstall"))
    succeeded(release.kubectl("delete", "pods", "--all"))  # no garbage collector runs
    assert "data-ottla-3" in failed(release.upgrade(replicas=3))
    before = release.start(5)
    assert release.passwords() == passwords
    release.set_ready(0, is_ready=False)
    succeeded(release.kubectl("rollout", "restart", "statefulset/ottla"))
    release.wait_held(4)
    assert release.uids() == before


def test_no_upgrade_or_rollback_changes_the_generated_secrets(release: Release) -> None:
    registry = {"enabled": True}
    succeeded(release.upgrade(registry=registry))

    def secrets() -> list[dict[str, str]]:
        return [release.passwords(), release.api.secret("ottla-registry-tls", release.namespace)]

    before = secrets()
    named = {"auth": {"existingSecret": "ottla-auth"}, "registry": registry | {"tlsSecret": "ottla-registry-tls"}}
    for values in (named, {"auth": {"existingSecret": "other"}}, {"registry": registry}, named):
        succeeded(release.upgrade(**values))
        assert secrets() == before
    for revision in ("1", "3", "4", "2"):
        succeeded(release.helm("rollback", revision))
        assert secrets() == before
    assert "immutable" in failed(release.apply())
    assert release.passwords() == before[0]


def test_an_upgrade_generates_no_passwords_for_an_existing_cluster(release: Release) -> None:
    succeeded(release.upgrade(auth={"existingSecret": "mine"}))
    assert "auth.existingSecret" in failed(release.upgrade(replicas=3))


def test_the_number_of_controllers_cannot_change(release: Release) -> None:
    """Two new controllers would form an empty cluster."""
    one = {"replicas": 1, "controllers": 1}
    succeeded(release.upgrade(**one))
    wait_until(lambda: release.api.client.get(f"{release.core}/persistentvolumeclaims/data-ottla-0").is_success)
    assert "cannot change" in failed(release.upgrade(replicas=3))
    assert "updates to statefulset spec" in failed(release.apply())
    succeeded(release.helm("uninstall"))
    assert "cannot change" in failed(release.upgrade())
    succeeded(release.helm("install", "--dry-run=server", values=one))


def test_a_stopped_cluster_does_not_restart_with_fewer_brokers(release: Release) -> None:
    stable = {"auth": {"existingSecret": "mine"}}
    release.start(5, by_helm=False, **stable)
    succeeded(release.kubectl("scale", "statefulset/ottla", "--replicas=0"))
    assert "decommission" in failed(release.kubectl("scale", "statefulset/ottla", "--replicas=3"))
    for _ in range(2):  # the first attempt changes the policy
        assert "decommission 3 4" in failed(release.apply(replicas=3, **stable))
    succeeded(release.kubectl("scale", "statefulset/ottla", "--replicas=5"))


def test_a_waiting_rollout_does_not_block_a_foreground_deletion(release: Release) -> None:
    """Argo CD deletes an application in this way: the StatefulSet stays until its pods are gone."""
    release.start()
    release.set_ready(0, is_ready=False)
    succeeded(release.upgrade(upgrade={"wait": True}, **CHANGE))
    release.wait_held(2)
    succeeded(release.kubectl("delete", "statefulset/ottla", "--cascade=foreground", "--wait=false"))
    wait_until(lambda: release.api.client.delete(f"{release.core}/pods/ottla-2").is_success)  # as the garbage collector


def test_an_upgrade_that_cannot_complete_changes_nothing(release: Release) -> None:
    """A container that restarts reads the ConfigMap, even if the StatefulSet has not changed."""
    release.start()
    before = release.api.get(f"{release.core}/configmaps/ottla")
    for values, message in [
        ({"fullnameOverride": "kafka"}, "set fullnameOverride=ottla"),
        ({"tls": {"existingSecret": "mine"}}, "from SASL_PLAINTEXT to SASL_SSL"),
        ({"auth": {"enabled": False}}, "from SASL_PLAINTEXT to PLAINTEXT"),
        ({"persistence": {"size": "30Gi"}}, "persistence.size"),
        ({"persistence": {"storageClass": "fast"}}, "persistence.storageClass"),
    ]:
        assert message in failed(release.upgrade(**values, **CHANGE))
    assert release.api.get(f"{release.core}/configmaps/ottla") == before
    succeeded(release.upgrade(tls={"existingSecret": "mine"}, upgrade={"force": True}))


def test_the_api_server_accepts_the_objects_of_other_values(release: Release) -> None:
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    spec = {
        "group": "monitoring.coreos.com",
        "scope": "Namespaced",
        "names": {"plural": "servicemonitors", "kind": "ServiceMonitor"},
        "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
    }
    definition = {"metadata": {"name": "servicemonitors.monitoring.coreos.com"}, "spec": spec}
    release.api.post("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
    values = {
        "replicas": 5,
        "auth": {"enabled": False},
        "rack": {"source": "podLabel"},
        "external": {"enabled": True, "insecure": True, "domain": "example.org"},
        "bucket": {"url": "s3://bucket/prefix", "existingSecret": "aws"},
        "serviceMonitor": {"enabled": True},
        **{name: {"enabled": True} for name in ("registry", "connect", "console")},
    }
    options = ["--dry-run=server", "--validate=strict", "--warnings-as-errors"]
    succeeded(release.kubectl("create", "-f-", *options, stdin=succeeded(release.helm("template", values=values))))
