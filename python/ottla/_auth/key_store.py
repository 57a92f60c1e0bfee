"""Readers for the key store formats of Kafka deployments: PEM, PKCS#12 and JKS. They take bytes and return DER.

`cryptography` reads the first two. JKS, Java's legacy format, is parsed here: it is a list of entries in which each key
is encrypted with a chain of SHA-1 digests, followed by a SHA-1 digest of the whole store.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import re
import struct
from collections.abc import Iterable
from typing import Any, Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_der_private_key,
    load_pem_private_key,
    pkcs12,
)
from msgspec import Struct

_JKS_MAGIC: Final = 0xFEEDFEED
_PKCS12_START: Final = 0x30
_SIGNED: Final = b"Mighty Aphrodite"
_DIGEST_BYTES: Final = 20


class InvalidKeyStore(ValueError):
    """An invalid key store or a wrong password. The message contains no secrets."""


class KeyStore(Struct, frozen=True, kw_only=True):
    """A private key (PKCS#8), its certificate chain (leaf first) and trusted certificates, all in DER."""

    key: bytes = b""
    chain: tuple[bytes, ...] = ()
    trusted: tuple[bytes, ...] = ()


def read_store(data: bytes, *, password: str | None = None, key_password: str | None = None) -> KeyStore:
    """Read a key store or trust store. The format is detected, regardless of `ssl.keystore.type`.

    Args:
        key_password: The password of the private key. Defaults to the store's password.

    Raises:
        InvalidKeyStore: The data is invalid or a password is wrong.
    """
    try:
        if data[:4] == struct.pack(">I", _JKS_MAGIC):
            return _read_jks(data, password, key_password or password)
        if data[:1] == bytes([_PKCS12_START]):
            return _read_pkcs12(data, password)
        return read_pem(data, key_password=key_password or password)
    except InvalidKeyStore:
        raise
    except (ValueError, TypeError, IndexError, struct.error) as error:
        raise InvalidKeyStore(f"the key store cannot be read, or its password is wrong: {error}") from error


def read_pem(data: bytes, *, key_password: str | None = None) -> KeyStore:
    """Read PEM certificates and an optional private key, or raise `InvalidKeyStore`."""
    key = b""
    if b"PRIVATE KEY-----" in data:
        try:
            is_encrypted = b"ENCRYPTED" in data
            loaded = load_pem_private_key(
                _key_block(data), key_password.encode() if key_password and is_encrypted else None
            )
            key = loaded.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption())
        except (ValueError, TypeError) as error:
            raise InvalidKeyStore(f"the private key cannot be read, or its password is wrong: {error}") from error
    found: tuple[bytes, ...] = ()
    if b"-----BEGIN CERTIFICATE-----" in data:
        try:
            found = _der(x509.load_pem_x509_certificates(data))
        except ValueError as error:
            raise InvalidKeyStore(f"a certificate cannot be read: {error}") from error
    if not key and not found:
        raise InvalidKeyStore("there is neither a key nor a certificate in PEM")
    return KeyStore(key=key, chain=found if key else (), trusted=() if key else found)


def _key_block(data: bytes) -> bytes:
    """Return the PEM block of the private key, which may follow certificates."""
    begin = data.index(b"-----BEGIN ", data.rindex(b"-----BEGIN ", 0, data.index(b"PRIVATE KEY-----")))
    end = data.index(b"-----END ", begin)
    return data[begin : data.index(b"-----", end + 9) + 5]


def _der(certificates: Iterable[x509.Certificate]) -> tuple[bytes, ...]:
    return tuple(certificate.public_bytes(Encoding.DER) for certificate in certificates)


def _read_pkcs12(data: bytes, password: str | None) -> KeyStore:
    store = pkcs12.load_pkcs12(data, None if password is None else password.encode())
    others = [entry.certificate for entry in store.additional_certs]
    if store.key is None or store.cert is None:
        own = [] if store.cert is None else [store.cert.certificate]
        return KeyStore(trusted=_der([*own, *others]))
    key = store.key.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption())
    return KeyStore(key=key, chain=_der([store.cert.certificate, *others]))


class _Reader:
    """A reader for fields written by Java's `DataOutputStream`."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self.at = 0

    def take(self, size: int) -> bytes:
        if size < 0 or self.at + size > len(self._data):
            raise InvalidKeyStore("the key store is truncated")
        self.at += size
        return self._data[self.at - size : self.at]

    def number(self, size: int = 4) -> int:
        return int.from_bytes(self.take(size), "big")

    def text(self) -> bytes:
        return self.take(self.number(2))


def _read_jks(data: bytes, password: str | None, key_password: str | None) -> KeyStore:
    reader = _Reader(data[:-_DIGEST_BYTES])
    if password is not None:
        signature = hashlib.sha1(password.encode("utf-16-be") + _SIGNED + data[:-_DIGEST_BYTES]).digest()
        if not hmac.compare_digest(signature, data[-_DIGEST_BYTES:]):
            raise InvalidKeyStore("the key store is corrupt, or its password is wrong")
    reader.take(4)
    version, count = reader.number(), reader.number()

    def certificate() -> bytes:
        if version == 2:
            reader.text()  # certificate type
        return reader.take(reader.number())

    key = b""
    chain: tuple[bytes, ...] = ()
    trusted: list[bytes] = []
    for _ in range(count):
        kind = reader.number()
        reader.text()  # alias
        reader.take(8)  # creation time
        if kind == 1:
            encrypted = reader.take(reader.number())
            certificates = tuple(certificate() for _ in range(reader.number()))
            if not key:
                key, chain = _decrypt_key(encrypted, key_password or ""), certificates
        elif kind == 2:
            trusted.append(certificate())
        else:
            raise InvalidKeyStore(f"the key store has an entry of unknown kind {kind}")
    return KeyStore(key=key, chain=chain, trusted=tuple(trusted))


def _decrypt_key(encrypted: bytes, password: str) -> bytes:
    """Decrypt the key in a JKS EncryptedPrivateKeyInfo."""
    # The final octet string holds the salt, the key XORed with a digest chain, and the key's digest.
    content = _last_octets(encrypted)
    salt, covered, digest = content[:_DIGEST_BYTES], content[_DIGEST_BYTES:-_DIGEST_BYTES], content[-_DIGEST_BYTES:]
    secret = password.encode("utf-16-be")
    stream, block = b"", salt
    while len(stream) < len(covered):
        block = hashlib.sha1(secret + block).digest()
        stream += block
    key = bytes(a ^ b for a, b in zip(covered, stream, strict=False))
    if not hmac.compare_digest(hashlib.sha1(secret + key).digest(), digest):
        raise InvalidKeyStore("the password of the private key is wrong")
    loaded = load_der_private_key(key, None)
    return loaded.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption())


def _content(der: bytes, at: int) -> tuple[int, int]:
    """Return the start and length of the content of the DER element at `at`."""
    length = der[at + 1]
    if length < 0x80:
        return at + 2, length
    size = length & 0x7F
    return at + 2 + size, int.from_bytes(der[at + 2 : at + 2 + size], "big")


def _last_octets(der: bytes) -> bytes:
    """Return the OCTET STRING of SEQUENCE { SEQUENCE algorithm, OCTET STRING }."""
    begin, _ = _content(der, 0)
    algorithm, length = _content(der, begin)
    octets, length = _content(der, algorithm + length)
    return der[octets : octets + length]


def subject_of(certificate: bytes) -> str:
    """Return a certificate's distinguished name as Java formats it (RFC 2253): `CN=alice,OU=ops,C=DE`."""
    parts = reversed(x509.load_der_x509_certificate(certificate).subject.rdns)
    return ",".join("+".join(map(_as_java, part)) for part in parts)


def _as_java(attribute: x509.NameAttribute[Any]) -> str:
    """Format an attribute like Java: escape more characters, and use hex for one without a keyword (e-mail)."""
    keyword, _, text = attribute.rfc4514_string().partition("=")
    if keyword[0].isalpha():
        return keyword + "=" + re.sub(r"(\\.)|[=#]", lambda found: found[1] or "\\" + found[0], text)
    der, at, length = x509.Name([attribute]).public_bytes(), 0, 0
    for _ in range(4):  # SEQUENCE { SET { SEQUENCE { OBJECT IDENTIFIER, value } } }
        at, length = _content(der, at)
    return f"{keyword}=#{der[at + length :].hex()}"


def as_pem(store: KeyStore) -> str:
    """Return the unencrypted key and all certificates as PEM."""
    blocks = [("PRIVATE KEY", store.key), *(("CERTIFICATE", der) for der in (*store.chain, *store.trusted))]
    return "".join(
        f"-----BEGIN {kind}-----\n{base64.encodebytes(der).decode()}-----END {kind}-----\n"
        for kind, der in blocks
        if der
    )


def check_key(store: KeyStore) -> None:
    """Raise `InvalidKeyStore` unless the store has a certificate and the private key that belongs to it."""
    if not store.key or not store.chain:
        raise InvalidKeyStore("the key store has no key with a certificate")
    try:
        certified = x509.load_der_x509_certificate(store.chain[0]).public_key()
        is_match = certified == load_der_private_key(store.key, None).public_key()
    except UnsupportedAlgorithm as error:
        raise InvalidKeyStore(f"the certificate's key is not supported: {error}") from error
    if not is_match:
        raise InvalidKeyStore("the private key does not belong to the first certificate in the key store")


def is_version_1(certificate: bytes) -> bool:
    """Return whether a certificate is X.509 version 1, as `openssl x509 -req` issues them before OpenSSL 3.2."""
    return x509.load_der_x509_certificate(certificate).version is x509.Version.v1


def expiry_of(certificate: bytes) -> int:
    """Return a certificate's expiry time in Unix ms."""
    return int(x509.load_der_x509_certificate(certificate).not_valid_after_utc.timestamp() * 1000)
