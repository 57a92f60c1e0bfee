"""PURE. Typed configurations: a dataclass says which keys a connector, a transform or a converter has.

```python
@dataclass(frozen=True, kw_only=True)
class FileConfig:
    topic: Annotated[str, Setting("The topic to write to.")]
    batch_size: Annotated[int, Setting("So many lines at a time.", minimum=1)] = 2000
```

The key is the field's name with dots, `batch.size`, unless `name` says otherwise. A field without a default is
required. Types:
`str`, `int`, `float`, `bool`, `tuple[str, ...]` (a list with commas), `Secret`, an `Enum` of texts, and each of them
`| None`. A plain `Mapping[str, str]` gets all keys below its name: `source_cluster` gets `source.cluster.*`.

Other keys are ignored. The class variable `refused` lists those that must not be: (regular expression, way out).
"""

from __future__ import annotations

import inspect
import re
import types
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import MISSING, dataclass, fields
from enum import Enum, StrEnum
from functools import cache
from typing import Annotated, Any, Final, Literal, TypeVar, Union, cast, get_args, get_origin, get_type_hints

from ottla.connect.access import current, path_problem

Importance = Literal["HIGH", "MEDIUM", "LOW"]
Width = Literal["NONE", "SHORT", "MEDIUM", "LONG"]
HIDDEN: Final = "[hidden]"
"""What stands where a secret would."""

C = TypeVar("C")


class Secret(str):
    """A password or token. Drivers take it as the text that it is; logs, messages and `str` show `[hidden]`."""

    __slots__ = ()

    def __repr__(self) -> str:
        return HIDDEN

    __str__ = __repr__

    def __format__(self, specification: str) -> str:
        return HIDDEN

    def reveal(self) -> str:
        """The text as a plain `str`."""
        return self[:]


class ConfigError(ValueError):
    """A setting that cannot be used. `name` is its key, the message says why and what would do."""

    def __init__(self, name: str, message: str) -> None:
        super().__init__(message)
        self.name = name
        self.message = message


class InvalidConfig(ValueError):
    """All that is wrong with a configuration, one line an error."""

    def __init__(self, errors: Sequence[ConfigError]) -> None:
        super().__init__("\n".join(error.message for error in errors))
        self.errors = tuple(errors)


class ConfigType(StrEnum):
    BOOLEAN = "BOOLEAN"
    STRING = "STRING"
    INT = "INT"
    SHORT = "SHORT"
    LONG = "LONG"
    DOUBLE = "DOUBLE"
    LIST = "LIST"
    CLASS = "CLASS"
    PASSWORD = "PASSWORD"


class _Required:
    def __repr__(self) -> str:
        return "REQUIRED"


REQUIRED: Final = _Required()


@dataclass(frozen=True, slots=True)
class ConfigKey:
    """A key as the REST API describes it. `default` is a parsed value, or REQUIRED.

    `check` returns what is wrong with a parsed value, or None; `recommended` values are offered, not asked for.
    """

    name: str
    type: ConfigType
    default: Any = REQUIRED
    importance: Importance = "MEDIUM"
    documentation: str = ""
    group: str | None = None
    order_in_group: int = -1
    width: Width = "NONE"
    display_name: str = ""
    dependents: tuple[str, ...] = ()
    check: Callable[[Any], str | None] | None = None
    recommended: tuple[str, ...] = ()
    paths: Callable[[Any], Iterable[str]] | None = None


@dataclass(frozen=True, slots=True)
class Setting:
    """What a field of a configuration means; forms and validation are made of it.

    `name` is the key where it is not the field's name with dots; `choices` are the only values that there are
    (in upper case, with `any_case`);
    `pattern` says what a text must match as a whole. `importance` is HIGH for what is required and MEDIUM for the rest.
    `paths` returns the local files, folders and sockets that a value names (see `ottla.connect.paths`). They are
    checked against the worker's `ottla.allowed.paths` before `check` runs.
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


_TYPES: Final[Mapping[Any, ConfigType]] = {
    str: ConfigType.STRING,
    int: ConfigType.LONG,
    float: ConfigType.DOUBLE,
    bool: ConfigType.BOOLEAN,
    Secret: ConfigType.PASSWORD,
}
_BOUNDS: Final = {ConfigType.SHORT: 1 << 15, ConfigType.INT: 1 << 31, ConfigType.LONG: 1 << 63}


def _checker(setting: Setting, choices: tuple[str, ...]) -> Callable[[Any], str | None] | None:
    if not choices and setting.minimum is None and setting.maximum is None:
        return setting.check

    def check(value: Any) -> str | None:
        if choices:
            values = [str(v) for v in (value if isinstance(value, tuple) else (value,))]
            wrong = [v for v in values if (v.upper() if setting.any_case else v) not in choices]
            return f"String must be one of: {', '.join(choices)}" if wrong else None
        if setting.minimum is not None and value < setting.minimum:
            return f"Value must be at least {setting.minimum}"
        if setting.maximum is not None and value > setting.maximum:
            return f"Value must be no more than {setting.maximum}"
        return setting.check(value) if setting.check is not None else None

    return check


def _plain_type(hint: Any) -> Any:
    """`T` of `Annotated[T, ...]`, of `T | None`, and of `type Name = T` (Python 3.12)."""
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
def _described(config_type: Any) -> tuple[tuple[str, Any, ConfigKey], ...]:
    """Field name, plain type and key of each field."""
    found = []
    hints = get_type_hints(config_type, include_extras=True)
    in_group: Counter[str | None] = Counter()
    own = list(inspect.get_annotations(config_type))
    for declared in sorted(
        fields(config_type), key=lambda field: field.name not in own
    ):  # what is inherited comes last
        hint = hints[declared.name]
        if get_origin(hint) is Mapping:
            continue
        setting, plain = _setting_of(declared.name, hint), _plain_type(hint)
        default: Any = REQUIRED
        if declared.default is not MISSING:
            default = declared.default
        elif declared.default_factory is not MISSING:
            default = declared.default_factory()
        choices = setting.choices
        if isinstance(plain, type) and issubclass(plain, Enum):
            kind, choices = ConfigType.STRING, tuple(str(member.value) for member in plain)
        else:
            kind = setting.kind or (ConfigType.LIST if get_origin(plain) is tuple else _TYPES[plain])
        name = setting.name or declared.name.replace("_", ".")
        key = ConfigKey(
            name=name,
            type=kind,
            default=default.value if isinstance(default, Enum) else default,
            importance=setting.importance or ("HIGH" if default is REQUIRED else "MEDIUM"),
            documentation=setting.documentation,
            group=setting.group,
            order_in_group=in_group[setting.group] if setting.group else -1,
            width=setting.width,
            display_name=setting.display_name or name,
            dependents=setting.dependents,
            check=_checker(setting, choices),
            recommended=choices,
            paths=setting.paths,
        )
        in_group[setting.group] += 1
        found.append((declared.name, plain, key))
    return tuple(found)


def keys_of(config_type: type) -> tuple[ConfigKey, ...]:
    """The keys of a typed configuration, in the order of its fields."""
    return tuple(key for _, _, key in _described(config_type))


def paths_problem(paths: Callable[..., Iterable[str]], *arguments: Any) -> str | None:
    """Return why the connector may not use the paths that `paths(*arguments)` names; None if it may."""
    if current().is_operator:
        return None
    try:
        return next(filter(None, map(path_problem, paths(*arguments))), None)
    except ValueError as error:
        return str(error)


def parse_value(key: ConfigKey, text: str | None) -> Any:
    """Return the value that a text stands for, checked. Raises ConfigError, which names the key."""
    if text is None:
        if key.default is REQUIRED:
            raise ConfigError(key.name, f'Missing required configuration "{key.name}" which has no default value.')
        return key.default
    try:
        value = _parse(key.type, text)
    except ValueError as error:
        raise ConfigError(key.name, f"Invalid value {text} for configuration {key.name}: {error}") from None
    problem = paths_problem(key.paths, value) if key.paths is not None else None
    if problem is None and key.check is not None:
        problem = key.check(value)
    if problem is not None:
        shown = HIDDEN if key.type is ConfigType.PASSWORD else text
        raise ConfigError(key.name, f"Invalid value {shown} for configuration {key.name}: {problem}")
    return value


def _parse(kind: ConfigType, text: str) -> Any:
    if kind is ConfigType.PASSWORD:
        return Secret(text)
    text = text.strip()
    if kind is ConfigType.BOOLEAN:
        if text.lower() not in ("true", "false"):
            raise ValueError("Expected value to be either true or false")
        return text.lower() == "true"
    if kind in _BOUNDS:
        try:
            number = int(text)
        except ValueError:
            number = _BOUNDS[kind]
        if not -_BOUNDS[kind] <= number < _BOUNDS[kind]:
            raise ValueError(f"Not a number of type {kind}")
        return number
    if kind is ConfigType.DOUBLE:
        try:
            return float(text)
        except ValueError:
            raise ValueError(f"Not a number of type {kind}") from None
    if kind is ConfigType.LIST:
        return tuple(part.strip() for part in text.split(",")) if text else ()
    return text


def refusals(config_type: type, texts: Mapping[str, str]) -> list[ConfigError]:
    """An error for each key in `refused` that has a value and no field. It names only the part that matches."""
    unknown = sorted(texts.keys() - {key.name for key in keys_of(config_type)})
    return [
        ConfigError(found[0], f"{found[0]} is not supported, and ignoring it could expose data: {way_out}")
        for pattern, way_out in getattr(config_type, "refused", ())
        for name in unknown
        if (found := re.match(pattern, name)) and texts[name].strip()
    ]


def read_config(config_type: type[C], texts: Mapping[str, str]) -> C:
    """Make a typed configuration of texts by key; other keys are passed over. Raises InvalidConfig with all that is
    wrong.
    """
    values: dict[str, Any] = {}
    errors = refusals(config_type, texts)
    for name, plain, key in _described(cast(Any, config_type)):
        try:
            value = parse_value(key, texts.get(key.name))
        except ConfigError as error:
            errors.append(error)
            continue
        is_enum = isinstance(plain, type) and issubclass(plain, Enum)
        values[name] = plain(value) if is_enum and value is not None else value
    for name, hint in get_type_hints(config_type).items():
        if get_origin(hint) is Mapping:
            prefix = name.replace("_", ".") + "."
            values[name] = {key.removeprefix(prefix): text for key, text in texts.items() if key.startswith(prefix)}
    if not errors:
        try:
            return config_type(**values)
        except ConfigError as error:  # of `__post_init__`, which sees all values
            errors.append(error)
    raise InvalidConfig(errors)
