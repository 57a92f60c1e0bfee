"""The options of `ottla serve` and `python -m ottla.broker`, and the settings that they stand for."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from ottla._common.arguments import UsageError, split_arguments
from ottla.broker.config import InvalidConfig
from ottla.broker.config.endpoints import Endpoint, InvalidEndpoint, parse_endpoints
from ottla.broker.config.sources import CLIENT_FILE, UNUSED_VARIABLES, InvalidSetting, load_settings

HOST_DEFAULT: Final = "127.0.0.1"
PORT_DEFAULT: Final = 9092
DATA_DIR_DEFAULT: Final = "./ottla-data"


class Option(NamedTuple):
    """A command-line option. A `bool` is a flag, and a `list[str]` collects the values of a repeatable option."""

    spellings: tuple[str, ...]
    type: Any
    help: str
    metavar: str | None = None


OPTIONS: Final[Mapping[str, Option]] = {
    "host": Option(("--host",), str, f"Address to listen on; 0.0.0.0 for all interfaces. Default: {HOST_DEFAULT}."),
    "port": Option(("--port",), int, f"Port for clients; 0 picks a free port. Default: {PORT_DEFAULT}."),
    "data_dir": Option(("--data-dir", "-d"), str, f"Data directory (log.dirs). Default: {DATA_DIR_DEFAULT}."),
    "config": Option(("--config",), Path, "A Kafka server.properties file."),
    "assignments": Option(("--set",), list[str], "Set a broker configuration. Repeatable.", "KEY=VALUE"),
    "node_id": Option(("--node-id",), int, "This node's id in its cluster (node.id)."),
    "roles": Option(("--roles",), str, "broker, controller or broker,controller (process.roles)."),
    "controller_port": Option(("--controller-port",), int, "Port of this node's controller listener."),
    "quorum_voters": Option(("--quorum-voters",), str, "All controllers of the cluster.", "ID@HOST:PORT,..."),
    "secure": Option(("--secure",), bool, "Enable TLS, an admin user and ACLs, and write a file of client settings."),
    "kafka_env": Option(("--kafka-env",), bool, "Read KAFKA_* and KAFKA_CFG_* variables, as Kafka's images do."),
}
"""The options, by their keyword in `settings_of`. `ottla.cli.serve` builds its Typer command from this table."""


def settings_of(
    *,
    host: str | None = None,
    port: int | None = None,
    data_dir: str | None = None,
    config: Path | None = None,
    assignments: Iterable[str] | None = None,
    secure: bool = False,
    kafka_env: bool = False,
    node_id: int | None = None,
    roles: str | None = None,
    controller_port: int | None = None,
    quorum_voters: str | None = None,
) -> dict[str, str]:
    """Return a broker's settings by Kafka's keys.

    The sources, in increasing precedence: the file, the environment, `assignments` and the other options. With
    `secure`, the settings include TLS, authentication, ACLs and the key `CLIENT_FILE`. With `kafka_env`, they include
    those of Kafka's container images, and the key `UNUSED_VARIABLES`.

    Raises:
        OSError: A file cannot be read or written.
        InvalidSetting: A setting or an option is malformed.
    """
    if kafka_env:
        from ottla.broker.container.environment import load_container_settings

        settings, unused = load_container_settings(file=config, environment=os.environ, assignments=assignments or ())
        settings[UNUSED_VARIABLES] = ", ".join(unused)
    else:
        settings = load_settings(file=config, environment=os.environ, assignments=assignments or ())
    if data_dir == "":  # probably an unset shell variable
        raise InvalidSetting("--data-dir is empty")
    if data_dir is not None:
        settings["log.dirs"] = data_dir
    elif "log.dirs" not in settings and "log.dir" not in settings:
        settings["log.dirs"] = DATA_DIR_DEFAULT
    for key, value in (("node.id", node_id), ("process.roles", roles), ("controller.quorum.voters", quorum_voters)):
        if value is not None:
            settings[key] = str(value)
    is_broker = "broker" in settings.get("process.roles", "broker")
    if kafka_env and is_broker and "listeners" not in settings:
        settings["listeners"] = f"PLAINTEXT://:{PORT_DEFAULT}"
        # Among other containers, the broker advertises its host's name, as Kafka does.
        is_alone = "controller.quorum.voters" not in settings and "ZOOKEEPER_CONNECT" not in settings[UNUSED_VARIABLES]
        if host is None and is_alone:  # for `docker run -p 9092:9092`
            settings["advertised.listeners"] = f"PLAINTEXT://localhost:{PORT_DEFAULT if port is None else port}"
    if is_broker and (host is not None or port is not None or "listeners" not in settings):
        settings["listeners"] = _listeners(settings, host, port)
    # On a combined node, `roles.membership` binds the controller listener to the client listener's host.
    if controller_port is None and not is_broker and (host or "listeners" not in settings):
        has_listener = any(e.name in _controller_names(settings) for e in _parsed(settings))
        controller_port = None if has_listener else _voter_port(settings)
    if controller_port is not None:
        settings["listeners"] = _with_controller(settings, host, controller_port)
    # Remove wildcard addresses from controller listeners, so that the loop below binds them to `host`.
    if host and "listeners" in settings:
        names = "|".join(map(re.escape, _controller_names(settings)))
        settings["listeners"] = re.sub(rf"(?i)\b({names})://(0\.0\.0\.0|\[::\]):", r"\1://:", settings["listeners"])
    # An empty host would mean all interfaces. Without `host`, only `listeners` keeps that meaning, as in Kafka.
    for key, bound in (("listeners", host), ("ottla.http.listeners", host or HOST_DEFAULT)):
        if bound and key in settings:
            settings[key] = settings[key].replace("://:", f"://[{bound}]:" if ":" in bound else f"://{bound}:")
    return _secured(settings) if secure else settings


def _secured(settings: Mapping[str, str]) -> dict[str, str]:
    from ottla.broker.security.secured import secure

    try:
        secured, file = secure(settings)
    except InvalidConfig as error:
        raise InvalidSetting(str(error)) from error
    return secured | {CLIENT_FILE: str(file)}


def _voter_port(settings: Mapping[str, str]) -> int | None:
    """Return this node's port in `controller.quorum.voters`, or None if the node is not listed."""
    node_id = settings.get("node.id", settings.get("broker.id", "1")).strip()
    for voter in settings.get("controller.quorum.voters", "").split(","):
        port = voter.rpartition(":")[2].strip()
        if voter.partition("@")[0].strip() == node_id and port.isdecimal():
            return int(port)
    return None


def _controller_names(settings: Mapping[str, str]) -> list[str]:
    return settings.get("controller.listener.names", "CONTROLLER").upper().replace(" ", "").split(",")


def _with_controller(settings: Mapping[str, str], host: str | None, port: int) -> str:
    """Return the configured listeners, with the controller listener on this port."""
    names = _controller_names(settings)
    others = [e for e in _parsed(settings) if e.name not in names]
    return ",".join(map(str, (*others, Endpoint(name=names[0], host=host or HOST_DEFAULT, port=port))))


def _parsed(settings: Mapping[str, str]) -> list[Endpoint]:
    try:
        return list(parse_endpoints(settings.get("listeners", "")))
    except InvalidEndpoint as error:
        raise InvalidSetting(f"listeners: {error}") from error


def _listeners(settings: Mapping[str, str], host: str | None, port: int | None) -> str:
    """Return the configured listeners, with `host` and `port` applied to the first client listener.

    That listener keeps its name, and therefore its security protocol.
    """
    listeners = _parsed(settings)
    controller_names = _controller_names(settings)
    at = next((i for i, listener in enumerate(listeners) if listener.name not in controller_names), len(listeners))
    before = listeners[at] if at < len(listeners) else Endpoint(name="PLAINTEXT", host=HOST_DEFAULT, port=PORT_DEFAULT)
    listeners[at : at + 1] = [
        Endpoint(name=before.name, host=host or before.host, port=before.port if port is None else port)
    ]
    return ",".join(map(str, listeners))


def parse(arguments: Sequence[str]) -> dict[str, str]:
    """Return the settings for a command line, without importing Typer.

    Raises:
        UsageError: The command line is invalid, or requests help.
    """
    names = {spelling: name for name, option in OPTIONS.items() for spelling in option.spellings}
    words = [word[:2] + word[3:] if word[:3] in ("-p=", "-d=") else word for word in arguments]
    options, positional = split_arguments(words, {s: OPTIONS[name].type is not bool for s, name in names.items()})
    if positional:
        raise UsageError(f"unexpected argument {positional[0]!r}")
    values: dict[str, Any] = {}
    for spelling, text in options:
        name, kind = names[spelling], OPTIONS[names[spelling]].type
        try:
            values[name] = [*values.get(name, ()), text] if kind == list[str] else kind is bool or kind(text)
        except ValueError:
            raise UsageError(f"{spelling} requires an integer, not {text!r}") from None
    try:
        return settings_of(**values)
    except (OSError, InvalidSetting) as error:
        raise UsageError(str(error)) from error
