"""Observes, checks and changes the schemas in the registry and the connectors in Connect. Blocking."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final, get_origin, get_type_hints
from urllib.parse import quote

from ottla._common.backoff import backoff
from ottla._common.urls import redacted
from ottla._config.definition import HIDDEN
from ottla._config.reader import did_you_mean
from ottla._schemas.registry.lookup import Schemas
from ottla.broker.config import TOPIC_KEYS
from ottla.client._environment import is_confidential
from ottla.client.lowlevel import CONSUMER, PRODUCER, Service
from ottla.connect.connector_config import SOURCE_DEAD_LETTERS
from ottla.project.core.state import Connector, Schema
from ottla.project.declared import LOGIN_NAME, LOGIN_PASSWORD
from ottla.project.file import AS_REFERENCE, is_literal_secret

REQUEST_TIMEOUT_S: Final = 100
"""Longer than a worker's own limits for a validation and for a forwarded request."""
LIST_TIMEOUT_S: Final = 20
RETRY_FOR_S: Final = 30
_RETRIED: Final = (409, 503)
"""The workers are rebalancing, or cannot reach the brokers."""
_OVERRIDES: Final = {"producer": PRODUCER, "consumer": CONSUMER, "admin": {**PRODUCER, **CONSUMER}}
_TOPIC_CREATION: Final = ("include", "exclude", "partitions", "replication.factor")
_SIDES: Final = ("key.converter", "value.converter", "header.converter")


class Registry:
    """The schema registry. Methods raise `OSError` if it is unavailable, and `ValueError` for a rejected schema."""

    def __init__(self, service: Service) -> None:
        self._schemas = Schemas(service.url, service.settings)
        self.superseded: list[str] = []
        """The subjects whose latest version is newer than the declared schema, after `observe`."""

    def observe(self, declared: Mapping[str, Schema]) -> dict[str, bool]:
        """Return `Observed.subjects`."""
        found = {}
        for subject, schema in declared.items():
            if (latest_id := self._schemas.latest_id(subject)) is not None:
                found[subject] = False
                with suppress(ValueError):
                    if self._find(subject, schema, register=False) != latest_id:
                        self.superseded.append(subject)
                    found[subject] = True
        return found

    def _find(self, subject: str, schema: Schema, *, register: bool) -> int:
        registry = self._schemas.registry()
        return self._schemas.run(registry.schema_id(subject, schema.text, schema.format, register=register))

    def problems(self, subject: str, schema: Schema) -> Iterator[str]:
        """Yield why the registry would reject a schema. Raise `OSError` if the caller may not register it."""
        with suppress(ValueError):  # the right is checked first, and a malformed schema is never stored
            self._find(subject, replace(schema, format="AVRO", text="{"), register=True)
        if reasons := self._schemas.run(
            self._schemas.registry().incompatibilities(subject, schema.text, schema.format)
        ):
            yield (
                f"{schema.key}: the registry rejects it as a new version of {subject}: {'; '.join(reasons)}. "
                "Keep the fields' types and give new fields a default, or use a new topic"
            )

    def register(self, subject: str, schema: Schema) -> None:
        self._find(subject, schema, register=True)


class Connect:
    """Connect's REST API. Methods raise `OSError` if it is unavailable, and `ValueError` for a rejected request."""

    def __init__(self, service: Service) -> None:
        self._url, self._credentials = service.url.split(",")[0].rstrip("/"), service.credentials()
        self.failed: dict[str, str] = {}
        """The first line of the error of each connector that has failed, after `observe`."""

    def _call(self, method: str, path: str, body: Any = None, *, timeout_s: float = REQUEST_TIMEOUT_S) -> Any:
        deadline_s, delays_ms = time.monotonic() + RETRY_FOR_S, backoff(100, 2_000)
        while True:
            try:
                response = self._credentials.request(method, self._url + path, timeout_s=timeout_s, json=body)
            except OSError as error:
                raise ConnectionError(f"no worker responds at {redacted(self._url)}: {error}") from error
            if response.status_code not in _RETRIED or time.monotonic() > deadline_s:
                break
            time.sleep(next(delays_ms) / 1000)
        try:
            content = response.json()
        except ValueError:
            content = None
        if response.is_success and isinstance(content, dict | list):
            return content
        message = content.get("message") if isinstance(content, dict) else None
        text = f"{redacted(self._url)} responded to {method} {path} with {response.status_code}"
        raise ValueError(f"{text}: {message}" if message else f"{text}, and not as a worker does: check connect.url")

    def observe(self, declared: Mapping[str, Connector]) -> dict[str, Mapping[str, str]]:
        """Return `Observed.connectors`."""
        listed = self._call("GET", "/connectors?expand=info&expand=status", timeout_s=LIST_TIMEOUT_S)
        found = {name: dict(one.get("info", {}).get("config", {})) for name, one in dict(listed).items()}
        for name in declared.keys() & found.keys():
            config = declared[name].config
            if not found[name]:  # the caller may not read it, or it is being deleted
                found[name] = self._call("GET", f"{_path(name)}/config")
            if hidden := {key for key, text in found[name].items() if text == HIDDEN} & config.keys():
                changed = self._call("POST", f"{_path(name)}/config/compare", config)["changed"]
                found[name] |= {key: config[key] for key in hidden.difference(changed)}
            status = listed[name].get("status", {})
            for part in (status.get("connector", {}), *status.get("tasks", ())):
                if part.get("state") == "FAILED":
                    self.failed[name] = part.get("trace", "").partition("\n")[0]
        return dict(found)

    def problems(self, connector: Connector, hide: Callable[[str], str]) -> Iterator[str]:
        """Yield the worker's errors for a connector's settings, without the secrets, and the unknown names."""
        config = connector.config
        if connector.user is not None and not is_confidential(self._url):
            yield f"{connector.key}.user: its password would be sent without TLS: use https in connect.url"
            return
        path = f"/connector-plugins/{quote(config['connector.class'], safe='')}/config/validate"
        keys = {LOGIN_NAME: "STRING", LOGIN_PASSWORD: "PASSWORD", "principal.service.mechanism": "STRING"}
        for one in self._call("PUT", path, config)["configs"]:
            definition, name = one["definition"] or {}, one["value"]["name"]
            if definition.get("group") != "Without effect":
                keys[name] = definition.get("type", "")
            for message in one["value"]["errors"]:
                yield f"{connector.key}: {name}: {hide(message)}"
        keys |= {key.name: key.type.name for key in SOURCE_DEAD_LETTERS}
        for side in _SIDES:
            if any(name.startswith(f"{side}.") for name in config.keys() - keys.keys()):
                keys |= self._converter_keys(side, config)
        for client, table in _OVERRIDES.items():
            keys |= {f"{client}.override.{name}": key.type.name for name, key in table.items()}
        for group in ("default", *config.get("topic.creation.groups", "").split(",")):
            keys |= {f"topic.creation.{group.strip()}.{name}": "" for name in (*_TOPIC_CREATION, *TOPIC_KEYS)}
        for name, text in connector.written.items():
            if keys.get(name) == "PASSWORD" and is_literal_secret(name, text):
                yield f"{connector.key}: {name} is a secret, which must not be in the file: {AS_REFERENCE}"
            elif name not in keys and not _is_unlisted(name, config):
                yield f"{connector.key}: there is no setting {name!r}{did_you_mean(name, keys) or ': remove it'}"

    def _converter_keys(self, side: str, config: Mapping[str, str]) -> dict[str, str]:
        try:
            name = config.get(side) or self._call("GET", "/converters")[side]
            found = self._call("GET", f"/connector-plugins/{quote(name, safe='')}/config")
        except (ValueError, KeyError):  # the worker does not say which converter it is, or has reported it as unknown
            return {name: "" for name in config if name.startswith(f"{side}.")}
        return {f"{side}.{key['name']}": key["type"] for key in found}

    def put(self, name: str, connector: Connector) -> None:
        self._call("PUT", f"{_path(name)}/config", connector.config)


def _path(name: str) -> str:
    return f"/connectors/{quote(name, safe='')}"


def _is_unlisted(name: str, config: Mapping[str, str]) -> bool:
    """Return whether a connector reads or checks a setting, although its validation does not list it."""
    from ottla.connect import plugins

    try:
        kind = plugins.find(config["connector.class"], "source", "sink").load().config_type
    except plugins.UnknownPlugin:  # only the worker needs to have it
        return False
    fields = [field for field, hint in get_type_hints(kind).items() if get_origin(hint) is Mapping]
    return name in getattr(kind, "unsupported", ()) or name.startswith(tuple(f"{f.replace('_', '.')}." for f in fields))
