"""Typed configurations: a dataclass declares the keys of a connector, a transform or a converter.

```python
@dataclass(frozen=True, kw_only=True)
class FileConfig:
    topic: Annotated[str, Setting("The topic to write to.")]
    batch_size: Annotated[int, Setting("Maximum number of lines per batch.", minimum=1)] = 2000
```

The key is the field's name with dots (`batch.size`), unless `Setting.name` is given. A field without a default is
required. The supported types are `str`, `int`, `float`, `bool`, `tuple[str, ...]` (a comma-separated list), `Secret`
and an `Enum` of strings, each optionally with `| None`. A plain `Mapping[str, str]` receives all keys that have its
name as a prefix: `source_cluster` receives `source.cluster.*`.

Unknown keys are ignored, except those that match the class variable `rejected_keys`: a sequence of pairs of a regular
expression and advice for the error message. The class variable `unsupported` maps the keys of a Java plugin that are
not implemented to the values that are still accepted, such as the default. With `reports_unknown = True`,
validation warns of all other unknown keys. `unlisted` names the keys that the REST API omits, since Kafka's plugin of
the same name lacks them.
"""

from __future__ import annotations

import inspect
import re
import types
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import MISSING, dataclass, fields
from enum import Enum
from functools import cache
from math import inf
from typing import Annotated, Any, Final, TypeVar, Union, cast, get_args, get_origin, get_type_hints

from ottla._config.definition import (
    ANYTHING,
    HIDDEN,
    ConfigError,
    ConfigKey,
    ConfigType,
    Importance,
    InvalidConfig,
    Valid,
    Width,
    at_least,
    between,
    one_of,
)
from ottla._config.reader import below, read
from ottla.connect.access import current, path_problem

__all__ = ["HIDDEN", "ConfigError", "ConfigType", "InvalidConfig", "Secret", "Setting", "keys_of", "read_config"]

C = TypeVar("C")


class Secret(str):
    """A password or token. Drivers can use it as a string, but `str`, `repr` and formatting show `[hidden]`."""

    __slots__ = ()

    def __repr__(self) -> str:
        return HIDDEN

    __str__ = __repr__

    def __format__(self, specification: str) -> str:
        return HIDDEN

    def reveal(self) -> str:
        """Return the secret as a plain `str`."""
        return self[:]


@dataclass(frozen=True, slots=True)
class Setting:
    """The description of a configuration field, used for validation and forms. See Kafka's `ConfigDef.ConfigKey`.

    Attributes:
        documentation: What the setting does.
        name: The key. By default, the field's name with dots.
        importance: By default, HIGH for a required field and MEDIUM otherwise.
        kind: The type that the REST API reports. By default, it is derived from the field's type.
        group: The section of a form that shows the key.
        width: The width of the input in a form.
        display_name: The label in a form. By default, the key.
        dependents: The keys whose meaning depends on this one.
        choices: The only valid values. If given, `minimum`, `maximum` and `check` do not apply.
        any_case: Whether `choices` are compared case-insensitively.
        minimum: The smallest valid number.
        maximum: The largest valid number.
        check: Returns the reason why a parsed value is invalid, or None if it is valid.
        paths: Returns the local files, directories and sockets that a value names (see `ottla.connect.paths`). They
            are checked against the worker's `ottla.allowed.paths` before `check` runs.
    """

    documentation: str
    name: str | None = None
    importance: Importance | None = None
    kind: ConfigType | None = None
    group: str | None = None
    width: Width = "NONE"
    display_name: str | None = None
    dependents: tuple[str, ...] = ()
    choices: tuple[str, ...] = ()
    any_case: bool = False
    minimum: float | None = None
    maximum: float | None = None
    check: Callable[[Any], str | None] | None = None
    paths: Callable[[Any], Iterable[str]] | None = None


@dataclass(frozen=True, kw_only=True)
class NoConfig:
    """The configuration of a plugin without settings."""


_TYPES: Final[Mapping[Any, ConfigType]] = {
    str: ConfigType.STRING,
    int: ConfigType.LONG,
    float: ConfigType.DOUBLE,
    bool: ConfigType.BOOLEAN,
    Secret: ConfigType.PASSWORD,
}


def _validator(setting: Setting, choices: tuple[str, ...]) -> Valid:
    valid = ANYTHING
    if choices:
        valid = one_of(*choices, any_case=setting.any_case)
    elif setting.maximum is not None:
        valid = between(-inf if setting.minimum is None else setting.minimum, setting.maximum)
    elif setting.minimum is not None:
        valid = at_least(setting.minimum)

    def check(value: Any) -> str | None:
        problem = paths_problem(setting.paths, value) if setting.paths else None
        if problem is None:
            problem = valid.check(value)
        return setting.check(value) if problem is None and setting.check and not choices else problem

    return Valid(check, valid.text)


def _plain_type(hint: Any) -> Any:
    """Return the `T` in `Annotated[T, ...]`, `T | None` or `type Name = T` (Python 3.12)."""
    if get_origin(hint) is Annotated:
        return _plain_type(get_args(hint)[0])
    if get_origin(hint) in (Union, types.UnionType):
        (hint,) = (part for part in get_args(hint) if part is not type(None))
        return _plain_type(hint)
    return _plain_type(hint.__value__) if type(hint).__name__ == "TypeAliasType" else hint


def _setting_of(name: str, hint: Any) -> Setting:
    found = [part for part in getattr(hint, "__metadata__", ()) if isinstance(part, Setting)]
    return found[0] if found else Setting(name.replace("_", " ").capitalize() + ".")


@cache
def describe(config_type: Any) -> tuple[tuple[Setting, ConfigKey], ...]:
    """Return the annotation and the key of each field. Inherited fields come last."""
    found = []
    hints = get_type_hints(config_type, include_extras=True)
    in_group: Counter[str | None] = Counter()
    own = inspect.get_annotations(config_type)
    for declared in sorted(fields(config_type), key=lambda field: field.name not in own):
        hint = hints[declared.name]
        if get_origin(hint) is Mapping:
            continue
        setting, plain = _setting_of(declared.name, hint), _plain_type(hint)
        default = declared.default if declared.default_factory is MISSING else declared.default_factory()
        choices, is_enum = setting.choices, isinstance(plain, type) and issubclass(plain, Enum)
        if is_enum:
            kind, choices = ConfigType.STRING, tuple(str(member.value) for member in plain)
        else:
            kind = setting.kind or (ConfigType.LIST if get_origin(plain) is tuple else _TYPES[plain])
        name = setting.name or declared.name.replace("_", ".")
        key = ConfigKey(
            name=name,
            type=kind,
            importance=setting.importance or ("HIGH" if default is MISSING else "MEDIUM"),
            documentation=setting.documentation,
            valid=_validator(setting, choices),
            required=default is MISSING,
            field=declared.name,
            strict=False,
            parser=Secret if kind is ConfigType.PASSWORD else None,
            convert=plain if is_enum else None,
            group=setting.group,
            order_in_group=in_group[setting.group] if setting.group else -1,
            width=setting.width,
            display_name=setting.display_name or name,
            dependents=setting.dependents,
            recommended=choices,
        )
        in_group[setting.group] += 1
        found.append((setting, key if key.required else key._replace(default=to_text(key, default))))
    return tuple(found)


def keys_of(config_type: type) -> tuple[ConfigKey, ...]:
    """Return the keys of a typed configuration, in the order of its fields."""
    return tuple(key for _, key in describe(cast(Any, config_type)))


def to_text(key: ConfigKey, value: Any) -> str | None:
    """Return a value as the REST API shows it."""
    if value is not None and key.is_sensitive:
        return HIDDEN
    return key.format(value.value if isinstance(value, Enum) else value)


def texts_of(config: Any) -> dict[str, str]:
    """Return the values of a typed configuration as text, by key. Secrets are revealed, and None is left out."""
    values = ((key, getattr(config, key.field)) for key in keys_of(type(config)))
    texts = ((key.name, value.reveal() if isinstance(value, Secret) else to_text(key, value)) for key, value in values)
    return {name: text for name, text in texts if text is not None}


def paths_problem(paths: Callable[..., Iterable[str]], *arguments: Any) -> str | None:
    """Return why the connector may not use the paths that `paths(*arguments)` names; None if it may."""
    if current().is_operator:
        return None
    try:
        return next(filter(None, map(path_problem, paths(*arguments))), None)
    except ValueError as error:
        return str(error)


def parsed_by(parse: Callable[[Any], object], error_type: type[Exception] = ValueError) -> Callable[[Any], str | None]:
    """Return a `Setting.check` that reports the error which `parse` raises for a value."""

    def check(value: Any) -> str | None:
        try:
            parse(value)
        except error_type as error:
            return str(error)
        return None

    return check


def other_tls_keys(prefixes: str, advice: str) -> tuple[str, str]:
    """Return an entry of `rejected_keys` for unknown TLS settings: ignoring one could send a password in clear."""
    return rf"(?i)({prefixes})\.(?!history\.).*?(ssl|tls|encryption|channel.?binding|require.?auth).*", advice


USER: Final = "principal.service.name"
PASSWORD: Final = "principal.service.password"
MECHANISM: Final = "principal.service.mechanism"
"""With `USER` and `PASSWORD`, a connector's login to its cluster and to the worker's registry."""
_OTHER_PARTS: Final = (
    r"(transforms|predicates|topic\.creation|config\.providers|principal\.service|(key|value|header)\.converter"
    r"|(producer|consumer|admin)\.override|confluent|reporter)\."
)
"""The prefixes of settings that are not about a connector's target. The last two are for Confluent's own topics."""


def other_security_keys(advice: str) -> tuple[str, str]:
    """Return an entry of `rejected_keys` for unknown TLS or login settings, as other connectors spell them."""
    words = r"ssl|(start)?tls|(trust|key)store|security\.protocol|o?auth2?|api\.key|password|token|sts|sse"
    return rf"(?i)(?!{_OTHER_PARTS})([\w-]++\.)*?({words})(?![\w-])[\w.-]*", advice


def rejections(config_type: type, texts: Mapping[str, str]) -> list[ConfigError]:
    """Return an error for each unknown, non-empty key in `unsupported` or `rejected_keys`, naming the match."""
    unknown = sorted(texts.keys() - {key.name for key in keys_of(config_type)})
    accepted: Mapping[str, tuple[str, ...]] = getattr(config_type, "unsupported", {})
    errors = [
        ConfigError(name, f"{name} is not supported: {' or set it to '.join(('remove it', *accepted[name]))}")
        for name in unknown
        if name in accepted and texts[name].strip().lower() not in ("", *map(str.lower, accepted[name]))
    ]
    ways_out: dict[str, str] = {}
    for pattern, way_out in getattr(config_type, "rejected_keys", ()):
        for name in unknown:
            if name not in accepted and (found := re.match(pattern, name)) and texts[name].strip():
                ways_out.setdefault(found[0], way_out)
    return errors + [
        ConfigError(name, f"{name} is not supported, and ignoring it could expose data: {way_out}")
        for name, way_out in ways_out.items()
    ]


def read_config(config_type: type[C], texts: Mapping[str, str]) -> C:
    """Create a typed configuration from text values. Unknown keys are ignored, unless they match `rejected_keys`.

    Raises:
        InvalidConfig: One or more settings are invalid; `errors` lists all of them.
    """
    errors = rejections(config_type, texts)
    values: dict[str, Any] = {}
    for key in keys_of(config_type):  # one at a time, because several fields may read the same key
        text = texts.get(key.name)
        values |= read({key.name: key}, {} if text is None else {key.name: text}, errors=errors)
    for name, hint in get_type_hints(config_type).items():
        if get_origin(hint) is Mapping:
            values[name] = below(name.replace("_", ".") + ".", texts)
    if not errors:
        try:
            return config_type(**values)
        except ConfigError as error:  # from `__post_init__`, which checks values against each other
            errors.append(error)
    raise InvalidConfig(errors)
