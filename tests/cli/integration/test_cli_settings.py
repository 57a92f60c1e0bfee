"""Where commands get brokers and credentials from, and how they report a bad setting."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from ottla.testing.broker import BrokerProcess, EmbeddedBroker
from tests.kit.wire import Wire

UNREACHABLE = "127.0.0.1:1"


def ottla(*words: str | Path) -> subprocess.CompletedProcess[str]:
    command = [Path(sys.executable).with_name("ottla"), *words]
    ran = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert "Traceback" not in ran.stderr
    return ran


@pytest.fixture
def client_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("OTTLA_CLIENT_CONFIG", str(tmp_path / "client.properties"))
    return tmp_path / "client.properties"


@pytest.mark.parametrize(
    ("content", "error"),
    [
        (b"\xef\xbb\xbfsecurity.protocol=TLS", "security_protocol='TLS': it is one of"),
        (b"# caf\xe9\nsecurity.protocol=SSL \nsasl.username=a", "sasl_username has no effect"),
        (b"security.protocol=", "security_protocol='': it is one of"),
        (b"sasl.password=a\\uSECRET", "\\u needs four hexadecimal digits"),
        (b"ssl.keystore.key=-----BEGIN\nSECRET+line/of=key\n", "ssl_key_pem has no effect"),
    ],
)
def test_an_invalid_client_file_is_reported_without_its_secrets(client_file: Path, content: bytes, error: str) -> None:
    client_file.write_bytes(content)
    ran = ottla("topics", "list")
    assert ran.returncode == 1
    assert f"ottla: {client_file}: {error}" in ran.stderr
    assert "SECR" not in ran.stderr


@pytest.mark.slow
def test_migrate_sends_the_targets_credentials_to_no_other_cluster(client_file: Path, tmp_path: Path) -> None:
    """Both brokers would reject a login."""
    client_file.write_text("security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.username=a\nsasl.password=b")
    with BrokerProcess(tmp_path / "old") as old, BrokerProcess(tmp_path / "new") as new:
        with Wire(old.port) as wire:
            wire.create("orders")
        (tmp_path / "to").write_text(f"bootstrap.servers={new.bootstrap_servers}\n")
        ran = ottla("migrate", "--from", old.bootstrap_servers, "--to-config", tmp_path / "to", "--dry-run")
    assert ran.returncode == 0, ran.stderr


@pytest.mark.slow
def test_a_port_in_use_is_reported(broker: EmbeddedBroker, tmp_path: Path) -> None:
    (file := tmp_path / "c.yaml").write_text(
        f"worker: {{bootstrap.servers: '{UNREACHABLE}'}}\n"  # the -b option overrides this
        f"connectors: {{c: {{connector.class: FileStreamSource, file: '{file}', topic: t}}}}"
    )
    for words in (
        ("cluster", "up", "--brokers", "1", "-d", tmp_path / "cluster"),
        ("registry", "-b", broker.bootstrap_servers),
        ("connect", "run", file, "--offsets", tmp_path / "offsets", "-b", broker.bootstrap_servers),
    ):
        ran = ottla(*words, "--port", str(broker.port))
        assert ran.returncode == 1
        assert f"127.0.0.1:{broker.port}: Address already in use" in ran.stderr
