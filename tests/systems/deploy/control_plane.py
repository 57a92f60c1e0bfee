"""A real Kubernetes control plane without a kubelet, and Helm and kubectl for it."""

from __future__ import annotations

import base64
import json
import ssl
import subprocess
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import httpx

from ottla._auth.authority import CA_FILE, Authority
from tests.kit.waiting import wait_until
from tests.systems.servers import TOOLS, free_port

CHART = Path(__file__).parents[3] / "deploy/helm/ottla"
NAMESPACE = "streams"
CORE = f"/api/v1/namespaces/{NAMESPACE}"
ZONES = ("zone-a", "zone-b", "zone-c")
CONTROLLERS = "statefulset,disruption,endpointslice,serviceaccount,root-ca-cert-publisher"


class ControlPlane:
    """etcd, kube-apiserver and kube-controller-manager, with three nodes and a namespace for restricted pods."""

    def __init__(self, directory: Path, host: str = "127.0.0.1") -> None:
        self.authority = Authority.create(directory / "ca")
        self.ca, self.kubeconfig = directory / "ca" / CA_FILE, directory / "kubeconfig"
        self._directory, self.port = directory, free_port()
        with ExitStack() as self._resources:
            self._start(host)
            self.close = self._resources.pop_all().close

    def _start(self, host: str) -> None:
        directory, url = self._directory, f"https://{host}:{self.port}"
        key = self.authority.issue("api.pem", "server", "api", hosts=[host], days=1).path
        (directory / "tokens").write_text("secret,admin,1,system:masters\n")
        self.kubeconfig.write_text(f"""
            clusters: [{{name: c, cluster: {{server: "{url}", certificate-authority: {self.ca}}}}}]
            users: [{{name: u, user: {{token: secret}}}}]
            contexts: [{{name: x, context: {{cluster: c, user: u, namespace: {NAMESPACE}}}}}]
            current-context: x
        """)
        self.kubeconfig.chmod(0o600)
        etcd = f"http://127.0.0.1:{free_port()}"
        self._run(
            "etcd",
            f"""--data-dir {directory}/etcd --unsafe-no-fsync --listen-client-urls {etcd} --advertise-client-urls {etcd}
            --listen-peer-urls http://127.0.0.1:{free_port()}""",
        )
        self._run(
            "kube-apiserver",
            f"""--etcd-servers {etcd} --bind-address {host} --secure-port {self.port} --advertise-address {host}
            --endpoint-reconciler-type none
            --tls-cert-file {key} --tls-private-key-file {key} --token-auth-file {directory}/tokens
            --authorization-mode RBAC --service-cluster-ip-range 10.96.0.0/24 --service-account-issuer https://api
            --service-account-key-file {key} --service-account-signing-key-file {key}""",
        )
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(self.ca)
        self.client = httpx.Client(
            base_url=url, verify=context, headers={"Authorization": "Bearer secret"}, timeout=120
        )
        self._resources.callback(self.client.close)
        wait_until(self._is_ready, (directory / "kube-apiserver.log").read_text, timeout_s=600, pause_s=1)
        self._run(
            "kube-controller-manager",
            f"""--kubeconfig {self.kubeconfig} --controllers {CONTROLLERS} --leader-elect=false --secure-port 0
            --root-ca-file {self.ca}""",
        )
        self.create_namespace(NAMESPACE)
        for zone in ZONES:
            labels = {"topology.kubernetes.io/zone": zone}
            self.post("/api/v1/nodes", {"metadata": {"name": f"node-{zone}", "labels": labels}})

    def _run(self, program: str, options: str) -> None:
        with (self._directory / f"{program}.log").open("wb") as log:
            command = [TOOLS / "kubernetes/bin" / program, *options.split()]
            process = self._resources.enter_context(subprocess.Popen(command, stdout=log, stderr=log))
            self._resources.callback(process.kill)

    def _is_ready(self) -> bool:
        with suppress(httpx.TransportError):
            return self.client.get("/readyz").is_success
        return False

    def create_namespace(self, name: str) -> None:
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.post("/api/v1/namespaces", {"metadata": {"name": name, "labels": labels}})

    def get(self, path: str) -> Any:
        return self.client.get(path).raise_for_status().json()

    def post(self, path: str, body: Mapping[str, Any]) -> Any:
        response = self.client.post(path, json=body)
        assert response.is_success, response.text
        return response.json()

    def secret(self, name: str, namespace: str = NAMESPACE) -> dict[str, str]:
        found = self.get(f"/api/v1/namespaces/{namespace}/secrets/{name}")
        return {key: base64.b64decode(value).decode() for key, value in found["data"].items()}

    def helm(self, *words: str, values: Mapping[str, Any] | None = None) -> subprocess.CompletedProcess[str]:
        """Run Helm. With `values`, the chart and these values are its last arguments."""
        chart = [] if values is None else [str(CHART), "-f-"]
        return self._tool("helm/bin/helm", *words, *chart, stdin=json.dumps(values))

    def kubectl(self, *words: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        return self._tool("kubernetes/bin/kubectl", *words, f"--cache-dir={self._directory}/cache", stdin=stdin)

    def _tool(self, program: str, *words: str, stdin: str) -> subprocess.CompletedProcess[str]:
        command = [str(TOOLS / program), f"--kubeconfig={self.kubeconfig}", *words]
        return subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)


def succeeded(done: subprocess.CompletedProcess[str]) -> str:
    """Return the output of a command that must succeed."""
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def failed(done: subprocess.CompletedProcess[str]) -> str:
    """Return the error output of a command that must fail."""
    assert done.returncode != 0, done.stdout
    return done.stderr
