"""The registry's settings, named as in Confluent's `schema-registry.properties`."""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from typing import Final

from ottla._config.definition import BOOLEAN, LIST, STRING, ConfigKey, InvalidConfig, by_name, one_of
from ottla._config.reader import below, read
from ottla._config.unenforced import client_tls_errors
from ottla._http.credentials import Credentials
from ottla._http.listener import parse_listener
from ottla._http.origin import AllowedHosts
from ottla._http.security import NAMES, PASSWORD_FILE, PortSecurity, check_port_settings, peer_settings
from ottla._logins import ClusterLogins
from ottla.client.lowlevel import ADMIN, load_client_config
from ottla.registry.changes import LEVELS
from ottla.registry.subjects import DEFAULT_LEVEL, Defaults

log = logging.getLogger("ottla.registry")

_STORE: Final = "kafkastore."
_EXTENSIONS: Final = ("resource.extension.class", "resource.extension.classes", "rest.servlet.initializor.classes")
_KEY_STORE_EXTENSION: Final = "io.confluent.dekregistry.DekRegistryResourceExtension"
"""Confluent's sample file has it. It adds routes, and restricts nothing."""
_SECURED: Final = ("SSL", "SASL_PLAINTEXT", "SASL_SSL")
_LISTENER: Final = "http://127.0.0.1:8081"
_TOPIC: Final = "_schemas"
_LEVEL: Final = "schema.compatibility.level"
_OLD_LEVEL: Final = "avro.compatibility.level"
KEYS: Final = by_name(
    (
        ConfigKey("listeners", STRING, _LISTENER, documentation="The one address to serve, with http or https."),
        ConfigKey("host.name", STRING, documentation="A DNS name to accept in the Host header."),
        ConfigKey(f"{_STORE}bootstrap.servers", LIST, documentation="The addresses of the brokers."),
        ConfigKey(f"{_STORE}topic", STRING, _TOPIC, documentation="The compacted topic that holds the schemas."),
        ConfigKey(
            _LEVEL,
            STRING,
            DEFAULT_LEVEL,
            valid=one_of(*LEVELS, any_case=True),
            aliases=(_OLD_LEVEL,),
            convert=str.upper,
            field="level",
            documentation="The global compatibility level, unless PUT /config has set one.",
        ),
        ConfigKey(
            "schema.validate.new.schemas",
            BOOLEAN,
            "true",
            field="validates_new_schemas",
            documentation="The global validateNewSchemas, unless PUT /config has set it.",
        ),
        ConfigKey(
            "mode.mutability",
            BOOLEAN,
            "true",
            field="is_mode_mutable",
            documentation="Whether requests may change modes.",
        ),
    )
)
_KNOWN: Final = ("config.providers", "ssl.", "listeners.https.")
_UNSUPPORTED: Final = {
    "leader.eligibility": ("false", "every registry may become the writer"),
    "master.eligibility": ("false", "every registry may become the writer"),
    "schema.validate.fields": ("true", "reserved fields are not checked"),
}
"""The values that would restrict changes, each with the reason for its rejection."""


class Settings:
    """Where the registry listens, who may use it, and how it logs in to Kafka. The constructor blocks.

    Args:
        texts: The settings. Those without an effect are named in a warning, or rejected if they protect anything.
        host: Replaces the host of `listeners`.
        port: Replaces the port of `listeners`.
        allowed_hosts: More DNS names for the `Host` header.

    Raises:
        InvalidConfig: A setting is invalid, or other hosts could use the registry without a login.
    """

    def __init__(
        self, texts: Mapping[str, str], host: str | None, port: int | None, allowed_hosts: Sequence[str] = ()
    ) -> None:
        listener, *others = texts.get("listeners", _LISTENER).split(",")
        if others:
            raise InvalidConfig("listeners has several entries, and the registry serves only one: remove the others")
        is_https, own_host, own_port = parse_listener(listener)
        self.host, self.port = own_host if host is None else host, own_port if port is None else port
        for name, (value, reason) in _UNSUPPORTED.items():
            if texts.get(name, "").strip().lower() == value:
                raise InvalidConfig(f"{name}={value} is not supported, because {reason}: remove it")
        if errors := client_tls_errors({name: text for name, text in texts.items() if name.startswith(_STORE)}):
            raise InvalidConfig(errors)
        # Of a key's names, the last one counts. An empty level is Confluent's default for the older name.
        values = read(KEYS, {name: texts[name] for name in sorted(texts) if texts[name].strip()})
        self.defaults = Defaults(**{name: values[name] for name in Defaults._fields if name in values})
        store = below(_STORE, texts)
        self.topic = store.get("topic", _TOPIC)
        self.client = {name: text for name, text in store.items() if name in ADMIN}
        """The settings of the Kafka clients."""
        if servers := store.get("bootstrap.servers"):
            self.client["bootstrap.servers"] = ",".join(part.rpartition("://")[2] for part in servers.split(","))
            protocol = servers.rpartition("://")[0].partition("://")[0].strip().upper()
            is_unset = protocol in _SECURED and "security.protocol" not in self.client
            if is_unset and not load_client_config().brokers(self.client["bootstrap.servers"]).settings:
                text = f"{_STORE}bootstrap.servers has {protocol}://, which does not select the protocol"
                raise InvalidConfig(f"{text}: set {_STORE}security.protocol={protocol}, or remove that prefix")
        logins = ClusterLogins.of(self.client)
        self.security = PortSecurity(texts, https=is_https if "listeners" in texts else None, cluster=logins)
        extensions = {
            name for name in texts if name.endswith(_EXTENSIONS) and texts[name].strip() != _KEY_STORE_EXTENSION
        }
        for name in sorted(extensions):
            text = texts[name]
            is_oauth = text.strip().endswith(".AuthenticationHandler") and self.security.challenges
            if text.strip() and not is_oauth:  # most extensions restrict access
                raise InvalidConfig(f"{name} needs a JVM: remove it, and configure a login such as {PASSWORD_FILE}")
        check_port_settings(texts, has_https=self.security.tls is not None)
        remedy = f"set {PASSWORD_FILE} or another login in the file of --config, or pass --insecure"
        https_remedy = "pass --set ssl.keystore.location=FILE"
        self.security.check_exposure(self.host, service="The registry", remedy=remedy, https_remedy=https_remedy)
        names = [self.host, texts.get("host.name", ""), *allowed_hosts, *self.security.allowed_hosts]
        self.allowed_hosts = AllowedHosts(names, "the registry's --allow-host")
        stores = peer_settings(texts, logins.trust_store if logins else {}) if self.security.tls else {}
        self.credentials = Credentials(stores)
        """For connections to other registries. A forwarded request carries its caller's login."""
        used = {*NAMES, *KEYS, *_UNSUPPORTED, *(_STORE + name for name in self.client)}
        ignored = (name for name in texts.keys() - used if not name.startswith(_KNOWN))
        if names := sorted(name for name in ignored if name not in extensions):
            log.warning("These settings have no effect: %s", ", ".join(names))
