"""Checks and converts values by their `Type`, and writes decoded values as JSON."""

from __future__ import annotations

import base64
import json
import re
import reprlib
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import date, datetime, time
from decimal import Decimal
from functools import partial
from math import isfinite, isnan
from typing import Any, Final
from uuid import UUID

import msgspec

from ottla._schemas.logical import DAY, moment_of, nanoseconds_of, parse_moment
from ottla._schemas.types import Kind, Type, decimal_of

Convert = Callable[[Any], Any]
EXPANDED_BYTES_MAX: Final = 64 << 20
"""The limit for one value as JSON or as a row. A schema's names, symbols and defaults take no bytes in a record."""
EXACT_MAX: Final = 2**53
"""A double holds all integers up to this one."""
_DOUBLE_DIGITS_MAX: Final = 17
_RANGES: Final = {"int": range(-(2**31), 2**31), "long": range(-(2**63), 2**63), "unsigned": range(2**64)}
_SPELLED_OUT: Final = range(-76, -6)
"""The magnitudes of decimals that `str` writes with an exponent, as in `0E-9`, although a column can hold them."""
_encode: Final = msgspec.json.Encoder(decimal_format="number", enc_hook=str).encode
_decode_exactly: Final = msgspec.json.Decoder(float_hook=Decimal).decode
_check_json: Final = msgspec.json.Decoder(msgspec.Raw).decode
SURROGATE: Final = re.compile(r"[\ud800-\udfff]")
_JSON_START: Final = re.compile(r'\s*(?:[-\d"{[]|true|false|null)')


class Mismatch(ValueError):
    """A value does not fit its type. `path` has the names of the enclosing fields."""

    def __init__(self, problem: str) -> None:
        super().__init__(problem)
        self.path: list[str] = []

    def __str__(self) -> str:
        return f"the field {'.'.join(self.path)!r} {self.args[0]}" if self.path else f"the value {self.args[0]}"


class TooFine(Mismatch):
    """A time has nanoseconds, and its column has microseconds."""

    def __init__(self, value: Any) -> None:
        super().__init__(f"is {value}, whose nanoseconds do not fit its column")


class Branch(dict[str, Any]):
    """A record in a union, which its fields do not tell from another. `name` is the full name of its type."""

    name: str

    @classmethod
    def of(cls, name: str, fields: Mapping[str, Any]) -> Branch:
        made = cls(fields)
        made.name = name
        return made


def to_json(value: Any) -> bytes:
    """Write a decoded value as JSON: times in ISO 8601, and bytes in Base64. May raise `ValueError`.

    A `Branch` becomes `{name: fields}`, as in Avro's JSON encoding. NaN and infinity become strings, as in Protobuf's.
    """
    left, stack, is_special = EXPANDED_BYTES_MAX, [value], False
    while stack:
        part = stack.pop()
        left -= 4
        if type(part) is str:
            left -= len(part)
        elif type(part) is dict:
            stack += part
            stack += part.values()
            is_special |= type(next(iter(part), "")) is bool  # Protobuf allows such keys
        elif type(part) is float:
            is_special |= not isfinite(part)
        elif type(part) is Decimal:
            if part.adjusted() in _SPELLED_OUT:
                left += part.adjusted()
                is_special = True
        elif type(part) is list:
            stack += part
        elif type(part) is Branch:
            stack += part.name, dict(part)
            is_special = True
        if left < 0:
            raise ValueError(f"the value has more than {EXPANDED_BYTES_MAX} bytes as JSON")
    try:
        return _encode(_plain(value) if is_special else value)
    except TypeError:  # a key of another type
        return _encode(_plain(value))
    except RecursionError:
        raise ValueError("the value is nested too deeply") from None


def has_surrogate(text: str) -> bool:
    """Return whether a text has half of a surrogate pair. JSON can escape one, but UTF-8 has no encoding for it."""
    return not text.isascii() and SURROGATE.search(text) is not None


def _escaped(value: Any) -> bytes:
    """Write JSON that has lone surrogates, which msgspec rejects."""
    if isinstance(value, str):
        return json.dumps(value, ensure_ascii=False).encode(errors="backslashreplace")
    if isinstance(value, dict):
        return b"{%s}" % b",".join(_escaped(key) + b":" + _escaped(part) for key, part in value.items())
    if isinstance(value, list):
        return b"[%s]" % b",".join(map(_escaped, value))
    return _encode(value)


def _plain(value: Any) -> Any:
    if type(value) is Branch:
        return {value.name: _plain(dict(value))}
    if type(value) is float and not isfinite(value):
        return "NaN" if isnan(value) else "Infinity" if value > 0 else "-Infinity"
    if type(value) is Decimal and value.adjusted() in _SPELLED_OUT:
        return msgspec.Raw(f"{value:f}")
    if isinstance(value, dict):
        return {key_text(key): _plain(part) for key, part in value.items()}
    return list(map(_plain, value)) if isinstance(value, list) else value


def key_text(key: Any) -> str:
    """Return the key of a map as JSON has it."""
    plain = key if type(key) is str else msgspec.to_builtins(key)
    return plain if isinstance(plain, str) else _encode(plain).decode()


def to_text(value: Any) -> bytes:
    """Like `to_json`, but a string has no quotes."""
    return value.encode(errors="replace") if isinstance(value, str) else to_json(value)


def _number(text: str) -> float | Decimal:
    double, exact = float(text), Decimal(text)
    return double if Decimal(repr(double)) == exact else exact


parse_json_text: Final = msgspec.json.Decoder(float_hook=_number).decode
"""Parses what `to_json` writes. A number with a fraction is a `float` if that keeps its digits, or else a `Decimal`."""


def json_text(value: Any) -> str:
    """Return a value for a column of JSON text. May raise `ValueError`.

    A string has no quotes, so that it compares with other text. It keeps them if it would read as another value
    without them, as "5" or "true" would, or if it needs the escape of a lone surrogate.
    """
    if isinstance(value, str) and has_surrogate(value):
        return _escaped(value).decode()
    if not isinstance(value, str):
        try:
            text = to_json(value).decode()
        except UnicodeEncodeError:
            return _escaped(_plain(value)).decode()
        if not text.startswith('"'):
            return text
        value = _decode_exactly(text)  # a time or bytes
    return _encode(value).decode() if _is_json(value) else str(value)


def _is_json(text: str) -> bool:
    if not _JSON_START.match(text):
        return False
    try:
        _check_json(text)
    except (ValueError, RecursionError):
        return False
    return True


def from_text(text: bytes, type_: Type) -> Any:
    """Parse what `to_text` writes, without rounding numbers. May raise `ValueError`."""
    if type_.kind in ("string", "enum"):
        return text.decode()
    try:
        return _decode_exactly(text)
    except (msgspec.DecodeError, RecursionError) as error:
        raise ValueError(f"the text is not JSON: {error}") from None


def exact_json(data: bytes) -> Any:
    """Parse JSON without rounding its numbers, or raise `ValueError`."""
    try:
        try:
            return _decode_exactly(data)
        except msgspec.DecodeError:  # such as NaN
            return json.loads(data, parse_float=Decimal)
    except (ValueError, ArithmeticError, RecursionError) as error:
        raise ValueError(f"the value is not JSON: {error}") from None


def fits_double(number: Decimal) -> bool:
    """Return whether a number is a double as a program prints it, which never takes more than 17 digits."""
    double = float(number)
    if not number.is_finite() or double == number:
        return True
    if not isfinite(double):
        return False
    if abs(double) < sys.float_info.min:  # a subnormal double has fewer digits
        return number in (Decimal(repr(double)), Decimal(f"{double:.17g}"))
    return not any(number.as_tuple().digits[_DOUBLE_DIGITS_MAX:])


def _double_or_decimal(text: str) -> float | Decimal:
    if len(text) <= _DOUBLE_DIGITS_MAX and "e" not in text.lower():
        return float(text)
    number = Decimal(text)
    return float(text) if fits_double(number) else number


_decode_unrounded: Final = msgspec.json.Decoder(float_hook=_double_or_decimal).decode


def unrounded_json(data: bytes) -> Any:
    """Parse JSON, or raise `ValueError`. A fraction is a `float` if `fits_double` holds, or else a `Decimal`."""
    try:
        try:
            return _decode_unrounded(data)
        except msgspec.DecodeError:  # such as NaN
            return json.loads(data, parse_float=_double_or_decimal)
    except (ValueError, ArithmeticError, RecursionError) as error:
        raise ValueError(f"the value is not JSON: {error}") from None


def from_json(text: bytes | str) -> Any:
    """Parse JSON, or raise `ValueError`. A fraction is a `Decimal`, unless a `float` has the same text."""
    try:
        return _decode_fractions(text)
    except (msgspec.DecodeError, RecursionError, ArithmeticError) as error:
        raise ValueError(f"the text is not JSON: {error}") from None


def _fraction(text: str) -> float | Decimal:
    number = float(text)
    return number if _encode(number).decode() == text else Decimal(text)


_decode_fractions: Final = msgspec.json.Decoder(float_hook=_fraction).decode


def is_finite(value: Any) -> bool:
    """Return whether a value has no NaN and no infinity, for which the JSON encoders write null."""
    if isinstance(value, dict | list | tuple | set | frozenset):
        return all(map(is_finite, value.values() if isinstance(value, dict) else value))
    return not isinstance(value, float) or isfinite(value)


def same(value: Any) -> Any:
    return value


def nullable(convert: Convert | None) -> Convert:
    """Return a conversion that lets null pass. It is `same` if there is nothing to convert."""
    return same if convert is None else lambda value: None if value is None else convert(value)


class Converter:
    """Checks a value against a type, and converts its JSON forms: an ISO 8601 text becomes a `datetime`, and so on.

    Unknown fields are an error. Missing fields stay missing, because the format's writer knows its defaults.
    """

    def __init__(self, type_: Type) -> None:
        self._records: dict[str, Convert] = {}
        self._convert = self._build(type_)

    def __call__(self, value: Any) -> Any:
        """Return the converted value, or raise `Mismatch`."""
        try:
            return self._convert(value)
        except RecursionError:
            raise Mismatch("is nested too deeply") from None

    def _allows_null(self, type_: Type) -> bool:
        return type_.nullable

    def _build(self, type_: Type) -> Convert:
        convert, allows_null = self._not_null(type_), self._allows_null(type_)

        def checked(value: Any) -> Any:
            try:
                if value is not None:
                    return convert(value)
                if allows_null:
                    return None
            except Mismatch:
                raise
            except (TypeError, ValueError, ArithmeticError):
                raise _mismatch(value, type_) from None
            raise _mismatch(value, type_)

        return checked

    def _not_null(self, type_: Type) -> Convert:
        match type_.kind:
            case "record":
                convert = self._records[type_.name] = self._record(type_)
                return convert
            case "recursion":
                return lambda value: self._records[type_.name](value)  # noqa: PLW0108  # not built yet
            case "array":
                element = self._build(type_.parts[0])
                return lambda value: list(map(element, of_class(value, list | tuple)))
            case "map":
                entry = self._build(type_.parts[0])
                return lambda value: {key_text(key): entry(part) for key, part in of_class(value, Mapping).items()}
            case "union":
                return self._union(type_)
        return _scalar(type_)

    def _union(self, type_: Type) -> Convert:
        branches = [self._build(branch) for branch in type_.parts]
        native = {"string": str, "long": int, "int": int}
        exact = tuple(native[branch.kind] for branch in type_.parts if branch.kind in native)

        def convert(value: Any) -> Any:
            if type(value) in exact:
                return value
            for branch in branches:
                with suppress(Mismatch):
                    return branch(value)
            raise TypeError

        return convert

    def _record(self, type_: Type) -> Convert:
        fields = {field.name: self._build(field.type) for field in type_.fields}

        def convert(value: Any) -> dict[str, Any]:
            found = {}
            for name, part in of_class(value, Mapping).items():
                try:
                    if name not in fields:
                        raise Mismatch("is not in the schema")
                    found[name] = fields[name](part)
                except Mismatch as error:
                    error.path.insert(0, str(name)[:100])
                    raise
            return found

        return convert


def mapped(value: Any, type_: Type, convert: Any) -> Any:
    """Apply `convert` to the parts of a value that have one of Connect's logical types."""
    if value is not None and type_.is_connect:
        return convert(value, type_)
    if isinstance(value, dict) and type_.kind == "record":
        return value | {f.name: mapped(value[f.name], f.type, convert) for f in type_.fields if f.name in value}
    if isinstance(value, dict) and type_.kind == "map":
        return {key: mapped(part, type_.parts[0], convert) for key, part in value.items()}
    if isinstance(value, list) and type_.kind == "array":
        return [mapped(part, type_.parts[0], convert) for part in value]
    return value


def width_of(type_: Type) -> int:
    """Return the number of types in a type, itself included."""
    return 1 + sum(map(width_of, (*type_.parts, *(field.type for field in type_.fields))))


def _mismatch(value: Any, type_: Type) -> Mismatch:
    wanted = f"one of {reprlib.repr(list(type_.symbols))}" if type_.kind == "enum" else f"of type {type_.kind}"
    if type_.kind == "decimal":
        wanted = f"a decimal with at most {type_.scale} places"
    elif type_.kind == "time":
        wanted = "a time of day"
    shown = "null" if value is None else reprlib.repr(float(value) if isinstance(value, Decimal) else value)
    return Mismatch(f"is {shown}, which is not {wanted}")


def of_class(value: Any, kind: Any) -> Any:
    if not isinstance(value, kind):
        raise TypeError
    return value


def _scalar(type_: Type) -> Convert:
    """Return a converter that raises `TypeError`, `ValueError` or `ArithmeticError` for a value that does not fit."""
    match type_.kind:
        case "boolean":
            return lambda value: of_class(value, bool)
        case "string":
            return lambda value: of_class(value, str)
        case "enum":
            symbols = frozenset(type_.symbols)
            return lambda value: of_class(value, str if value in symbols else ())
        case "int" | "long" | "unsigned":
            bounds = _RANGES[type_.kind]
            return lambda value: value if type(value) is int and value in bounds else _whole(value, bounds)
        case "float" | "double":
            return _float
        case "decimal":
            return lambda value: to_decimal(value, type_)
        case "bytes":
            return _bytes
        case "uuid":
            return lambda value: value if isinstance(value, UUID) else UUID(of_class(value, str))
        case "date" | "time" | "timestamp" | "local-timestamp":
            return partial(_moment, type_.kind, DAY if type_.kind == "date" else type_.unit_ns)
    return same


def _bytes(value: Any) -> bytes:
    if isinstance(value, bytes):
        return value
    data = base64.b64decode(of_class(value, str), validate=True)
    if base64.b64encode(data).decode() != value:  # the decoder ignores the last bits, so "QR==" would become "QQ=="
        raise TypeError
    return data


def _whole(value: Any, bounds: range) -> int:
    if not (isinstance(value, float | Decimal) and bounds.start <= value < bounds.stop and value == int(value)):
        raise TypeError
    return int(value)


def _float(value: Any) -> float:
    if type(value) is int and abs(value) > EXACT_MAX and float(value) != value:
        raise Mismatch(f"is {value}, which a double would round")
    if type(value) in (float, int, Decimal) or value in ("NaN", "Infinity", "-Infinity"):
        return float(value)
    raise TypeError


def to_decimal(value: Any, type_: Type) -> Decimal:
    if type_.is_connect and isinstance(value, str):
        return decimal_of(base64.b64decode(value, validate=True), type_.scale)
    if type(value) not in (Decimal, int, float, str) or not (number := Decimal(str(value))).is_finite():
        raise TypeError
    return number


def _moment(kind: Kind, unit_ns: int, value: Any) -> Any:
    if type(value) is int:
        return moment_of(kind, unit_ns, value)
    if isinstance(value, str):
        return parse_moment(kind, value)
    if isinstance(of_class(value, {"date": date, "time": time}.get(kind, datetime)), datetime) and kind == "date":
        raise TypeError
    return moment_of(kind, 1, nanoseconds_of(value))
