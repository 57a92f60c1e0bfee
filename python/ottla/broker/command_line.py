"""The options of a broker in the foreground, for `ottla serve` and `python -m ottla.broker`."""

from __future__ import annotations

import argparse
import os
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final, NoReturn

from ottla.broker.config import InvalidConfig
from ottla.broker.config.endpoints import Endpoint, InvalidEndpoint, parse_endpoints
from ottla.broker.config.sources import CLIENT_FILE, InvalidSetting, load_settings

HOST_DEFAULT: Final = "127.0.0.1"
PORT_DEFAULT: Final = 9092
DATA_DIR_DEFAULT: Final = "./ottla-data"


class Unclear(ValueError):
    """Options that have to be explained to somebody: unknown, malformed, or a wish for help."""


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        raise Unclear(message)


def settings_of(
    *,
    host: str | None,
    port: int | None,
    data_dir: str | None,
    config: Path | None,
    assignments: Iterable[str],
    secure: bool = False,
    node_id: int | None = None,
    roles: str | None = None,
    controller_port: int | None = None,
    quorum_voters: str | None = None,
) -> dict[str, str]:
    """Return a broker's settings by Kafka's keys; later ones win: the file, the environment, assignments, the options.

    With `secure` they include TLS, a login and ACLs, and the key `CLIENT_FILE`.
    Raises: OSError (the file), InvalidSetting.
    """
    settings = load_settings(file=config, environment=os.environ, assignments=assignments)
    if data_dir == "":  # a variable of the shell that is not set
        raise InvalidSetting("--data-dir is empty")
    if data_dir is not None:
        settings["log.dirs"] = data_dir
    elif "log.dirs" not in settings and "log.dir" not in settings:
        settings["log.dirs"] = DATA_DIR_DEFAULT
    for key, value in (("node.id", node_id), ("process.roles", roles), ("controller.quorum.voters", quorum_voters)):
        if value is not None:
            settings[key] = str(value)
    is_broker = "broker" in settings.get("process.roles", "broker")
    if is_broker and (host is not None or port is not None or "listeners" not in settings):
        settings["listeners"] = _listeners(settings, host, port)
    if controller_port is None and (host or (not is_broker and "listeners" not in settings)):
        own = [e for e in _parsed(settings) if e.name in _controller_names(settings)]
        if not own and not is_broker:  # `roles.membership` gives a broker's controller the host of its clients
            controller_port = _voter_port(settings)
        elif len(own) == 1 and own[0].name == _controller_names(settings)[0] and own[0].host in ("0.0.0.0", "::"):
            controller_port = own[0].port
    if controller_port is not None:
        settings["listeners"] = _with_controller(settings, host, controller_port)
    for key in ("listeners", "ottla.http.listeners"):
        if host and key in settings:  # an empty host would mean every address
            settings[key] = settings[key].replace("://:", f"://[{host}]:" if ":" in host else f"://{host}:")
    return _secured(settings) if secure else settings


def _secured(settings: Mapping[str, str]) -> dict[str, str]:
    """Raises: OSError, InvalidSetting."""
    from ottla.broker.security.secured import secure

    try:
        secured, file = secure(settings)
    except InvalidConfig as error:
        raise InvalidSetting(str(error)) from error
    return secured | {CLIENT_FILE: str(file)}


def _voter_port(settings: Mapping[str, str]) -> int | None:
    """This node's port in `controller.quorum.voters`; None if it is not there."""
    node_id = settings.get("node.id", settings.get("broker.id", "1")).strip()
    for voter in settings.get("controller.quorum.voters", "").split(","):
        port = voter.rpartition(":")[2].strip()
        if voter.partition("@")[0].strip() == node_id and port.isdecimal():
            return int(port)
    return None


def _controller_names(settings: Mapping[str, str]) -> list[str]:
    return settings.get("controller.listener.names", "CONTROLLER").upper().replace(" ", "").split(",")


def _with_controller(settings: Mapping[str, str], host: str | None, port: int) -> str:
    """The configured listeners with that of the controller at this port. Raises: InvalidSetting."""
    names = _controller_names(settings)
    others = [e for e in _parsed(settings) if e.name not in names]
    return ",".join(map(str, (*others, Endpoint(name=names[0], host=host or HOST_DEFAULT, port=port))))


def _parsed(settings: Mapping[str, str]) -> list[Endpoint]:
    try:
        return list(parse_endpoints(settings.get("listeners", "")))
    except InvalidEndpoint as error:
        raise InvalidSetting(f"listeners: {error}") from error


def _listeners(settings: Mapping[str, str], host: str | None, port: int | None) -> str:
    """The configured listeners, the first one for clients at another address: it keeps its name and so its protocol.

    Raises: InvalidSetting.
    """
    listeners = _parsed(settings)
    of_controllers = _controller_names(settings)
    at = next((i for i, listener in enumerate(listeners) if listener.name not in of_controllers), len(listeners))
    before = listeners[at] if at < len(listeners) else Endpoint(name="PLAINTEXT", host=HOST_DEFAULT, port=PORT_DEFAULT)
    listeners[at : at + 1] = [
        Endpoint(name=before.name, host=host or before.host, port=before.port if port is None else port)
    ]
    return ",".join(map(str, listeners))


def parse(arguments: Sequence[str]) -> dict[str, str]:
    """Return the settings that plain options give. Raises: Unclear."""
    parser = _Parser(add_help=False, allow_abbrev=False)
    parser.add_argument("--host")
    parser.add_argument("--port", "-p", type=int)
    parser.add_argument("--data-dir", "-d")
    parser.add_argument("--config", type=Path)
    parser.add_argument("--set", action="append", default=[])
    parser.add_argument("--secure", action="store_true")
    parser.add_argument("--node-id", type=int)
    parser.add_argument("--roles")
    parser.add_argument("--controller-port", type=int)
    parser.add_argument("--quorum-voters")
    found = parser.parse_args(arguments)
    try:
        return settings_of(
            host=found.host,
            port=found.port,
            data_dir=found.data_dir,
            config=found.config,
            assignments=found.set,
            secure=found.secure,
            node_id=found.node_id,
            roles=found.roles,
            controller_port=found.controller_port,
            quorum_voters=found.quorum_voters,
        )
    except (OSError, InvalidSetting) as error:
        raise Unclear(str(error)) from error
