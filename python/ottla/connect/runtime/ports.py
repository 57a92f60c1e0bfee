"""The listeners of a worker's REST API."""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import trio
from starlette.types import ASGIApp

from ottla._config.unenforced import client_tls_errors
from ottla._http.credentials import Credentials
from ottla._http.listener import listen, parse_listener
from ottla._http.origin import AllowedHosts
from ottla._http.security import PASSWORD_FILE, PortSecurity, check_port_settings, peer_settings
from ottla._http.server import serve
from ottla._logins import ClusterLogins
from ottla.connect.runtime.rest import BODY_BYTES_MAX
from ottla.connect.settings import ConfigError, InvalidConfig
from ottla.connect.worker_config import Worker

DEFAULT_LISTENER: Final = "http://127.0.0.1:8083"
_REMEDY: Final = f"set {PASSWORD_FILE} or another login in the worker's settings, or pass --insecure"
_HTTPS_REMEDY: Final = "set listeners=https://HOST:PORT and listeners.https.ssl.keystore.location=FILE"


def _check_settings(settings: Worker, *, has_https: bool) -> None:
    """Raise `InvalidConfig` for a security setting that neither the ports nor the Kafka clients would enforce."""
    texts, clients = settings.texts, ("producer.", "consumer.", "admin.")
    is_for_kafka = texts.get("security.protocol", "").strip().upper().endswith("SSL")
    of_kafka = {name: text for name, text in texts.items() if name.startswith(clients + ("ssl.",) * is_for_kafka)}
    if errors := client_tls_errors(of_kafka):
        raise InvalidConfig(errors)
    others = {name: text for name, text in texts.items() if name not in of_kafka or name == "admin.listeners"}
    check_port_settings(others, has_https=has_https)


class RestPorts:
    """The entries of `listeners`, each with its security. The constructor reads key stores and passwords.

    Attributes:
        credentials: The key stores with which the worker forwards requests to other workers.

    Raises:
        InvalidConfig: A setting is invalid, or other hosts could use a listener without a login.
    """

    def __init__(self, settings: Worker) -> None:
        config, texts = settings.config, settings.texts
        listeners = [parse_listener(text) for text in config.listeners if "listeners" in texts]
        listeners = listeners or [parse_listener(DEFAULT_LISTENER)]
        has_https = any(is_https for is_https, _, _ in listeners)
        _check_settings(settings, has_https=has_https)
        plain = {name: text for name, text in texts.items() if not name.startswith(("ssl.", "listeners.https."))}
        if not has_https:
            plain = dict(texts)  # `PortSecurity` then rejects an `ssl.client.auth` that would have no effect
        logins = ClusterLogins.of(settings.own_settings())
        self._ports = [
            (host, port, PortSecurity(texts if is_https else plain, https=is_https, cluster=logins))
            for is_https, host, port in listeners
        ]
        for host, _, security in self._ports:
            security.check_exposure(host, service="The worker", remedy=_REMEDY, https_remedy=_HTTPS_REMEDY)
        if scheme := (config.rest_advertised_listener or "").lower():
            self._ports.sort(key=lambda entry: entry[2].scheme != scheme)
            if self._ports[0][2].scheme != scheme:
                text = f"rest.advertised.listener is {scheme}, and listeners has no such entry: add one"
                raise InvalidConfig([ConfigError("rest.advertised.listener", text)])
        self.credentials = Credentials(peer_settings(texts, logins.trust_store if logins else {}) if has_https else {})
        self.password_files = [os.path.abspath(file) for _, _, port in self._ports if (file := port.password_file)]
        names = [*(host for _, host, _ in listeners), config.rest_advertised_host_name or "", *config.allowed_hosts]
        self._hosts = AllowedHosts(names, "the worker's ottla.allowed.hosts")

    async def start(self, app: ASGIApp, nursery: trio.Nursery, *, until: Callable[[], Awaitable[None]]) -> str:
        """Serve on all listeners, and return the URL of the one that is advertised. Raises `OSError`."""
        launch = partial(serve, app, allowed_hosts=self._hosts, max_body_bytes=BODY_BYTES_MAX, until=until)
        urls: list[str] = [
            await nursery.start(partial(launch, security=security), listen(host, port, setting="--port or listeners"))
            for host, port, security in self._ports
        ]
        return urls[0]
