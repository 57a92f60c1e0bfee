"""Functions that extract the local paths from a setting's value, for `Setting(paths=...)`.

`allowed_path` repeats the check when a file is opened. The other functions raise `ValueError` for a value whose effect
on the worker's host cannot be checked.
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import IO, Final
from urllib.parse import unquote, unquote_plus, urlsplit

from ottla.client.lowlevel import ADMIN
from ottla.connect.access import path_problem
from ottla.connect.api import ConnectError

_CLIENT_PREFIX: Final = re.compile(r"(producer|consumer|admin)\.override\.|(source|target)\.cluster\.")
_CLIENT_PATH: Final = re.compile(r"(location|keytab|ticket.cache)$")
_URL_OPTION: Final = re.compile(r"file|path|dir|cert|sslkey|ssl_?ca", re.IGNORECASE)
_URL_FLAGS: Final = (
    "ssl_cert_reqs",
    "tlsallowinvalidcertificates",
    "tlscertificatekeyfilepassword",
    "tlsdisablecertificaterevocationcheck",
    "verifyservercertificate",
    "directconnection",
)
"""Options that match `_URL_OPTION` and name no file."""
_ORACLE_LOCAL: Final = re.compile(r"wallet|config[-_]|location|directory|pyo\.|ifile", re.IGNORECASE)


def allowed_path(path: str | Path) -> Path:
    """Check a path just before its use: a link may have changed, or a record may have chosen the file.

    Raises:
        ConnectError: The worker's `ottla.allowed.paths` does not allow it.
    """
    if problem := path_problem(path):
        raise ConnectError(f"{path} cannot be used: {problem}")
    return Path(path)


def open_regular(path: str | Path) -> IO[bytes] | None:
    """Open an `allowed_path` for unbuffered reading. Return None if it is no regular file: a FIFO would block."""
    descriptor = os.open(allowed_path(path), os.O_RDONLY | os.O_NONBLOCK)
    if stat.S_ISREG(os.fstat(descriptor).st_mode):
        return os.fdopen(descriptor, "rb", buffering=0)
    os.close(descriptor)
    return None


def local_path(value: str | tuple[str, ...]) -> Iterator[str]:
    """Yield the paths of a value that is a file, a folder, a glob pattern or a list of them."""
    yield from [value] if isinstance(value, str) else value


def library_path(value: str) -> Iterator[str]:
    """Yield a file for a native library. Reject colons: Kerberos reads `TYPE:name`, and libpq loads `ENGINE:key`."""
    if ":" in value:
        raise ValueError("a path with a colon cannot be checked against ottla.allowed.paths: give a plain path")
    if value:
        yield value


def libpq_root_certificate(value: str) -> Iterator[str]:
    """Yield the path in libpq's `sslrootcert`, where `system` means the system's trust store."""
    yield from () if value == "system" else library_path(value)


def libpq_sockets(hosts: str) -> Iterator[str]:
    """Yield the socket folders in libpq's `host` list. An abstract name or an empty entry is a Unix socket too."""
    for host in hosts.split(","):
        if not host or host.startswith("@"):
            raise ValueError("this Unix socket cannot be checked against ottla.allowed.paths: give a host or a folder")
        if host.startswith("/"):
            yield host


def url_paths(url: str) -> Iterator[str]:
    """Yield the Unix sockets and the files in the options of a PostgreSQL, MySQL, MongoDB or Redis URL."""
    url = re.sub(r"[\t\r\n]", "", url[:]).strip().removeprefix("jdbc:")  # as `urlsplit` does
    scheme, _, rest = url.partition("://")
    hosts = re.split(r"[/?]", rest, maxsplit=1)[0].rpartition("@")[2]
    if scheme.lower() in ("unix", "file"):
        yield unquote(urlsplit(url).path)
    elif scheme.lower().startswith("postgres"):
        yield from libpq_sockets(urlsplit(url).hostname or "")
    else:
        yield from (host for host in map(unquote_plus, hosts.split(",")) if "/" in host or host.endswith(".sock"))
    query = url.partition("?")[2]
    # Drivers disagree about `#` fragments and option separators, so check every interpretation.
    for options in (query, query.partition("#")[0]):
        for option in {*options.split("&"), *re.split("[&;]", options)}:
            name, _, value = map(unquote_plus, option.partition("="))
            if _URL_OPTION.search(name) and name.lower() not in _URL_FLAGS:
                yield from libpq_root_certificate(value) if name == "sslrootcert" else library_path(value)


def oracle_paths(value: str) -> Iterator[str]:
    """Reject a part of an Oracle connect string that names a wallet, a configuration folder or a provider."""
    if re.search(r"[=?]|://", value) and _ORACLE_LOCAL.search(value):
        raise ValueError("a wallet or a driver option cannot be checked against ottla.allowed.paths: remove it")
    yield from ()


def client_paths(name: str, text: str) -> Iterator[str]:
    """Yield the files in a connector's Kafka client setting, such as `producer.override.ssl.ca.location`."""
    if (prefix := _CLIENT_PREFIX.match(name)) is None:
        return
    setting = name[prefix.end() :]
    values: Mapping[str, object] = {setting: text}
    if setting == "sasl.jaas.config":
        try:
            values = ADMIN[setting].parse(text)
        except ValueError:
            return  # the client rejects it too
    for keyword, value in values.items():
        if _CLIENT_PATH.search(keyword):
            yield from library_path(str(value))
