"""Validation of connector configurations: the errors of each key, and the definitions that a form needs."""

from __future__ import annotations

import logging
import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

from ottla._config.definition import HIDDEN, ConfigError, ConfigKey, ConfigType, InvalidConfig, Valid, parse_type
from ottla._config.providers import InvalidPlaceholder
from ottla._config.reader import below, read
from ottla._config.unenforced import client_tls_errors
from ottla.connect import plugins
from ottla.connect.access import current
from ottla.connect.api import ConnectError
from ottla.connect.connector_config import ConnectorKind, connector_keys
from ottla.connect.errors import RestError, bad_request
from ottla.connect.pipeline import SIMPLE_HEADERS, names
from ottla.connect.plugin_versions import version_problem
from ottla.connect.plugins import Plugin, UnknownPlugin
from ottla.connect.secrets import masked, scrubbed, without_provided
from ottla.connect.settings import keys_of, parsed_by, read_config, rejections, to_text
from ottla.connect.subscription import Subscription
from ottla.connect.tasks import client_path_errors, kind_of, resolved
from ottla.connect.worker_config import Worker, WorkerConfig

Json = dict[str, Any]
_IMPORTANCE: Final = {"HIGH": 0, "MEDIUM": 1, "LOW": 2}
_CONVERTERS: Final[Mapping[str, plugins.Kind]] = {
    "key.converter": "converter",
    "value.converter": "converter",
    "header.converter": "header_converter",
}
NO_EFFECT: Final = "Without effect"
"""The group of the keys that validation warns of. Kafka's response has no field for warnings."""
_OPEN_PREFIXES: Final = re.compile(
    r"(transforms|predicates|topic\.creation|(key|value|header)\.converter|(producer|consumer|admin)\.override)\."
    r"|principal\.service\.(name|password|mechanism)$|errors\.deadletterqueue\.(topic\.name|topic\.replication\.factor|context\.headers\.enable)$"
)
CONVERTER_TYPE: Final = ConfigKey(
    "converter.type",
    ConfigType.STRING,
    required=True,
    importance="LOW",
    documentation="Set by the worker.",
    display_name="converter.type",
)


def definition(key: ConfigKey) -> Json:
    return {
        "name": key.name,
        "type": key.type.name,
        "required": key.required,
        "default_value": key.default,
        "importance": key.importance,
        "documentation": key.documentation,
        "group": key.group,
        "width": key.width,
        "display_name": key.display_name or key.name,
        "dependents": list(key.dependents),
        "order_in_group": key.order_in_group,
    }


@dataclass(slots=True)
class Checked:
    """A key with its value and validation errors."""

    key: ConfigKey
    value: str | None
    errors: list[str] = field(default_factory=list)

    def to_dict(self) -> Json:
        value = {
            "name": self.key.name,
            "value": self.value,
            "recommended_values": list(self.key.recommended),
            "errors": self.errors,
            "visible": True,
        }
        return {"definition": definition(self.key), "value": value}


def check(key: ConfigKey, text: str | None) -> Checked:
    if text is None and not key.required:
        return Checked(key, key.default)
    try:
        (value,) = read({key.name: key}, {} if text is None else {key.name: text}).values()
    except InvalidConfig as invalid:
        try:
            parse_type(key.type, text)
        except ValueError:  # Kafka shows an invalid value only if it has the right type
            text = None
        return Checked(key, HIDDEN if key.is_sensitive and text else text, [str(invalid)])
    return Checked(key, to_text(key, value))


def _names_of(*kinds: plugins.Kind) -> tuple[str, ...]:
    return tuple(sorted({plugin.name for plugin in plugins.plugins() if plugin.kind in kinds}))


def plugin_keys(plugin: Plugin) -> list[ConfigKey]:
    """Return all keys of a plugin, connector-specific keys first. A failed import raises `UnknownPlugin`."""
    loaded = plugin.load()
    keys = list(keys_of(loaded.config_type))
    if plugin.kind in ("source", "sink"):
        common = connector_keys(kind_of(loaded))
        versions = "connector.plugin.version"
        return keys + [k._replace(default=plugin.version) if k.name == versions else k for k in common]
    is_converter = plugin.kind in ("converter", "header_converter") and plugin.name != SIMPLE_HEADERS
    return [CONVERTER_TYPE, *keys] if is_converter else keys


class _Validation:
    """The validation of one configuration."""

    def __init__(self, plugin: Plugin, config: Mapping[str, str], worker: Mapping[str, str]) -> None:
        self._plugin, self._connector = plugin, plugin.load()
        self._worker, self._written = worker, config
        self.problem: str | None = None
        self.provided: set[str] = set()
        try:
            self.config: Mapping[str, str] = resolved(config, worker, self.provided)
        except InvalidPlaceholder as error:
            self.config, self.problem = config, str(error)
        self.kind: ConnectorKind = kind_of(self._connector)
        self.found: dict[str, Checked] = {}

    def run(self, *, is_exactly_once: bool) -> None:
        self._check(map(self._with_choices, connector_keys(self.kind)))
        for alias in names(self.config.get("transforms", "")):
            self._check(self._steps(alias, "transforms", "Transform", "transformation"))
        for alias in names(self.config.get("predicates", "")):
            self._check(self._steps(alias, "predicates", "Predicate", "predicate"))
        self._check(keys_of(self._connector.config_type))
        for error in rejections(self._connector.config_type, self.config):
            self.found[error.name] = Checked(ConfigKey(error.name, ConfigType.STRING, None), None, [error.message])
        for name in _ignored(self._connector.config_type, self.config, self.found):
            text = f"{name} has no effect in Ottla, and can be removed"
            self.found[name] = Checked(
                ConfigKey(name, ConfigType.STRING, None, documentation=text, group=NO_EFFECT), None
            )
        self._check_overrides()
        self._check_worker_limits()
        self._check_logins()
        for error in client_path_errors(self.config):
            key = ConfigKey(error.name, ConfigType.STRING, None)
            self.found[error.name] = Checked(key, self.config[error.name], [error.message])
        self._check_converters()
        if self.kind == "sink":
            self._check_topics()
        else:
            self._check_exactly_once(is_exactly_once)
        if self.problem is not None:
            name = self.problem.split(" ", 1)[0]
            self.fail(name if name in self.found else "connector.class", self.problem)
        elif not any(checked.errors for checked in self.found.values()):
            self._check_with_connector()
        self._hide_secrets()

    def _hide_secrets(self) -> None:
        """Redact the response, which shows config provider references but never their values."""
        shown = {name: text for name, text in masked(self._written).items() if text != self.config[name]}
        for name, checked in self.found.items():
            errors = (scrubbed(error, map(self.config.__getitem__, shown)) for error in checked.errors)
            checked.errors = [without_provided(error, self.provided) for error in errors]
            if name in shown and checked.value != HIDDEN:
                checked.value = shown[name]

    def _check_overrides(self) -> None:
        worker = read_config(WorkerConfig, self._worker)
        for name in self.config:
            client, _, setting = name.partition(".override.")
            if setting and client in ("producer", "consumer", "admin") and not worker.allows_override(setting):
                text = f"the worker's connector.client.config.override.policy does not allow {name}"
                self.found[name] = Checked(ConfigKey(name, ConfigType.STRING, None), self.config[name], [text])
        for error in client_tls_errors({name: text for name, text in self.config.items() if ".override." in name}):
            self.found[error.name] = Checked(ConfigKey(error.name, ConfigType.STRING, None), None, [error.message])

    def _check_worker_limits(self) -> None:
        worker, tasks = read_config(WorkerConfig, self._worker), self.found["tasks.max"]
        try:
            if tasks.value and not tasks.errors:
                worker.check_task_count(int(tasks.value))
            if self.kind == "source":
                worker.connector_offsets_topic(self.config)
            worker.check_topics(self.config, is_sink=self.kind == "sink")
        except ConfigError as error:
            self.fail(error.name, error.message)

    def _check_logins(self) -> None:
        try:
            Worker(self._worker).check_logins(
                self.config, is_sink=self.kind == "sink", is_operator=current().is_operator
            )
        except ConfigError as error:
            self.found[error.name] = Checked(ConfigKey(error.name, ConfigType.STRING, None), None, [error.message])

    def _check_converters(self) -> None:
        for name, kind in _CONVERTERS.items():
            if name in self.config and not self.found[name].errors and self.problem is None:
                try:
                    config_type = plugins.find(self.config[name], kind).load().config_type
                    read_config(config_type, below(name + ".", self.config))
                except InvalidConfig as invalid:
                    for error in invalid.errors:
                        self.fail(name, f"{name}.{error.name}: {error.message}")

    def fail(self, name: str, message: str) -> None:
        self.found.get(name, self.found["connector.class"]).errors.append(message)

    def _check(self, keys: Iterable[ConfigKey]) -> None:
        for key in keys:
            self.found[key.name] = check(key, self.config.get(key.name))

    def _with_choices(self, key: ConfigKey) -> ConfigKey:
        """Add this worker's defaults and recommended values to a common key."""
        if key.name == "connector.plugin.version":
            return key._replace(
                default=self._plugin.version, recommended=(self._plugin.version,), valid=_version(self._plugin.version)
            )
        part, _, rest = key.name.partition(".")
        if part not in ("key", "value", "header"):
            return key
        kind: plugins.Kind = "header_converter" if part == "header" else "converter"
        default = self._worker.get(f"{part}.converter", SIMPLE_HEADERS)
        if rest == "converter":
            return key._replace(default=default, recommended=_names_of(kind), valid=_installed(kind))
        try:
            version = plugins.find(self.config.get(f"{part}.converter", default), kind).version
        except UnknownPlugin:
            return key
        return key._replace(default=version, recommended=(version,), valid=_version(version))

    def _steps(self, alias: str, setting: str, shown: str, kind: plugins.Kind) -> Iterator[ConfigKey]:
        """Yield the keys of one transform or predicate, as a separate group."""
        prefix, group = f"{setting}.{alias}.", f"{setting.capitalize()}: {alias}"
        title = "Transformation" if shown == "Transform" else shown
        class_key = ConfigKey(
            name=prefix + "type",
            type=ConfigType.CLASS,
            required=True,
            importance="HIGH",
            documentation=f"The class of {alias}.",
            group=group,
            order_in_group=0,
            width="LONG",
            display_name=f"{title} type for {alias}",
            recommended=_names_of(kind),
            valid=_installed(kind),
        )
        yield class_key
        try:
            plugin = plugins.find(self.config.get(prefix + "type", ""), kind)
            own = list(keys_of(plugin.load().config_type))
        except UnknownPlugin:
            return
        yield class_key._replace(
            name=prefix + "plugin.version",
            type=ConfigType.STRING,
            default=plugin.version,
            documentation=f"The version of the class of {alias}.",
            order_in_group=1,
            display_name=f"{title} version for {alias}",
            recommended=(plugin.version,),
            required=False,
            valid=_version(plugin.version),
        )
        if kind == "transformation":
            own += self._conditions(prefix)
        own.sort(key=lambda key: (not key.required, _IMPORTANCE[key.importance], key.name))
        for order, key in enumerate(own, 2):
            yield key._replace(
                name=prefix + key.name,
                group=group,
                order_in_group=order,
                display_name=key.display_name or key.name,
            )

    def _conditions(self, prefix: str) -> list[ConfigKey]:
        text = "The alias of a predicate: only records that it accepts are transformed."
        predicate = ConfigKey("predicate", ConfigType.STRING, None, documentation=text)
        text = "Only records that the predicate does not accept are transformed."

        def needs_predicate(value: bool) -> str | None:
            is_set = prefix + "negate" in self.config and not self.config.get(prefix + "predicate")
            return "there is no predicate to negate" if is_set else None

        return [
            predicate,
            ConfigKey("negate", ConfigType.BOOLEAN, "false", documentation=text, valid=Valid(needs_predicate)),
        ]

    def _check_topics(self) -> None:
        topics, regex = self.config.get("topics", "").strip(), self.config.get("topics.regex", "").strip()
        if bool(topics) == bool(regex):
            text = (
                "one of topics and topics.regex is needed"
                if not topics
                else "topics and topics.regex exclude each other"
            )
            for name in ("topics", "topics.regex"):
                self.fail(name, f"{text}.")
        letters = self.config.get(name := "errors.deadletterqueue.topic.name", "").strip()
        if letters and (
            letters in names(topics) or (regex and not self.found["topics.regex"].errors and _matches(regex, letters))
        ):
            self.fail(name, f"the dead letter queue {letters!r} is one of the topics that are read")

    def _check_exactly_once(self, is_exactly_once: bool) -> None:
        if self.config.get("transaction.boundary", "").lower() == "connector":
            self.fail("transaction.boundary", "the connector defines no transaction.boundary: use poll or interval")
        name = "exactly.once.support"
        if self.config.get(name, "").lower() != "required":
            return
        if not is_exactly_once:
            self.fail(name, "this worker does not support it: set exactly.once.source.support=enabled on all workers")
        elif not self._connector.exactly_once:
            self.fail(name, "the connector does not support it")

    def _check_with_connector(self) -> None:
        """Run the checks that need the whole configuration or the external system."""
        try:
            (connector := self._connector(read_config(self._connector.config_type, self.config))).validate()
            if hasattr(connector, "validate_subscription"):
                connector.validate_subscription(Subscription(self.config, self._worker))
        except InvalidConfig as invalid:
            for error in invalid.errors:
                self.fail(error.name, error.message)
        except ConfigError as error:
            self.fail(error.name, error.message)
        except ConnectError as error:
            self.fail("connector.class", str(error))
        except Exception as error:  # a driver has rejected a setting
            self.fail("connector.class", f"the connector rejected its settings: {type(error).__name__}: {error}")


def _ignored(config_type: type, config: Mapping[str, str], known: Collection[str]) -> Iterator[str]:
    """Yield the keys that a connector or transform with `reports_unknown` neither reads nor rejects."""
    parts = [("", config_type, {name: text for name, text in config.items() if not _OPEN_PREFIXES.match(name)})]
    for prefix in (f"transforms.{alias}." for alias in names(config.get("transforms", ""))):
        with suppress(UnknownPlugin):
            loaded = plugins.find(config.get(prefix + "type", ""), "transformation").load()
            parts.append((prefix, loaded.config_type, below(prefix, config)))
    for prefix, kind, texts in parts:
        if getattr(kind, "reports_unknown", False):
            for name, text in sorted(texts.items()):
                # The name of a rejected key may contain a secret.
                if prefix + name not in known and text.strip() and not rejections(kind, {name: text}):
                    yield prefix + name


def _matches(regex: str, topic: str) -> bool:
    from ottla.connect.transform.regex import compile_regex

    return compile_regex(regex).fullmatch(topic) is not None


def _version(installed: str) -> Valid:
    return Valid(lambda wanted: version_problem(wanted, installed))


def _installed(kind: plugins.Kind) -> Valid:
    return Valid(parsed_by(lambda name: plugins.find(name, kind).load(), UnknownPlugin))


def validate(
    plugin: Plugin, config: Mapping[str, str], worker: Mapping[str, str], *, is_exactly_once: bool = False
) -> Json:
    """Return the REST API's validation response: the definitions, values and errors of all keys."""
    validation = _Validation(plugin, config, worker)
    try:
        validation.run(is_exactly_once=is_exactly_once)
    except Exception as error:
        if not validation.provided:
            raise
        raise RestError(500, without_provided(f"{type(error).__name__}: {error}", validation.provided)) from None
    found = list(validation.found.values())
    groups = dict.fromkeys(checked.key.group for checked in found if checked.key.group is not None)
    return {
        "name": config.get("connector.class", plugin.name),
        "error_count": sum(len(checked.errors) for checked in found),
        "groups": list(groups),
        "configs": [checked.to_dict() for checked in found],
    }


def errors_of(response: Json) -> Sequence[tuple[str, str]]:
    """Return the key and message of each error in a validation response."""
    values = (config["value"] for config in response["configs"])
    return [(value["name"], message) for value in values for message in value["errors"]]


def warnings_of(response: Json) -> Sequence[tuple[str, str]]:
    """Return the key and message of each setting in a validation response that has no effect."""
    keys = (config["definition"] for config in response["configs"])
    return [(key["name"], key["documentation"]) for key in keys if key["group"] == NO_EFFECT]


def _is_typo(written: str, known: str) -> bool:
    """Return whether two names differ only in case, separators, and one letter or one transposition."""
    one, other = (re.sub("[._-]", "", name.lower()) for name in (written, known))
    for _ in range(2):  # drop the common prefix, then the common suffix
        same = next((n for n, (a, b) in enumerate(zip(one, other, strict=False)) if a != b), min(len(one), len(other)))
        one, other = one[same:][::-1], other[same:][::-1]
    return max(len(one), len(other)) <= 1 or (len(one) == 2 and one == other[::-1])


def typos(config: Mapping[str, str], known: Iterable[str]) -> list[tuple[str, str]]:
    """Return the key and message of each likely typo. Other unknown keys may belong to the Java connector."""
    keys = set(known)
    return [
        (name, f"there is no setting {name}: did you mean {meant}?")
        for name in sorted(config.keys() - keys)
        for meant in sorted(keys - config.keys())
        if _is_typo(name, meant)
    ]


def known_keys(config: Mapping[str, str]) -> Iterator[str]:
    """Yield the keys of the connector, converters, transforms and predicates that a configuration names."""
    parts: list[tuple[str, str, tuple[plugins.Kind, ...]]] = [("", "connector.class", ("source", "sink"))]
    parts += [(name + ".", name, (kind,)) for name, kind in _CONVERTERS.items()]
    for alias in names(config.get("transforms", "")):
        parts.append((f"transforms.{alias}.", f"transforms.{alias}.type", ("transformation",)))
        yield from (f"transforms.{alias}.predicate", f"transforms.{alias}.negate")
    parts += [(f"predicates.{a}.", f"predicates.{a}.type", ("predicate",)) for a in names(config.get("predicates", ""))]
    for prefix, class_key, kinds in parts:
        yield class_key
        with suppress(UnknownPlugin):  # `validate` reports this error
            if class_key in config:
                yield from (prefix + key.name for key in plugin_keys(plugins.find(config[class_key], *kinds)))


def reject_invalid(config: Mapping[str, str], worker: Mapping[str, str], is_exactly_once: bool) -> None:
    """Raise `RestError` with one line per error if the configuration is invalid."""
    if not config.get("connector.class"):
        raise bad_request(f"Connector config {sorted(config)} contains no connector type")
    try:
        plugin = plugins.find(config["connector.class"], "source", "sink")
        response = validate(plugin, config, worker, is_exactly_once=is_exactly_once)
    except UnknownPlugin as error:
        raise bad_request(f"Failed to find any class that implements Connector: {error}") from None
    hints = [message for _, message in typos(config, known_keys(config))]
    for hint in [
        *hints,
        *(message for _, message in warnings_of(response)),
    ]:  # only warn, because Kafka Connect accepts unknown keys
        logging.getLogger("ottla.connect").warning("%s: %s", config.get("name"), hint)
    if errors := errors_of(response):
        lines = [f"Connector configuration is invalid and contains the following {len(errors)} error(s):"]
        lines += [message for _, message in errors] + hints
        lines.append("The same list is at the endpoint `/connector-plugins/{connectorType}/config/validate`")
        raise RestError(400, "\n".join(lines))
