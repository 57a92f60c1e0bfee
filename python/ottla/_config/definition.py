"""Configuration keys, with the value types, validators and error texts of Kafka's `ConfigDef`.

The broker, the clients, Streams and Connect each define a table of `ConfigKey`s and read it with `reader.read`.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterable, Sequence
from enum import Enum, IntEnum
from typing import Any, Final, Literal, NamedTuple

from ottla._common.urls import redacted

LONG_MAX: Final = 2**63 - 1
HIDDEN: Final = "[hidden]"
"""The text that is shown in place of a secret."""
NOT_HONOURED: Final = "Stored and described for compatibility; it has no effect in Ottla."

Importance = Literal["HIGH", "MEDIUM", "LOW"]
Width = Literal["NONE", "SHORT", "MEDIUM", "LONG"]
Check = Callable[[Any], str | None]
"""Returns the reason why a parsed value is invalid, or None if it is valid."""


class ConfigType(IntEnum):
    """The type of a value, numbered as in DescribeConfigs responses."""

    BOOLEAN = 1
    STRING = 2
    INT = 3
    SHORT = 4
    LONG = 5
    DOUBLE = 6
    LIST = 7
    CLASS = 8
    PASSWORD = 9


BOOLEAN, STRING, INT, SHORT, LONG, DOUBLE, LIST, CLASS, PASSWORD = ConfigType


class UpdateMode(Enum):
    """The scope in which a key can be updated while a broker runs (KIP-226)."""

    READ_ONLY = "read-only"
    PER_BROKER = "per-broker"
    CLUSTER_WIDE = "cluster-wide"


class ConfigError(ValueError):
    """An invalid setting.

    Attributes:
        name: The key at fault.
        message: Why the setting is invalid, and how to fix it.
    """

    def __init__(self, name: str, message: str) -> None:
        super().__init__(message)
        self.name = name
        self.message = message

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.name, self.message), vars(self)


class InvalidConfig(ValueError):
    """An invalid configuration. The message has one line per error, and can be sent to a client.

    Attributes:
        errors: The errors of the individual keys; empty if the exception was created from a message.
    """

    def __init__(self, errors: str | Sequence[ConfigError]) -> None:
        super().__init__(errors if isinstance(errors, str) else "\n".join(error.message for error in errors))
        self.errors = () if isinstance(errors, str) else tuple(errors)


class Valid(NamedTuple):
    """A validator: its check, and the description of the valid values for a settings reference."""

    check: Check
    text: str = ""


def at_least(low: float) -> Valid:
    return Valid(lambda value: f"Value must be at least {low}" if value < low else None, f"[{low},...]")


def between(low: float, high: float) -> Valid:
    def check(value: float) -> str | None:
        if low <= value <= high:
            return None
        return f"Value must be at least {low}" if value < low else f"Value must be no more than {high}"

    return Valid(check, f"[{low},...,{high}]")


def one_of(*names: str, any_case: bool = False) -> Valid:
    """Require one of `names`; for a list, require it of each entry."""
    fold: Callable[[Any], str] = (lambda value: str(value).upper()) if any_case else str
    accepted, text = frozenset(map(fold, names)), ", ".join(names)

    def check(value: Any) -> str | None:
        entries = value if isinstance(value, tuple) else (value,)
        return None if accepted.issuperset(map(fold, entries)) else f"String must be one of: {text}"

    return Valid(check, f"(case insensitive) [{text}]" if any_case else f"[{text}]")


def unique_list(*names: str, empty_allowed: bool = True) -> Valid:
    """Require a list without empty entries and, if `names` are given, with no other entries (KIP-1161)."""
    entries = one_of(*names) if names else ANYTHING

    def check(value: tuple[str, ...]) -> str | None:
        if not value and not empty_allowed:
            return "The list must not be empty"
        return "List entries must not be empty" if "" in value else entries.check(value)

    return Valid(check, entries.text)


def implementations(*names: str) -> Valid:
    """Require one or more of these class names. Kafka searches its class path instead, so it describes no values."""
    return Valid(unique_list(*names, empty_allowed=False).check)


NON_EMPTY: Final = Valid(lambda value: None if value else "String must be non-empty", "non-empty string")
ANYTHING: Final = Valid(lambda _value: None)

_BITS: Final = {SHORT: 15, INT: 31, LONG: 63}
_DIGITS: Final = re.compile(r"(?=.{1,20}\Z)[+-]?[0-9]+")


def parse_type(kind: ConfigType, value: object, *, strict: bool = False) -> Any:
    """Convert a value, usually text, to a bool, int, float, str or tuple of str. Surrounding whitespace is ignored.

    Raises:
        ValueError: The value is not of this type.
    """
    text = str(value).strip()
    if kind is BOOLEAN:
        if text.lower() not in ("true", "false"):
            raise ValueError("Expected value to be either true or false")
        return text.lower() == "true"
    if kind is LIST:
        entries = [entry.strip() for entry in text.split(",")] if text else []
        return tuple(dict.fromkeys(entries) if strict else entries)
    if kind is not DOUBLE and kind not in _BITS:
        return text
    try:
        if kind is DOUBLE:
            number, is_valid = float(text), not strict or "_" not in text
        else:
            number = int(text)
            is_valid = number >> _BITS[kind] in (0, -1) and (not strict or bool(_DIGITS.fullmatch(text)))
    except ValueError:
        is_valid = False
    if not is_valid:
        raise ValueError(f"Not a number of type {kind.name}")
    return number


class ConfigKey(NamedTuple):
    """The definition of one setting.

    Attributes:
        default: The default as text; None if there is none, or if it comes from elsewhere.
        required: Whether the key must be set.
        aliases: Other accepted names of the key.
        field: The attribute or keyword that receives the value; by default, the key's name.
        strict: Reject number notations that only Python accepts (`1_000`) and drop duplicate list entries
            (KIP-1161), as Kafka's broker does.
        parser: Replaces `parse_type`, for Python objects and for text that must not be trimmed. It raises
            `ValueError` or `TypeError` for an invalid value.
        convert: Maps a validated value to the value of `field`.
        honoured: False if the value is stored and described but has no effect.
        internal: True if the key is accepted but never described.
        mode: Broker only: the scope of dynamic updates.
        synonyms: Broker only: the broker keys that provide the value if this key is not set, in order of precedence,
            each with the factor that converts its unit to this key's.
        group: Connect only, like the attributes after it: the layout of the key in a form, as the REST API reports it.
        recommended: Values that a form offers. They do not restrict the value.
    """

    name: str
    type: ConfigType
    default: str | None = None
    importance: Importance = "MEDIUM"
    documentation: str = ""
    valid: Valid = ANYTHING
    required: bool = False
    aliases: tuple[str, ...] = ()
    field: str = ""
    strict: bool = True
    parser: Callable[[Any], Any] | None = None
    convert: Callable[[Any], Any] | None = None
    honoured: bool = True
    internal: bool = False
    mode: UpdateMode = UpdateMode.READ_ONLY
    synonyms: tuple[tuple[str, int], ...] = ()
    group: str | None = None
    order_in_group: int = -1
    width: Width = "NONE"
    display_name: str = ""
    dependents: tuple[str, ...] = ()
    recommended: tuple[str, ...] = ()

    @property
    def is_sensitive(self) -> bool:
        """Whether the value is a secret, which must not appear in responses or error messages."""
        return self.type is PASSWORD

    @property
    def full_documentation(self) -> str:
        """The documentation, with a note if the key has no effect."""
        return self.documentation if self.honoured else f"{self.documentation} {NOT_HONOURED}"

    def parse(self, given: object, *, name: str = "") -> Any:
        """Return the typed, validated value. `name` is the alias under which the value was given, if any.

        Raises:
            InvalidConfig: The key does not accept the value.
        """
        try:
            value = self.parser(given) if self.parser else parse_type(self.type, given, strict=self.strict)
        except (TypeError, ValueError) as error:
            problem: str | None = str(error)
        else:
            problem = self.valid.check(value)
        if problem is not None:
            name, shown = name or self.name, HIDDEN if self.is_sensitive else redacted(f"{given}")
            raise InvalidConfig([ConfigError(name, f"Invalid value {shown} for configuration {name}: {problem}")])
        return self.convert(value) if self.convert else value

    def is_default(self, text: str) -> bool:
        """Return whether a valid text is equivalent to the default."""
        value = self.parse(text)
        return not text.strip() if self.default is None else bool(value == self.parse(self.default))

    def entries(self, text: str) -> tuple[str, ...]:
        """Return the entries of a list without validating them."""
        return tuple(parse_type(LIST, text, strict=self.strict))

    def format(self, value: Any) -> str | None:
        """Return the text of a typed value, as Kafka writes it."""
        if value is None:
            return None
        if isinstance(value, bool):
            return "true" if value else "false"
        if self.type is DOUBLE:
            return java_double(value)
        return ",".join(value) if isinstance(value, tuple) else str(value)


def java_double(value: float) -> str:
    """Format a double as Java's `Double.toString` does, which is the notation in Kafka's responses."""
    if math.isnan(value):
        return "NaN"
    if math.isinf(value):
        return "Infinity" if value > 0 else "-Infinity"
    if value == 0 or 1e-3 <= abs(value) < 1e7:
        return repr(value)
    from decimal import Decimal  # slow to import, and rarely needed

    digits, _, exponent = f"{Decimal(repr(value)).normalize():E}".partition("E")
    return f"{digits if '.' in digits else digits + '.0'}E{int(exponent)}"


def by_name(keys: Iterable[ConfigKey]) -> dict[str, ConfigKey]:
    """Index keys by their names and aliases, which must be unique."""
    table: dict[str, ConfigKey] = {}
    for key in keys:
        for name in (key.name, *key.aliases):
            if name in table:
                raise ValueError(f"{name} is defined twice")
            table[name] = key
    return table
