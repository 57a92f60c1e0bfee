"""`--secure`: for a single broker, and for a local cluster."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
from pathlib import Path

import pytest
import trio

from ottla._auth.tls import client_context
from ottla._config.properties import parse_properties
from ottla.broker.security.secured import secure, secure_nodes
from ottla.client._environment import security_settings
from ottla.client.sync import Admin
from ottla.errors import KafkaError
from tests.kit.operating import OTTLA, ottla
from tests.kit.secure_cluster import use_every_link
from tests.kit.waiting import wait_until

LISTENERS = {"listeners": "PLAINTEXT://127.0.0.1:0"}


def password_in(client_file: Path) -> str:
    return str(security_settings(parse_properties(client_file.read_text()))["sasl_password"])


def test_configured_super_users_are_kept(tmp_path: Path) -> None:
    settings = {"log.dirs": str(tmp_path), "super.users": "User:CN=ops,O=x; User:admin", **LISTENERS}
    assert secure(settings)[0]["super.users"] == "User:admin;User:CN=ops,O=x"
    assert secure_nodes(tmp_path, {1: settings})[1]["super.users"] == "User:admin;User:CN=node;User:CN=ops,O=x"


def test_other_users_have_no_access_to_any_data_directory(tmp_path: Path) -> None:
    old, new, metadata = (tmp_path / name for name in ("old", "new", "metadata"))
    for directory in (old, old / "security"):
        directory.mkdir()
        directory.chmod(0o777)
    bucket = {"ottla.remote.storage.url": f"file://{tmp_path}/bucket"}
    secure({"log.dirs": f"{old}, {new}", "metadata.log.dir": str(metadata), **bucket, **LISTENERS})
    assert (tmp_path / "bucket").stat().st_mode & 0o777 == 0o700
    assert {path.stat().st_mode & 0o777 for path in (old, old / "security", new, metadata)} == {0o700}


@pytest.mark.parametrize("name", ["", "security", "security/client.properties", "security/ca-key.pem"])
def test_files_of_another_user_are_not_trusted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    secure({"log.dirs": str(tmp_path), **LISTENERS})

    def lstat(path: Path) -> os.stat_result:
        found = os.lstat(path)
        return os.stat_result((*found[:4], os.geteuid() + 1, *found[5:])) if path == tmp_path / name else found

    monkeypatch.setattr(Path, "lstat", lstat)
    with pytest.raises(PermissionError, match=f"{tmp_path / name} belongs to another user"):
        secure({"log.dirs": str(tmp_path), **LISTENERS})


def startup_output(data_dir: Path, *options: str) -> str:
    command = [*OTTLA, "serve", *options, "--port", "0", "--data-dir", str(data_dir)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        assert process.stdout is not None
        output = ""
        while "listening on" not in output and (line := process.stdout.readline()):
            output += line
        process.kill()
    return output


def test_a_missing_option_is_reported(tmp_path: Path) -> None:
    secure({"log.dirs": str(tmp_path), **LISTENERS})
    assert "serving_unsecured" in startup_output(tmp_path)


def test_the_password_is_not_printed(tmp_path: Path) -> None:
    output = startup_output(tmp_path, "--secure")
    assert "serving_unsecured" not in output
    client_file = tmp_path / "security" / "client.properties"
    assert f"export OTTLA_CLIENT_CONFIG={client_file}" in output
    assert password_in(client_file) not in output


def served_certificate(address: str, ca: Path) -> object:
    host, _, port = address.rpartition(":")
    with (
        socket.create_connection((host, int(port)), timeout=60) as plain,
        client_context(ca).wrap_socket(plain, server_hostname=host) as encrypted,
    ):
        return encrypted.getpeercert(binary_form=True)


@pytest.mark.slow
def test_a_secure_cluster_works_before_and_after_a_renewal(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    data, output = tmp_path / "cluster", tmp_path / "output"
    ca, client_file = data / "security" / "ca.pem", data / "security" / "client.properties"
    command = [*OTTLA, "cluster", "up", "--secure", "--port", "0", "--data-dir", str(data)]
    with (
        output.open("w") as sink,
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=sink, stderr=sink, text=True) as process,
    ):

        def execute(line: str, result: str) -> None:
            print(line, file=process.stdin, flush=True)
            wait_until(lambda: result in output.read_text(), output.read_text, timeout_s=120)

        try:
            execute("", f"export OTTLA_CLIENT_CONFIG={client_file}")
            monkeypatch.setenv("OTTLA_CLIENT_CONFIG", str(client_file))
            servers = parse_properties(client_file.read_text())["bootstrap.servers"]
            trio.run(use_every_link, servers, {}, "before")
            assert "before" in ottla("topics", "list")

            children = Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split()
            arguments = "".join(Path(f"/proc/{child}/cmdline").read_text() for child in children)
            assert "super.users" in arguments
            assert password_in(client_file) not in arguments + output.read_text()
            assert data.stat().st_mode & 0o777 == 0o700
            with Admin(servers) as admin:
                controllers = admin.cluster.describe_quorum().listeners.values()
            addresses = [f"{host}:{port}" for listeners in controllers for host, port in listeners.values()]
            with (
                pytest.raises(KafkaError, match="certificate"),
                Admin(addresses[0], security_protocol="SSL", ssl_ca_location=ca) as anonymous,
            ):
                anonymous.cluster.features()

            old = {address: served_certificate(address, ca) for address in (*addresses, *servers.split(","))}
            assert len(old) == 6
            ottla("certs", "renew", "--dir", ca.parent)
            wait_until(lambda: all(served_certificate(address, ca) != old[address] for address in old))
            execute("kill 2", "killed 2")
            execute("start 2", "started 2")
            trio.run(use_every_link, servers, {}, "after")
        finally:
            process.send_signal(signal.SIGINT)
