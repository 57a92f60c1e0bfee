"""Certificates are verified by the same rules on every Python."""

from __future__ import annotations

import http.server
import ssl
import threading
import urllib.error
from collections.abc import Iterator
from pathlib import Path

import pytest

from ottla._auth.tls import client_context, urlopen
from tests.kit.certificates import plain_authority


@pytest.fixture
def url(tmp_path: Path) -> Iterator[str]:
    """An HTTPS server whose CA is `tmp_path / "ca.pem"`. It responds 501 to every request."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(plain_authority(tmp_path)[1])
    with http.server.HTTPServer(("127.0.0.1", 0), http.server.BaseHTTPRequestHandler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        thread = threading.Thread(target=server.handle_request, daemon=True)
        thread.start()
        yield f"https://127.0.0.1:{server.server_port}/"
        thread.join(30)


@pytest.mark.parametrize("is_default", [False, True])
def test_a_ca_without_key_usage_is_trusted(
    url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_default: bool
) -> None:
    if is_default:
        monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    with pytest.raises(urllib.error.HTTPError, match="501") as raised:
        urlopen(url, timeout=30, context=None if is_default else client_context(tmp_path / "ca.pem"))
    raised.value.close()


def test_another_ca_is_not_trusted(url: str) -> None:
    with pytest.raises(urllib.error.URLError, match="CERTIFICATE_VERIFY_FAILED"):
        urlopen(url, timeout=30)
