"""A key store may be a directory, as Kubernetes mounts a TLS secret."""

from __future__ import annotations

from collections import defaultdict
from pathlib import Path

from ottla._auth.authority import Authority
from ottla._auth.key_store import subject_of
from ottla._auth.store_files import own_store
from ottla._common.files import file_versions


def test_a_directory_is_read_and_its_renewal_is_noticed(tmp_path: Path) -> None:
    authority, secret = Authority.create(tmp_path / "ca"), tmp_path / "secret"
    secret.mkdir()
    versions = set()
    for name in ("first", "a-longer-name"):
        pem = authority.issue("issued.pem", "server", name, hosts=["localhost"], days=1).path.read_text()
        key, begin, chain = pem.partition("-----BEGIN CERTIFICATE")
        (secret / "tls.key").write_text(key.rstrip())
        (secret / "tls.crt").write_text(begin + chain)
        store = own_store(defaultdict(lambda: None, {"ssl.keystore.location": str(secret)}))
        assert store.key
        assert subject_of(store.chain[0]) == f"CN={name}"
        versions.add(file_versions(str(secret)))
    assert len(versions) == 2
