"""Loads the key stores that Kafka's `ssl.*` settings name. All functions are blocking."""

from __future__ import annotations

import secrets
import ssl
from collections.abc import Mapping
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Any

from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    PrivateFormat,
    load_der_private_key,
)

from ottla._auth.key_store import InvalidKeyStore, KeyStore, as_pem, check_key, read_pem, read_store
from ottla._common.files import TLS_SECRET_FILES


def own_store(values: Mapping[str, Any]) -> KeyStore:
    """Load the key and certificate chain from the `ssl.keystore.*` values. Raises `InvalidKeyStore` or `OSError`."""
    if values["ssl.keystore.key"]:
        text = f"{values['ssl.keystore.key']}\n{values['ssl.keystore.certificate.chain'] or ''}"
        return read_pem(text.encode(), key_password=values["ssl.key.password"])
    if not values["ssl.keystore.location"]:
        raise InvalidKeyStore("neither ssl.keystore.location nor ssl.keystore.key is set")
    path = Path(values["ssl.keystore.location"])
    return read_store(
        b"\n".join((path / name).read_bytes() for name in TLS_SECRET_FILES) if path.is_dir() else path.read_bytes(),
        password=values["ssl.keystore.password"],
        key_password=values["ssl.key.password"],
    )


def trusted_certificates(values: Mapping[str, Any]) -> tuple[bytes, ...]:
    """Load the certificates of the `ssl.truststore.*` values, as DER. Raises `InvalidKeyStore` or `OSError`."""
    if values["ssl.truststore.certificates"]:
        store = read_pem(values["ssl.truststore.certificates"].encode())
    elif values["ssl.truststore.location"]:
        data = Path(values["ssl.truststore.location"]).read_bytes()
        store = read_store(data, password=values["ssl.truststore.password"])
    else:
        return ()
    return (*store.trusted, *store.chain)


def use_certificate(context: ssl.SSLContext, store: KeyStore) -> None:
    """Make a context present the store's certificate chain. Raises `InvalidKeyStore` or `OSError`."""
    check_key(store)
    # `ssl` reads keys only from files. The file is encrypted with a password that never leaves this process.
    password = secrets.token_hex().encode()
    key = load_der_private_key(store.key, None)
    with NamedTemporaryFile() as file:
        file.write(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, BestAvailableEncryption(password)))
        file.write(as_pem(KeyStore(chain=store.chain)).encode())
        file.flush()
        context.load_cert_chain(file.name, password=password)
