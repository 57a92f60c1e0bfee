"""A stand-in for the scheduler, the kubelet and the cluster's DNS.

The real controllers decide when pods are created, replaced and evicted. `Pod` runs their commands, variables, volumes
and probes in the built image.
"""

from __future__ import annotations

import os
import signal
import socket
import threading
import time
import traceback
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime
from functools import reduce
from pathlib import Path
from typing import Any

from tests.kit.faults.hosts import sh
from tests.kit.waiting import wait_until
from tests.systems.deploy.containers import GATEWAY, Container, Image, Network, new_volume
from tests.systems.deploy.control_plane import CORE, NAMESPACE, ZONES, ControlPlane


def in_background(work: Any) -> None:
    """Run a thread whose failure ends the whole run."""

    def run() -> None:
        try:
            work()
        except BaseException:
            traceback.print_exc()
            os._exit(1)

    threading.Thread(target=run, daemon=True).start()


class Kubelet:
    """Runs all pods of the namespace, each at a new address, and publishes the names of the ready endpoints.

    Attributes:
        pods: The latest pod of each name.
        stopped: For each graceful stop: the pod's name, its exit status, and the pods that were ready before it.
    """

    def __init__(self, api: ControlPlane, image: Image, network: Network, directory: Path) -> None:
        self.api, self.image, self.network, self.directory = api, image, network, directory
        self.pods: dict[str, Pod] = {}
        self.stopped: list[tuple[str, int, set[str]]] = []
        self.held: set[str] = set()
        """Pods that are not scheduled for now."""
        in_background(self._run)

    def ready(self) -> set[str]:
        return {name for name, pod in list(self.pods.items()) if pod.is_ready}

    def _run(self) -> None:
        while True:
            for found in self.api.get(f"{CORE}/pods")["items"]:
                name, metadata = found["metadata"]["name"], found["metadata"]
                if name not in self.held and (name not in self.pods or self.pods[name].uid != metadata["uid"]):
                    self.pods[name] = Pod(self, found)
                    in_background(self.pods[name].run)
                if "deletionTimestamp" in metadata:
                    self.pods[name].is_deleted.set()
            names = []
            for found in self.api.get(f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices")["items"]:
                service = f"{found['metadata']['labels']['kubernetes.io/service-name']}.{NAMESPACE}.svc.cluster.local"
                for endpoint in (each for each in found["endpoints"] or () if each["conditions"]["ready"]):
                    own = [f"{endpoint['hostname']}.{service}"] if "hostname" in endpoint else []
                    names += [(endpoint["addresses"][0], name) for name in (*own, service)]
            self.network.publish(names)
            time.sleep(1)


class Pod:
    def __init__(self, kubelet: Kubelet, found: dict[str, Any]) -> None:
        self._kubelet, self._api, self._pod = kubelet, kubelet.api, found
        self.name, self.uid = found["metadata"]["name"], found["metadata"]["uid"]
        self._namespace, self.ip = kubelet.network.attach()
        self._path = f"{CORE}/pods/{self.name}"
        self.is_ready, self.is_deleted, self._has_crashed = False, threading.Event(), False
        self.container: Container | None = None
        self.responses: list[tuple[str, int]] = []
        """The path and the status of each HTTP probe that got a response."""

    def crash(self) -> None:
        """Lose the node: its peers see no closed connections. Then delete the pod by force."""
        self._has_crashed, self.is_ready = True, False
        sh(f"ip link set {self._namespace} nomaster")
        self.container.stop(signal.SIGKILL)
        self._remove()

    def refresh_config(self) -> None:
        """Update the files of the chart's ConfigMap, as the kubelet does after a while."""
        self._volume(next(volume for volume in self._pod["spec"]["volumes"] if volume["name"] == "config"))

    def _remove(self) -> None:
        self._api.client.request(
            "DELETE", self._path, json={"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}}
        )

    def run(self) -> None:
        spec = self._pod["spec"]
        spec["nodeName"] = f"node-{ZONES[int(self.name.rpartition('-')[2]) % len(ZONES)]}"
        self._api.post(f"{self._path}/binding", {"metadata": {"name": self.name}, "target": {"name": spec["nodeName"]}})
        self._pod["status"] = {"phase": "Running", "podIP": self.ip, "podIPs": [{"ip": self.ip}], "hostIP": GATEWAY}
        self._report(is_ready=False)
        volumes = {volume["name"]: self._volume(volume) for volume in spec["volumes"]}
        for init in spec.get("initContainers", ()):
            assert (ran := self._start(init, volumes)).process.wait() == 0, ran.log.read_text()
        (main,) = spec["containers"]
        self.container = self._start(main, volumes)
        if startup := main.get("startupProbe"):
            limit_s = startup["periodSeconds"] * startup["failureThreshold"]
            wait_until(lambda: self._probe(main, startup), self.container.log.read_text, timeout_s=limit_s, pause_s=1)
        failures, due_s = {"livenessProbe": 0, "readinessProbe": 0}, {}
        while not self.is_deleted.wait(0.5) and not self._has_crashed:
            if self.container.process.poll() is not None and not self._has_crashed:
                # The services exit if they start long before the brokers. Brokers must never need a restart.
                assert main["name"] != "broker", self.container.log.read_text()[-3000:]
                time.sleep(10)
                self.container = self._start(main, volumes)
            for kind in failures.keys() & main.keys():
                if time.monotonic() >= due_s.get(kind, 0):
                    due_s[kind] = time.monotonic() + main[kind]["periodSeconds"]
                    failures[kind] = 0 if self._probe(main, main[kind]) else failures[kind] + 1
                    has_failed = failures[kind] >= main[kind]["failureThreshold"]
                    assert not (has_failed and kind == "livenessProbe"), f"the liveness probe of {self.name} failed"
                    if kind == "readinessProbe" and (has_failed if self.is_ready else not failures[kind]):
                        self._report(is_ready=not self.is_ready)
        if not self._has_crashed:
            ready, self.is_ready = self._kubelet.ready(), False
            status = self.container.stop(timeout_s=spec["terminationGracePeriodSeconds"])
            self._kubelet.stopped.append((self.name, status, ready))
            sh(f"ip link set {self._namespace} nomaster")
            self._remove()

    def _report(self, *, is_ready: bool) -> None:
        now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        conditions = [{"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}]
        body = {"metadata": {"uid": self.uid}, "status": self._pod["status"] | {"conditions": conditions}}
        headers = {"Content-Type": "application/merge-patch+json"}
        self._api.client.patch(f"{self._path}/status", json=body, headers=headers)
        self.is_ready = is_ready and not self._has_crashed

    def _probe(self, container: Mapping[str, Any], probe: Mapping[str, Any]) -> bool:
        action = probe.get("httpGet") or probe["tcpSocket"]
        (port,) = (port["containerPort"] for port in container["ports"] if port["name"] == action["port"])
        with suppress(OSError), socket.create_connection((self.ip, port), probe["timeoutSeconds"]) as connection:
            if "path" not in action:
                return True
            connection.sendall(f"GET {action['path']} HTTP/1.1\r\nHost: {self.ip}:{port}\r\n\r\n".encode())
            if words := connection.recv(4096).split():
                self.responses.append((action["path"], int(words[1])))
                return words[1] == b"200"
        return False

    def _volume(self, volume: Mapping[str, Any]) -> Path:
        if claim := volume.get("persistentVolumeClaim"):
            return new_volume(self._kubelet.directory / claim["claimName"])
        path, files = new_volume(self._kubelet.directory / self.uid / volume["name"]), {}
        for source in volume.get("projected", {}).get("sources", [volume]):
            if "configMap" in source:
                files |= self._api.get(f"{CORE}/configmaps/{source['configMap']['name']}")["data"]
            if secret := source.get("secret"):
                data = self._api.secret(secret["secretName"])
                files |= {item["path"]: data[item["key"]] for item in secret.get("items", ())} or data
            if token := source.get("serviceAccountToken"):
                account = f"{CORE}/serviceaccounts/{self._pod['spec']['serviceAccountName']}/token"
                files[token["path"]] = self._api.post(account, {"spec": {}})["status"]["token"]
        for name, text in files.items():
            (path / name).write_text(text)
            (path / name).chmod(volume.get("secret", {}).get("defaultMode", 0o644))
            os.chown(path / name, 0, self._pod["spec"]["securityContext"]["fsGroup"])
        return path

    def _value(self, variable: Mapping[str, Any]) -> str:
        source = variable.get("valueFrom", {})
        if secret := source.get("secretKeyRef"):
            return self._api.secret(secret["name"])[secret["key"]]
        if field := source.get("fieldRef"):
            return str(reduce(dict.__getitem__, field["fieldPath"].split("."), self._pod))
        return str(variable.get("value", ""))

    def _start(self, container: Mapping[str, Any], volumes: Mapping[str, Path]) -> Container:
        environment = {"KUBERNETES_SERVICE_HOST": GATEWAY, "KUBERNETES_SERVICE_PORT": str(self._api.port)}
        return Container(
            self._kubelet.image,
            self._kubelet.network,
            self._namespace,
            hostname=self.name,
            command=container["command"],
            environment=environment | {variable["name"]: self._value(variable) for variable in container["env"]},
            mounts={mount["mountPath"]: volumes[mount["name"]] for mount in container["volumeMounts"]},
            log=self._kubelet.directory / f"{self.name}.log",
        )
