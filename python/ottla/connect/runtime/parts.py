"""The components of a connector, built from its configuration for tasks, previews and replays."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from ottla._common.topics import INTERNAL_TOPICS
from ottla.connect.api import Connector
from ottla.connect.connector_config import ConnectorKind, read_common
from ottla.connect.default_converters import with_default_converters
from ottla.connect.pipeline import Converters, Transforms, own_defaults
from ottla.connect.plugins import find
from ottla.connect.settings import InvalidConfig, read_config
from ottla.connect.tasks import kind_of


@dataclass(frozen=True, slots=True, kw_only=True)
class Parts:
    """A connector's components. `config` is its typed configuration, and `common` has the common settings by key."""

    name: str
    kind: ConnectorKind
    connector: type[Connector[Any]]
    config: Any
    common: Mapping[str, Any]
    transforms: Transforms
    converters: Converters
    config_topic: str = ""
    """The config topic of a distributed worker. It has all connectors' passwords, so no `topics.regex` matches it."""


def _internal_topics(texts: Mapping[str, str], worker: Mapping[str, str]) -> set[str]:
    """Return the topics in which a record would change offsets, statuses or the connectors themselves."""
    defaults = {"config": "connect-configs", "offset": "connect-offsets", "status": "connect-status"}
    own = {worker.get(f"{kind}.storage.topic", name) for kind, name in defaults.items()}
    return {*INTERNAL_TOPICS, *own, texts.get("offsets.storage.topic", "").strip()}


def make_parts(texts: Mapping[str, str], worker: Mapping[str, str]) -> Parts:
    """Build a connector's components.

    Args:
        texts: The configuration, with config provider references resolved.
        worker: The worker's settings, for converters and the names of its topics.

    Raises:
        InvalidConfig: A setting is invalid.
        UnknownPlugin: A class cannot be loaded.
        ValueError: A transform names an undefined predicate.
    """
    connector = find(texts.get("connector.class", ""), "source", "sink").load()
    kind = kind_of(connector)
    common, errors = read_common(kind, texts)
    if errors:
        raise InvalidConfig(errors)
    reserved = _internal_topics(texts, worker) if kind == "source" else None
    config_topic = worker.get("config.storage.topic", "")
    if connector.converter:
        worker = {f"{part}.converter": connector.converter for part in ("key", "value", "header")}
    defaults = own_defaults(texts)
    if not hasattr(connector.config_type, "skipped_operations"):  # a source that lacks the setting rejects it
        defaults.pop("skipped.operations", None)
    config = read_config(connector.config_type, {**defaults, **texts})
    return Parts(
        name=common["name"],
        kind=kind,
        connector=connector,
        config=config,
        common=common,
        transforms=Transforms(texts, reserved),
        converters=Converters(*with_default_converters(texts, worker, config, is_sink=kind == "sink")),
        config_topic=config_topic,
    )
