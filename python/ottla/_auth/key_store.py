"""Keys and certificates as Kafka's users have them: PEM, PKCS#12 and Java's JKS, with passwords. Bytes in, DER out.

`cryptography` reads the first two. JKS, Java's format of 1996, is read here: a list of entries, each key hidden by a
chain of SHA-1 digests, the whole signed by one.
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
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_der_private_key,
    load_pem_private_key,
    pkcs12,
)

from ottla._common.frozen import frozen

_JKS_MAGIC: Final = 0xFEEDFEED
_PKCS12_START: Final = 0x30
_SIGNED: Final = b"Mighty Aphrodite"
_DIGEST_BYTES: Final = 20


class InvalidKeyStore(ValueError):
    """Bytes that hold no keys and certificates, or a wrong password. The text has no secrets."""


@frozen
class KeyStore:
    """A key with its chain, its own certificate first, and certificates that are trusted; all DER, the key PKCS#8."""

    key: bytes = b""
    chain: tuple[bytes, ...] = ()
    trusted: tuple[bytes, ...] = ()


def read_store(data: bytes, *, password: str | None = None, key_password: str | None = None) -> KeyStore:
    """Read a key store or a trust store of any of the formats, whatever `ssl.keystore.type` says.

    Args:
        key_password: Of the key alone; None: that of the store. Raises: InvalidKeyStore.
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
    """Read a key, if there is one, and certificates. Raises: InvalidKeyStore."""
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
    """What is between the lines that begin and end the private key: certificates may stand before it."""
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
    """Fields of Java's `DataOutputStream`."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self.at = 0

    def take(self, size: int) -> bytes:
        if size < 0 or self.at + size > len(self._data):
            raise InvalidKeyStore("the key store ends in the middle")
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
            raise InvalidKeyStore("the key store is damaged, or its password is wrong")
    reader.take(4)
    version, count = reader.number(), reader.number()

    def certificate() -> bytes:
        if version == 2:
            reader.text()  # its type
        return reader.take(reader.number())

    key = b""
    chain: tuple[bytes, ...] = ()
    trusted: list[bytes] = []
    for _ in range(count):
        kind = reader.number()
        reader.text()  # its alias
        reader.take(8)  # when it was made
        if kind == 1:
            hidden = reader.take(reader.number())
            certificates = tuple(certificate() for _ in range(reader.number()))
            if not key:
                key, chain = _reveal(hidden, key_password or ""), certificates
        elif kind == 2:
            trusted.append(certificate())
        else:
            raise InvalidKeyStore(f"the key store has an entry of unknown kind {kind}")
    return KeyStore(key=key, chain=chain, trusted=tuple(trusted))


def _reveal(hidden: bytes, password: str) -> bytes:
    """The key in an EncryptedPrivateKeyInfo of Java's own: salt, key xor digests, digest of the key."""
    # The octets at the end of the structure are salt, key and digest; before them stand lengths and the algorithm.
    content = _last_octets(hidden)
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
    """Where the content of the DER element at `at` begins, and its length."""
    length = der[at + 1]
    if length < 0x80:
        return at + 2, length
    size = length & 0x7F
    return at + 2 + size, int.from_bytes(der[at + 2 : at + 2 + size], "big")


def _last_octets(der: bytes) -> bytes:
    """The OCTET STRING behind the algorithm in SEQUENCE { SEQUENCE algorithm, OCTET STRING }."""
    begin, _ = _content(der, 0)
    algorithm, length = _content(der, begin)
    octets, length = _content(der, algorithm + length)
    return der[octets : octets + length]


def subject_of(certificate: bytes) -> str:
    """The distinguished name of a certificate, as Java writes it (RFC 2253): `CN=alice,OU=ops,C=DE`."""
    parts = reversed(x509.load_der_x509_certificate(certificate).subject.rdns)
    return ",".join("+".join(map(_as_java, part)) for part in parts)


def _as_java(attribute: x509.NameAttribute[Any]) -> str:
    """Java escapes more characters, and writes attributes without a keyword, such as an e-mail address, in hex."""
    keyword, _, text = attribute.rfc4514_string().partition("=")
    if keyword[0].isalpha():
        return keyword + "=" + re.sub(r"(\\.)|[=#]", lambda found: found[1] or "\\" + found[0], text)
    der, at, length = x509.Name([attribute]).public_bytes(), 0, 0
    for _ in range(4):  # SEQUENCE { SET { SEQUENCE { OBJECT IDENTIFIER, value } } }
        at, length = _content(der, at)
    return f"{keyword}=#{der[at + length :].hex()}"


def as_pem(store: KeyStore) -> str:
    """The key, without a password, and all certificates."""
    blocks = [("PRIVATE KEY", store.key), *(("CERTIFICATE", der) for der in (*store.chain, *store.trusted))]
    return "".join(
        f"-----BEGIN {kind}-----\n{base64.encodebytes(der).decode()}-----END {kind}-----\n"
        for kind, der in blocks
        if der
    )


def expiry_of(certificate: bytes) -> int:
    """When a certificate expires, in Unix ms."""
    return int(x509.load_der_x509_certificate(certificate).not_valid_after_utc.timestamp() * 1000)
