"""Turns the variables and mounted files of Kafka's container images into settings. See docs/deployment.md."""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path
from typing import Final

from ottla._auth.jaas import SASL_MECHANISMS
from ottla._common.platform import is_mount_point
from ottla._config.properties import InvalidProperties, parse_properties
from ottla.broker.config import BROKER_KEYS, BrokerConfig, InvalidConfig
from ottla.broker.config.effective import listener_key
from ottla.broker.config.protection import check_misplaced
from ottla.broker.config.sources import InvalidSetting, load_settings
from ottla.broker.container.security import security_settings
from ottla.broker.container.topics import SEPARATOR, TOPICS, wanted_topics
from ottla.broker.container.variables import BITNAMI_PREFIX, PREFIX, Variables, key_of

CLUSTER_ID_VARIABLES: Final = ("CLUSTER_ID", "KAFKA_CLUSTER_ID", "KAFKA_KRAFT_CLUSTER_ID")
MOUNTED_FILES: Final = ("mnt/shared/config/server.properties", "bitnami/kafka/config/server.properties")
VOLUME: Final = "var/lib/kafka/data"
"""The volume of Ottla's image, and of Apache's and Confluent's."""
OTHER_VOLUMES: Final = {
    "bitnami/kafka/data": ("bitnami", "bitnami/kafka", "bitnami/kafka/data"),
    "kafka/data": ("kafka", "kafka/data"),
    "tmp/kraft-combined-logs": ("tmp/kraft-combined-logs",),
    "tmp/kafka-logs": ("tmp/kafka-logs",),
}
"""The other default data directories of the images, each with the places where compose files mount a volume for it."""
_NEVER_EMPTY: Final = ("listeners", "advertised.listeners", "log.dirs", "log.dir", "process.roles")
_REPLICA_COUNTS: Final = ("default.replication.factor", "offsets.topic.replication.factor", "min.insync.replicas")
_LISTENER_PREFIX: Final = "listener.name."


def load_container_settings(
    *, file: Path | None, environment: Mapping[str, str], assignments: Iterable[str], root: Path = Path("/")
) -> tuple[dict[str, str], list[str]]:
    """Return the settings as `load_settings` does, and the names of the images' variables that have no effect.

    `KAFKA_*` overrides the file, `KAFKA_CFG_*` overrides `KAFKA_*`, and Ottla's own sources override both. Blocking.

    Raises:
        OSError: The file cannot be read.
        InvalidSetting: A variable is malformed, or names a file that cannot be read.
    """
    variables = Variables(environment, root)
    file = file or next((root / path for path in MOUNTED_FILES if os.path.exists(root / path)), None)
    settings = load_settings(
        file=file,
        environment=environment,
        assignments=assignments,
        overlay=lambda of_file: _direct_settings(variables, of_file),
    )
    settings = _older_settings(variables, settings) | settings
    try:
        wanted_topics(environment)
    except InvalidConfig as error:
        raise InvalidSetting(str(error)) from error
    variables.unused -= {TOPICS, SEPARATOR}
    if "listeners" not in settings and "advertised.listeners" in settings:
        settings["listeners"] = re.sub(r"://(\[[^]]*\]|[^:,]*):", "://:", settings["advertised.listeners"])
    if "controller.quorum.voters" not in settings and (initial := variables.take("KAFKA_INITIAL_CONTROLLERS")):
        # Each entry is id@host:port:directory. Ottla records a voter's directory id when it first connects.
        settings["controller.quorum.voters"] = ",".join(entry.rpartition(":")[0] for entry in initial.split(","))
    _check_zookeeper(variables, settings)
    if "log.dirs" not in settings and "log.dir" not in settings and (directory := _data_directory(root)):
        settings["log.dirs"] = str(directory)
    settings |= security_settings(variables, settings)
    _check_misspelt(variables)
    return settings, sorted(variables.unused)


def _direct_settings(variables: Variables, of_file: Mapping[str, str]) -> dict[str, str]:
    """Return the settings that a variable names directly."""
    names = [name for name in variables.values if name.startswith(PREFIX)]
    names.sort(key=lambda name: name.startswith(BITNAMI_PREFIX))
    keys = {name: key_of(name) for name in names}
    listeners = _listener_names({**of_file, **{key: variables.values[name] for name, key in keys.items()}})
    settings: dict[str, str] = {}
    sources: dict[str, str] = {}
    for name, spelled in keys.items():
        key = _with_listener_name(spelled, listeners)
        if BrokerConfig(static={key: ""}).unknown():
            continue
        text = _as_property(name, variables.values[name])
        if command := re.search(r"_\{\w+_COMMAND\}", text):
            raise InvalidSetting(f"{name} has {command[0]}, but this image runs no such command: write its result")
        if (key, text) != ("broker.id", "-1") and (text or _may_be_empty(key)):  # -1 let ZooKeeper choose the id
            settings[key], sources[key] = text, name
    for name in CLUSTER_ID_VARIABLES:
        if text := variables.values.get(name, "").strip():
            if settings.setdefault("ottla.cluster.id", text) != text:
                raise InvalidSetting(f"{name} is {text}, but another variable has a different cluster id: remove one")
            variables.unused.remove(name)
    variables.unused -= {name for key, name in sources.items() if _has_effect(key, settings[key])}
    return settings


def _older_settings(variables: Variables, settings: Mapping[str, str]) -> dict[str, str]:
    """Return the settings for Debezium's variables, and for the address settings that Kafka 3.0 removed."""

    def take(name: str) -> str:
        return next(filter(None, (variables.take(prefix + name) for prefix in (BITNAMI_PREFIX, PREFIX, ""))), "")

    found = {}
    if settings.keys().isdisjoint(("node.id", "broker.id")) and (
        node_id := variables.take("NODE_ID") or variables.take("BROKER_ID")
    ):
        found["node.id"] = node_id
    if "process.roles" not in settings and (role := variables.take("NODE_ROLE")):
        found["process.roles"] = role.replace("combined", "broker,controller")
    if "advertised.listeners" in settings:
        return found
    # Kubernetes sets KAFKA_PORT to a URL if there is a service named `kafka`.
    port = variables.take("KAFKA_PORT") if variables.values.get("KAFKA_PORT", "").isdecimal() else ""
    if host := take("ADVERTISED_HOST_NAME"):
        found["advertised.listeners"] = f"PLAINTEXT://{host}:{take('ADVERTISED_PORT') or port or 9092}"
    if host or port:
        found["listeners"] = f"PLAINTEXT://:{port or 9092}"
    return found


def _check_misspelt(variables: Variables) -> None:
    """Raise `InvalidSetting` for an unused variable that resembles a restriction of access."""
    for name in sorted(variables.unused):
        config = BrokerConfig(static={key_of(name): variables.values[name]})
        if config.unknown() and not name.startswith("KAFKA_TLS_"):  # Bitnami's are valid without a TLS listener
            try:
                check_misplaced(config)
            except InvalidConfig as error:
                raise InvalidSetting(f"{name}: {error}") from error


def _check_zookeeper(variables: Variables, settings: Mapping[str, str]) -> None:
    """Raise `InvalidSetting` for a broker that needs others, and would find them through ZooKeeper.

    Each would form a separate cluster, over which a client with all their addresses would scatter its records.
    """
    if (name := variables.zookeeper) and "controller.quorum.voters" not in settings:
        for key in _REPLICA_COUNTS:
            if (count := settings.get(key, "").strip()).isdecimal() and int(count) > 1:
                raise InvalidSetting(
                    f"{key}={count} needs several brokers, which cannot find each other through {name}: "
                    "give each one KAFKA_CONTROLLER_QUORUM_VOTERS=id@host:port,... with all of them"
                )


def _as_property(name: str, text: str) -> str:
    """Interpret a value as the images do, which write it into a properties file: escapes and continuation lines."""
    try:
        return parse_properties("value=" + re.sub(r"(?<!\\)\n", r"\\n", text.strip()))["value"]
    except InvalidProperties as error:
        raise InvalidSetting(f"{name}: {error}") from None


def _may_be_empty(key: str) -> bool:
    """Return whether "" is a value of this key. Otherwise it is an unset variable that a compose file passes on."""
    try:
        BrokerConfig.load({key: ""})
    except InvalidConfig:
        return False
    return key not in _NEVER_EMPTY


def _has_effect(key: str, text: str) -> bool:
    try:
        return not BrokerConfig(static={key: text}).without_effect()
    except InvalidConfig:  # the startup reports it
        return True


def _listener_names(settings: Mapping[str, str]) -> set[str]:
    lists = ("listeners", "advertised.listeners", "listener.security.protocol.map", "controller.listener.names")
    return {part.partition(":")[0].strip().lower() for key in lists for part in settings.get(key, "").split(",")} - {""}


def _with_listener_name(key: str, listeners: Collection[str]) -> str:
    """Restore the underscores and dashes in the listener and the mechanism of a `listener.name.` key.

    The images disagree on how to spell them, and a misspelt key would leave a listener without its security settings.
    """

    def flat(text: str) -> str:
        return re.sub(r"[._-]+", ".", text)

    if key.startswith(_LISTENER_PREFIX):
        for listener in sorted(listeners, key=len, reverse=True):
            for mechanism in ("", *(f"{name.lower()}." for name in SASL_MECHANISMS)):
                prefix = f"{_LISTENER_PREFIX}{listener}.{mechanism}"
                if flat(key).startswith(flat(prefix)) and (rest := flat(key)[len(flat(prefix)) :]) in BROKER_KEYS:
                    return prefix + rest if listener_key(prefix + rest) else key
    return key


def _data_directory(root: Path) -> Path | None:
    """Return the default data directory that is on a volume; None outside a container."""
    for directory, mount_points in OTHER_VOLUMES.items():
        if any(is_mount_point(root / point) for point in mount_points):
            return root / directory
    return root / VOLUME if os.path.isdir(root / VOLUME) else None
