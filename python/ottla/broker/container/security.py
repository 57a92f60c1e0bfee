"""The TLS and SASL settings that Kafka's images derive from their own variables and from mounted files."""

from __future__ import annotations

import os
import re
import secrets
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from ottla._auth.jaas import (
    KERBEROS_MODULE,
    OAUTH_MODULE,
    PLAIN_MODULE,
    SCRAM_MODULE,
    SCRAM_USER_OPTION,
    file_of_jvm_options,
    logins_in_file,
)
from ottla.broker.config import BrokerConfig
from ottla.broker.config.sources import InvalidSetting
from ottla.broker.container.variables import BITNAMI_PREFIX, Variables
from ottla.broker.security.listener_security import ListenerSecurity, controller_listener_names, protocol_map

SECRETS: Final = "etc/kafka/secrets"
BITNAMI_FOLDERS: Final = ("opt/bitnami/kafka/config", "bitnami/kafka/config")
BITNAMI_JAAS_FILE: Final = "/opt/bitnami/kafka/config/kafka_jaas.conf"
BITNAMI_DEFAULTS: Final = {
    "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
    "sasl.mechanism.inter.broker.protocol": "PLAIN",
    "sasl.mechanism.controller.protocol": "PLAIN",
}
_OF_BITNAMI: Final = (BITNAMI_PREFIX, "KAFKA_CLIENT_PASSWORDS")
_MODULES: Final = {
    "PLAIN": PLAIN_MODULE,
    "SCRAM-SHA-256": SCRAM_MODULE,
    "SCRAM-SHA-512": SCRAM_MODULE,
    "OAUTHBEARER": OAUTH_MODULE,
    "GSSAPI": KERBEROS_MODULE,
}
_NODE_LOGINS: Final = {
    "sasl.mechanism.inter.broker.protocol": ("KAFKA_INTER_BROKER", "user"),
    "sasl.mechanism.controller.protocol": ("KAFKA_CONTROLLER", "controller_user"),
}
"""By the key of a link's mechanism: the prefix of Bitnami's variables for its login, and the default user."""
_NO_DEFAULT: Final = "{} is not set, and Ottla has no default passwords: set it on every node"

Pairs = Iterator[tuple[str, str]]


def security_settings(variables: Variables, settings: Mapping[str, str]) -> dict[str, str]:
    """Return additional settings for the TLS and SASL listeners. None replaces one in `settings`. Blocking.

    Raises:
        InvalidSetting: A file cannot be read, or the variables are incomplete.
    """
    config = BrokerConfig(static=settings)
    try:
        names = [part.partition(":")[0].strip().upper() for part in settings.get("listeners", "").split(",")]
        protocols = protocol_map(config)
        listeners = [
            ListenerSecurity(name=name, protocol=protocols.get(name, ""))
            for name in dict.fromkeys((*names, *controller_listener_names(config)))
        ]
        found: dict[str, str] = {}
        if encrypted := [listener for listener in listeners if listener.has_tls]:
            found |= dict(_secret_files(variables)) or dict(_bitnami_stores(variables, settings))
            if wanted := variables.take("KAFKA_TLS_CLIENT_AUTH"):
                found["ssl.client.auth"] = wanted
            for listener in encrypted:
                if wanted := variables.take(f"KAFKA_TLS_{listener.name}_CLIENT_AUTH"):
                    found[f"listener.name.{listener.name.lower()}.ssl.client.auth"] = wanted
        if with_sasl := [listener for listener in listeners if listener.has_sasl]:
            is_bitnami = any(name.startswith(_OF_BITNAMI) for name in variables.values)
            found |= BITNAMI_DEFAULTS if is_bitnami else {}
            config = BrokerConfig(static={**found, **settings})
            if logins := dict(_jaas_file(variables, with_sasl, config)):
                found |= logins
            elif is_bitnami:
                found |= dict(_bitnami_users(variables, with_sasl, config))
    except ValueError as error:  # includes an invalid listener or setting
        raise InvalidSetting(str(error)) from error
    return {key: text for key, text in found.items() if key not in settings}


def _secret_files(variables: Variables) -> Pairs:
    """Yield the stores and passwords that Apache's and Confluent's images take from /etc/kafka/secrets."""
    folder = variables.root / SECRETS
    for store in ("keystore", "truststore"):
        if name := variables.take(f"KAFKA_SSL_{store.upper()}_FILENAME"):
            yield f"ssl.{store}.location", str(folder / name)
    for secret in ("keystore", "key", "truststore"):
        if name := variables.take(variable := f"KAFKA_SSL_{secret.upper()}_CREDENTIALS"):
            yield f"ssl.{secret}.password", variables.read(folder / name, variable)


def _bitnami_file(variables: Variables, *names: str) -> Path | None:
    paths = (variables.root / folder / name for folder in BITNAMI_FOLDERS for name in names)
    return next(filter(os.path.exists, paths), None)


def _bitnami_stores(variables: Variables, settings: Mapping[str, str]) -> Pairs:
    suffix = "pem" if variables.values.get("KAFKA_TLS_TYPE", "").strip().upper() == "PEM" else "jks"
    if (store := _bitnami_file(variables, f"certs/kafka.keystore.{suffix}")) is None:
        return
    variables.take("KAFKA_TLS_TYPE")
    if suffix == "jks":
        yield "ssl.keystore.location", str(store)
    elif "ssl.keystore.location" not in settings:
        yield "ssl.keystore.certificate.chain", variables.read(store, "KAFKA_TLS_TYPE")
        yield "ssl.keystore.key", variables.read(store.with_suffix(".key"), "KAFKA_TLS_TYPE")
    mounted = _bitnami_file(variables, f"certs/kafka.truststore.{suffix}")
    if trusted := variables.take("KAFKA_TLS_TRUSTSTORE_FILE") or mounted:
        yield "ssl.truststore.location", str(trusted)
    if password := variables.take("KAFKA_CERTIFICATE_PASSWORD"):
        yield from ((f"ssl.{secret}.password", password) for secret in ("keystore", "key", "truststore"))
    yield "ssl.client.auth", "required"


def _login_key(listener: ListenerSecurity, mechanism: str) -> str:
    return f"listener.name.{listener.name.lower()}.{mechanism.lower()}.sasl.jaas.config"


def _lacking_logins(listener: ListenerSecurity, config: BrokerConfig) -> list[str]:
    """Return the mechanisms that the listener or this node uses on it, and for which no login is configured."""
    key = listener.node_mechanism_key(config)
    own = [config.string(key)] if key is not None and key in config.static else []
    mechanisms = dict.fromkeys((*listener.mechanisms(config), *own))
    return [name for name in mechanisms if name in _MODULES and not listener.text(config, "sasl.jaas.config", name)]


def _jaas_file(variables: Variables, listeners: Sequence[ListenerSecurity], config: BrokerConfig) -> Pairs:
    """Yield the logins in the sections `listener.KafkaServer` and `KafkaServer` of the JVM's JAAS file."""
    options = variables.values.get("KAFKA_OPTS", "")
    path = file_of_jvm_options(options)
    if not path or (path == BITNAMI_JAAS_FILE and any(name.startswith(_OF_BITNAMI) for name in variables.values)):
        path = str(_bitnami_file(variables, "kafka_jaas.conf") or "")  # without one, its variables define the users
    if not path or not any(_lacking_logins(listener, config) for listener in listeners):
        return  # the images require the option even if no listener needs the file
    text = variables.read(Path(path), "KAFKA_OPTS")
    if len(options.split()) == 1 and file_of_jvm_options(options):
        variables.take("KAFKA_OPTS")
    for listener in listeners:
        logins = logins_in_file(text, f"{listener.name.lower()}.KafkaServer") or logins_in_file(text, "KafkaServer")
        for mechanism in _lacking_logins(listener, config):
            for login in [login for login in logins if login.split()[0] == _MODULES[mechanism]][:1]:
                yield _login_key(listener, mechanism), login


def _bitnami_users(variables: Variables, listeners: Sequence[ListenerSecurity], config: BrokerConfig) -> Pairs:
    """Yield logins for Bitnami's users. Its default passwords are public, so they do not apply."""
    passwords = re.findall(r"[^,;\s]+", variables.take("KAFKA_CLIENT_PASSWORDS"))
    names = re.findall(r"[^,;\s]+", variables.take("KAFKA_CLIENT_USERS")) or ["user"][: len(passwords)]
    if len(names) != len(passwords):
        raise InvalidSetting("KAFKA_CLIENT_PASSWORDS must have one password for each name in KAFKA_CLIENT_USERS")
    has_node_password = any(name.startswith("KAFKA_INTER_BROKER_PASSWORD") for name in variables.values)
    for listener in listeners:
        key = listener.node_mechanism_key(config)
        is_controller = listener.name in controller_listener_names(config)
        users = {} if is_controller else dict(zip(names, passwords, strict=True))
        lacking = [m for m in _lacking_logins(listener, config) if _MODULES[m] in (PLAIN_MODULE, SCRAM_MODULE)]
        if not (users or is_controller or has_node_password) and set(listener.mechanisms(config)) <= set(lacking):
            raise InvalidSetting(_NO_DEFAULT.format("KAFKA_CLIENT_PASSWORDS"))
        for mechanism in lacking:
            options: dict[str, str] = {}
            accepted = users
            if key is not None and config.string(key) == mechanism:
                user, password = _node_login(variables, key, config, users)
                options, accepted = {"username": user, "password": password}, users | {user: password}
            prefix = "user_" if mechanism == "PLAIN" else SCRAM_USER_OPTION
            options |= {prefix + user: password for user, password in accepted.items()}
            words = "".join(f" {_quoted(name)}={_quoted(value)}" for name, value in options.items())
            yield _login_key(listener, mechanism), f"{_MODULES[mechanism]} required{words};"


def _node_login(variables: Variables, key: str, config: BrokerConfig, users: Mapping[str, str]) -> tuple[str, str]:
    """Return the user and the password with which nodes log in to each other."""
    prefix, default_user = _NODE_LOGINS[key]
    user = variables.take(f"{prefix}_USER") or default_user
    if password := variables.take(f"{prefix}_PASSWORD") or users.get(user):
        return user, password
    if len(config.names("controller.quorum.voters")) > 1 or len(config.names("process.roles")) == 1:
        raise InvalidSetting(_NO_DEFAULT.format(f"{prefix}_PASSWORD"))
    return user, secrets.token_urlsafe()  # a single node logs in to no other


def _quoted(text: str) -> str:
    return '"' + re.sub(r'(["\\])', r"\\\1", text) + '"'
