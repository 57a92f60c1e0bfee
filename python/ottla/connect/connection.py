"""What a worker takes from its connection file, and which of its secrets it keeps from connectors.

A worker reads the file once, into its settings. From then on, the code of a connector sees only that connector's own
connection in place of the file: see `Worker.connection`.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final
from urllib.parse import unquote

from ottla._auth.jaas import InvalidLogin, parse_login
from ottla._config.client_file import CONFIG_VARIABLE, CONNECT_PREFIX, REGISTRY_PREFIX, SERVERS_KEY
from ottla._config.properties import decode_properties, parse_properties
from ottla._config.providers import PROVIDERS, references
from ottla._config.reader import below
from ottla._http.passwords import jaas_file_of_environment
from ottla.client.lowlevel import load_client_config

FROM_FILE: Final = "ottla.connection."
"""The prefix under which the worker's settings hold those of the file. `ssl.*` without it may be for its listener."""
REGISTRY_URL: Final = f"{REGISTRY_PREFIX}url"
SECURITY: Final = ("security.", "sasl.", "ssl.", "enable.ssl.")
"""The prefixes of the settings with which a Kafka client logs in and verifies the brokers."""
TRUST: Final = ("ssl.ca.", "ssl.truststore.", "ssl.endpoint.", "enable.ssl.")
_LOGINS: Final = ("sasl.", "ssl.key", "ssl.certificate.", "basic.auth.", "bearer.auth.", "ottla.bearer.")
_KEY_FILES: Final = ("keystore.location", "certificate.location", "key.location", "keytab", "login.config")
_SECRET: Final = re.compile(
    r"(?<!truststore\.)password$|(secret|token|keystore\.key|key\.pem|jaas\.config|user\.info)$"
)
_URL_PASSWORD: Final = re.compile(r"://[^/@:,]*:([^/@]+)@")


def with_connection_file(texts: Mapping[str, str]) -> dict[str, str]:
    """Return a worker's settings with what the connection file has for its brokers and for its registry. Blocking.

    The registry is that of `schema.registry.url`, or else that of the worker's converters, or else the file's.

    Raises:
        InvalidClientConfig, OSError: The file cannot be used.
    """
    file, found = load_client_config(), dict[str, str]()
    servers = texts.get(SERVERS_KEY) or file.default_servers()
    prefixes = (prefix for prefix in ("", "value.converter.", "key.converter.") if texts.get(prefix + REGISTRY_URL))
    own = below(next(prefixes, "") + REGISTRY_PREFIX, texts)
    if (registry := file.registry(own.get("url"), servers=servers)) is not None:
        found |= {REGISTRY_PREFIX + name: text for name, text in {**registry.settings, **own}.items()}
        found[REGISTRY_URL] = registry.url
    if "security.protocol" not in texts and (brokers := file.brokers(servers)).settings:
        found |= {name: text for name, text in file.properties.items() if name.startswith((*SECURITY, CONNECT_PREFIX))}
        servers = brokers.servers
    # No client reads these. They let `OwnLogins` recognize a login of the file that the worker does not use.
    found |= {f"unused.{name}": text for name, text in file.properties.items() if _SECRET.search(name)}
    return {**texts, SERVERS_KEY: servers} | {FROM_FILE + name: text for name, text in found.items()}


def _jaas_options(name: str, text: str) -> Mapping[str, str]:
    with suppress(InvalidLogin):
        return parse_login(text).options if name.endswith("jaas.config") else {}
    return {}


def _passwords(settings: Mapping[str, str]) -> Iterator[str]:
    for name, text in settings.items():
        for password in _URL_PASSWORD.findall(text):
            yield from (password, unquote(password))
        if _SECRET.search(name):
            yield from (text, text.partition(":")[2] if name.endswith("user.info") else "")
            options = _jaas_options(name, text)
            yield from (options.get("password", ""), options.get("clientSecret", ""))


class OwnLogins:
    """Recognizes the worker's passwords by their value, because a start script may have copied them from anywhere.

    Args:
        texts: The worker's settings.
        password_files: The password files of its REST API. The constructor reads them.
    """

    def __init__(self, texts: Mapping[str, str], password_files: Iterable[str] = ()) -> None:
        passwords = set(_passwords(texts))
        for file in password_files:
            with suppress(OSError, ValueError):  # then no user can log in
                lines = parse_properties(decode_properties(Path(file).read_bytes())).values()
                passwords |= {part for line in lines for part in (line, line.partition(",")[0])}
        self._passwords = {text.strip() for text in passwords} - {""}

    def are_in(self, text: str) -> bool:
        """Return whether a value is such a password, or has one in it as a JAAS entry, a URL or a setting does."""
        pattern = r"""(?<![^\s"':=]){}(?![^\s"'@;,&])"""
        return any(one in text and re.search(pattern.format(re.escape(one)), text) for one in self._passwords)


def own_secrets(
    texts: Mapping[str, str], written: Mapping[str, str], password_files: Sequence[str]
) -> tuple[list[str], list[tuple[str, str]]]:
    """Return where the worker's own logins are stored. Blocking.

    Args:
        texts: The worker's settings.
        written: The same, with their references to config providers.
        password_files: The password files of its REST API.

    Returns:
        Whole files, and the path and key of single values. The path of an environment variable is empty.
    """
    files = [text for name, text in texts.items() if name.endswith(_KEY_FILES)]
    files = [os.path.join(file, "tls.key") if os.path.isdir(file) else file for file in files]
    files += [_jaas_options(name, text).get("keyTab", "") for name, text in texts.items()]
    files += [*password_files, jaas_file_of_environment() or ""]
    settings = list(written.items())
    if path := os.environ.get(CONFIG_VARIABLE):
        files.append(path)
        with suppress(OSError, ValueError):  # `with_connection_file` reports it
            settings += parse_properties(decode_properties(Path(path).read_bytes())).items()
    for name, text in texts.items():
        # The folder that `--secure` creates also holds the administrator's password and the nodes' keys.
        if name.endswith(("truststore.location", "ca.location")) and Path(text).parent.joinpath("ca-key.pem").exists():
            files += map(str, Path(text).parent.iterdir())
    providers = [name.strip() for name in texts.get(PROVIDERS, "").split(",")]
    logins = OwnLogins(texts, password_files)
    values = [("", name) for name, text in os.environ.items() if logins.are_in(text)]
    for name, text in settings:
        setting = name.removeprefix(REGISTRY_PREFIX).removeprefix(CONNECT_PREFIX).removeprefix("listeners.https.")
        for place, key in references(text, providers) if setting.startswith(_LOGINS) else ():
            if os.path.isdir(place):
                files.append(os.path.join(place, key))
            else:
                values.append((place and os.path.abspath(place), key))
    return files, values
