"""The rules by which Ottla's Python code verifies the certificates of servers."""

from __future__ import annotations

import ssl
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from urllib.request import Request

UNWANTED_CHECKS = ssl.VERIFY_X509_STRICT
"""Strict X.509 checks, which Python enables by default since 3.13.

They reject a CA without a key usage extension, such as one created by `openssl req -x509`. The brokers, librdkafka and
Java accept such a CA.
"""


def client_context(
    cafile: str | Path | None = None, *, capath: str | Path | None = None, cadata: str | bytes | None = None
) -> ssl.SSLContext:
    """Create a context that verifies the chain and the host name, in the same way on every Python version.

    Every given certificate is a trust anchor, even that of an intermediate CA. Without any, the system's are used.

    Args:
        cafile: A PEM file of trusted certificates.
        capath: A directory of trusted certificates, prepared by `openssl rehash`.
        cadata: Trusted certificates as PEM text or DER bytes.

    Raises:
        OSError: A file is missing, or holds no certificate (`ssl.SSLError`).
    """
    context = ssl.create_default_context(cafile=cafile, capath=capath, cadata=cadata)  # noqa: TID251
    context.verify_flags = (context.verify_flags | ssl.VERIFY_X509_PARTIAL_CHAIN) & ~UNWANTED_CHECKS
    return context


def urlopen(request: str | Request, *, timeout: float, context: ssl.SSLContext | None = None) -> Any:
    """Call `urllib.request.urlopen`, with `client_context()` as the default for HTTPS. `timeout` is in seconds."""
    import urllib.request

    url = request if isinstance(request, str) else request.full_url
    if context is None and url.lower().startswith("https:"):
        context = client_context()
    return urllib.request.urlopen(request, timeout=timeout, context=context)  # noqa: TID251
