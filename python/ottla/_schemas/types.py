"""One description of a value's type for all formats.

Each format translates its schemas into a `Type`, from which table columns and the conversion of JSON input follow.
The type of a class is translated the other way, into Avro and Protobuf.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from decimal import Context, Decimal
from typing import Any, Final, Literal

from msgspec import UNSET, Struct
from msgspec.structs import replace

Kind = Literal[
    "any", "array", "boolean", "bytes", "date", "decimal", "double", "enum", "float", "int", "json", "local-timestamp",
    "long", "map", "null", "record", "recursion", "string", "time", "timestamp", "union", "unsigned", "uuid",
]  # fmt: skip
TIMES: Final = ("date", "time", "timestamp", "local-timestamp")
NUMBERS: Final = frozenset(("int", "long", "unsigned", "float", "double"))
US: Final = 1000
MS: Final = 1000 * US
"""Units of time, in nanoseconds."""
NANOS: Final = "nanos"
"""The `logical` of a field for the nanoseconds of a time. The `name` of its type is that of the time's field."""
NODES_MAX: Final = 10_000
REPEATS_MAX: Final = 1000
"""The limit for further uses of named records. A schema with more has too many columns for a table."""
DEPTH_MAX: Final = 40
DECIMAL_BYTES_MAX: Final = 16 << 10
"""About 39 000 digits. Converting between bytes and digits takes quadratic time."""
SCALE_MAX: Final = 16_383
"""The largest scale of any supported database (PostgreSQL's)."""
_DETAILS: Final = {"connect.type": str, "connect.version": int, "connect.doc": str}
_EXACT: Final = Context(prec=100_000)


class Field(Struct, frozen=True, omit_defaults=True):
    """A field of a record. `default` is in the form of JSON input, or `UNSET`."""

    name: str
    type: Type
    default: Any = UNSET
    aliases: tuple[str, ...] = ()
    number: int = 0
    """The number of a Protobuf field, which identifies it in all versions of its message."""
    oneof: str = ""
    """The Protobuf oneof that the field is a member of."""
    generation: int = 0
    """Tells apart the Protobuf fields that have had the same number. See `history.Numbers`."""
    earlier: tuple[str, ...] = ()
    """In a merged Avro type, the other names that values of the field were written with."""
    is_inferred: bool = False
    """Values have the field, but their JSON Schema does not declare it."""


class Type(Struct, frozen=True, omit_defaults=True):
    """A type. The kind `recursion` stands for the enclosing record of the same name, and `json` for JSON in text."""

    kind: Kind
    nullable: bool = False
    name: str = ""
    fields: tuple[Field, ...] = ()
    parts: tuple[Type, ...] = ()
    """The element of an array, the value of a map, or the branches of a union."""
    symbols: tuple[str, ...] = ()
    precision: int = 38
    """The digits of a decimal. 0 means that there is no limit, and that each value has its own scale."""
    scale: int = 9
    unit_ns: int = MS
    """The unit of a time or a timestamp that is given as a number."""
    is_connect: bool = False
    """JSON holds the value as Connect writes it: times as numbers, and bytes and decimals in Base64."""
    connect_name: str = ""
    """The name of the Connect schema that this type was written from, such as `io.debezium.time.Date`."""
    connect_parameters: tuple[tuple[str, str], ...] = ()
    connect_details: tuple[tuple[str, Any], ...] = ()
    """The rest of that schema, by Confluent's names: `connect.type`, `connect.version` and `connect.doc`."""
    wire: str = ""
    """The format's own name of the stored type, such as `fixed` or `sint32`. `union` if a value names its branch."""
    logical: str = ""
    """An Avro logical type whose values stay as they are stored, because Python's types would round them."""
    size: int = 0
    """The bytes of an Avro `fixed`."""
    aliases: tuple[str, ...] = ()
    """The earlier names of a named Avro type."""
    numbers: tuple[int, ...] = ()
    """The numbers of a Protobuf enum's symbols."""
    default_symbol: str = ""
    """What an Avro enum reads for a symbol that it lacks."""
    null_at: int | None = None
    """The position of null in the Avro union that holds this type: -1 if it has none, and None without a union."""
    key: Type | None = None
    """The key of a map, unless it is a string."""


ANY: Final = Type("any", nullable=True)
NULL: Final = Type("null", nullable=True)
"""The inferred type of values that were all null so far."""


class Expansion:
    """Limits the translation of a schema, whose named types can expand exponentially. The rest becomes `ANY`."""

    def __init__(self, repeats: int = NODES_MAX) -> None:
        self._left, self.repeats, self._names = NODES_MAX, repeats, set[str]()

    def is_repeated(self, name: str) -> bool:
        """Count a use of a named record. Return whether it is one too many."""
        if name in self._names:
            self.repeats -= 1
            return self.repeats < 0
        self._names.add(name)
        return False

    def is_exhausted(self, depth: int) -> bool:
        """Count one more type."""
        self._left -= 1
        return self._left < 0 or depth > DEPTH_MAX


def expanded(translate: Callable[[Expansion], Type]) -> Type:
    """Translate a schema. If it repeats records too often, only the first use of each is expanded."""
    found = translate(expansion := Expansion(REPEATS_MAX))
    return found if expansion.repeats >= 0 else translate(Expansion(0))


def union_of(branches: Sequence[Type], *, nullable: bool) -> Type:
    """Return the type of a choice between these types, which do not include null."""
    nullable = nullable or any(branch.nullable for branch in branches)
    flat = [part for branch in branches for part in (branch.parts if branch.kind == "union" else [branch])]
    if not flat or any(branch.kind == "any" for branch in flat):
        return ANY
    if len(flat) == 1:
        return replace(flat[0], nullable=nullable)
    return Type("union", nullable, parts=tuple(replace(branch, nullable=False) for branch in flat))


def branch_names(union: Type) -> list[str]:
    """Return a distinct name for each branch: that of a named type, without its namespace if possible, or its kind."""
    full = [part.name or part.kind for part in union.parts]
    for names in ([name.rpartition(".")[2] for name in full], [name.replace(".", "_") for name in full]):
        if len({name.lower() for name in names}) == len(names):
            return names
    return [f"{name}_{position}" for position, name in enumerate(names, 1)]


def annotated(type_: Type, name: Any, parameters: Any, node: Any = None) -> Type:
    """Return a type with the name, the parameters and the details in `node` of its Connect schema, unless malformed."""
    pairs = tuple((key, str(text)) for key, text in parameters.items()) if isinstance(parameters, dict) else ()
    details = tuple((key, node[key]) for key, kind in _DETAILS.items() if node and type(node.get(key)) is kind)
    name = name if isinstance(name, str) else ""
    return replace(type_, connect_name=name, connect_parameters=pairs, connect_details=details)


def decimal_of(data: bytes, scale: int) -> Decimal:
    """Decode a decimal. `data` is the unscaled number in big-endian two's complement. May raise `ValueError`."""
    if len(data) > DECIMAL_BYTES_MAX:
        raise ValueError(f"a decimal has {len(data)} bytes, and at most {DECIMAL_BYTES_MAX} are supported")
    return Decimal(int.from_bytes(data, "big", signed=True)).scaleb(-_checked(scale), _EXACT)


def unscaled(value: Decimal, scale: int) -> bytes:
    """Encode a decimal as its unscaled number, or raise `ValueError` if it has more decimal places than `scale`."""
    if value.is_finite() and value.adjusted() > 8 * DECIMAL_BYTES_MAX:
        raise ValueError(f"a decimal has {value.adjusted()} digits, which is too many")
    number = value.scaleb(_checked(scale), _EXACT)
    if not number.is_finite() or number != (whole := int(number)):
        raise ValueError(f"{value} has more than {scale} decimal places, the scale of its schema")
    return signed_bytes(whole)


def signed_bytes(number: int) -> bytes:
    """Encode a number in the fewest bytes of big-endian two's complement."""
    if number >= 0:
        return number.to_bytes(number.bit_length() // 8 + 1)
    return number.to_bytes((~number).bit_length() // 8 + 1, signed=True)


def _checked(scale: int) -> int:
    if abs(scale) > SCALE_MAX:
        raise ValueError(f"a decimal's scale is {scale}, and at most {SCALE_MAX} is supported")
    return scale
