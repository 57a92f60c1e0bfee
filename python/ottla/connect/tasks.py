"""Generation of task configurations. Blocking: it calls the connector's code."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any, Final

from ottla._config.providers import PROVIDERS, InvalidPlaceholder, fill_in, references
from ottla.connect.access import current, is_host_secret, is_workers_secret
from ottla.connect.api import ConnectError, Connector, SinkTask
from ottla.connect.connection import OwnLogins
from ottla.connect.connector_config import ConnectorKind, read_common
from ottla.connect.paths import client_paths
from ottla.connect.plugins import find
from ottla.connect.settings import ConfigError, InvalidConfig, paths_problem, read_config
from ottla.connect.worker_config import WorkerConfig

_OWN_LOGIN: Final = "refers to the worker's own login or files: give the connector its own password, stored elsewhere"


def resolved(config: Mapping[str, str], worker: Mapping[str, str], values: set[str] | None = None) -> dict[str, str]:
    """Return the configuration with `${file:...}` and the like filled in by the worker's config providers.

    Args:
        config: Its own `config.providers*` settings enable nothing.
        worker: The worker's settings.
        values: Receives what the providers returned, for `secrets.without_provided`.

    Raises:
        InvalidPlaceholder: A reference cannot be filled in.
    """
    providers = {name: text for name, text in worker.items() if name.startswith(PROVIDERS)}
    own = {name: text for name, text in config.items() if not name.startswith(PROVIDERS)}
    found = fill_in(providers, os.environ) | own
    found |= {name: _filled(name, text, worker, values) for name, text in own.items() if "${" in text}
    # These values appear in REST responses as parts of other names, where they cannot be hidden.
    for name in ("name", "transforms", "predicates"):
        if found.get(name) != config.get(name):
            raise InvalidPlaceholder(f"{name} cannot come from a config provider: write its value out")
    return {name: found[name] if name in own else text for name, text in config.items()}


def _filled(name: str, text: str, worker: Mapping[str, str], values: set[str] | None) -> str:
    """Resolve one setting, unless it refers to a secret that is not meant for connectors."""
    access, provided = current(), set[str]()
    providers = {key: value for key, value in worker.items() if key.startswith(PROVIDERS)}
    lists = (value.split(",") for key, value in providers.items() if key.endswith(".param.allowed.paths"))
    granted = [folder.strip() for folders in lists for folder in folders if folder.strip()]
    for path, key in references(text, access.providers):
        if is_workers_secret(path, key):
            raise InvalidPlaceholder(f"{name} {_OWN_LOGIN}")
        if is_host_secret(path, key, granted):
            step = f"add its folder to {PROVIDERS}.NAME.param.allowed.paths if it is meant for connectors"
            raise InvalidPlaceholder(f"{name} refers to a credential of the worker's host: {step}")
    filled = fill_in({name: text} | providers, os.environ, provided)[name]
    if provided and not access.is_operator and any(map(OwnLogins(worker, access.password_files).are_in, provided)):
        raise InvalidPlaceholder(f"{name} {_OWN_LOGIN}")
    if values is not None:
        values |= provided  # only after the checks, because tasks receive these for their redaction
    return filled


def client_path_errors(texts: Mapping[str, str]) -> list[ConfigError]:
    """Return an error for each setting of a Kafka client that names a file which the connector may not use."""
    return [
        ConfigError(name, f"Invalid value for configuration {name}: {problem}")
        for name, text in texts.items()
        if (problem := paths_problem(client_paths, name, text))
    ]


def checked(config: Mapping[str, str], worker: Mapping[str, str], values: set[str] | None = None) -> dict[str, str]:
    """Like `resolved`, but also raise `InvalidConfig` if a Kafka client setting names a forbidden file."""
    texts = resolved(config, worker, values)
    if errors := client_path_errors(texts):
        raise InvalidConfig(errors)
    return texts


def kind_of(connector: type[Connector[Any]]) -> ConnectorKind:
    return "sink" if issubclass(connector.task_type, SinkTask) else "source"


def task_configs(
    config: Mapping[str, str], worker: Mapping[str, str], values: set[str] | None = None
) -> list[dict[str, str]]:
    """Return each task's configuration: the connector's unresolved settings plus the task's settings.

    Exceptions from the connector's code propagate.

    Raises:
        InvalidConfig: A setting is invalid.
        ConfigError: There would be more tasks than the worker allows, or a reference that `config` lacks.
        ConnectError: The connector exceeds `tasks.max`.
    """
    plugin = find(config["connector.class"], "source", "sink")
    connector_type = plugin.load()
    texts = checked(config, worker, values)
    common, errors = read_common(kind_of(connector_type), texts)
    if errors:
        raise InvalidConfig(errors)
    limits = read_config(WorkerConfig, worker)
    limits.check_task_count(common["tasks.max"])
    connector: Connector[Any] = connector_type(read_config(connector_type.config_type, texts))
    made, tasks_max = connector.task_configs(common["tasks.max"]), common["tasks.max"]
    if len(made) > tasks_max and common["tasks.max.enforce"]:
        raise ConnectError(f"the connector generated {len(made)} tasks, and tasks.max is {tasks_max}")
    limits.check_task_count(len(made))
    task_class = plugin.name.removesuffix("Connector") + "Task"
    made = [{k: config[k] if text == texts.get(k) else text for k, text in own.items()} for own in made]
    # Tasks resolve their settings again, and a connector builds them from its submitter's text or its source's names.
    providers = [name.strip() for name in worker.get(PROVIDERS, "").split(",")]
    submitted = {reference for text in config.values() for reference in references(text, providers)}
    for name, text in (setting for own in made for setting in own.items()):
        if not submitted.issuperset(references(text, providers)):
            raise ConfigError(name, f"a task's {name} would become a reference to a config provider: remove its `${{`")
    return [{**config, **own, "task.class": task_class} for own in made]
