"""`Topic`: a topic's name together with the types of its keys and values."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any, Generic, Protocol, Self, TypeVar, final, get_args, overload

from ottla._schemas.registry.subjects import subject_for
from ottla.client._change import Change
from ottla.client._topic_serdes import (
    Format,
    TopicSerde,
    captured_key_serde,
    change_serde,
    key_serde_of,
    model_of,
    row_type,
    serde_of,
)
from ottla.client.serializers import Serde

if TYPE_CHECKING:

    class TopicName(Protocol):
        """A `str` that is not a `Topic`, so that a `Topic` of the wrong type does not pass as a mere name."""

        def __getnewargs__(self) -> tuple[str]: ...

else:
    TopicName = str

K = TypeVar("K")
V = TypeVar("V")
TopicKey = TypeVar("TopicKey")
TopicValue = TypeVar("TopicValue")
Row = TypeVar("Row")


@final
class Topic(str, Generic[K, V]):
    """A topic's name, with the types of its keys and values: `orders = Topic("orders", Order, key=str)`.

    It is a `str` that equals the name, so every call that takes a name accepts it. Producers, consumers, Streams and
    the test helpers then serialize with its types, in place of their own serializers. Declaring it does no I/O. Each
    client uses the schema registry of its own connection. See docs/schemas.md.

    Args:
        name: The topic's name.
        value: The type of the values: a dataclass, a pydantic model, a `msgspec.Struct`, another type that msgspec
            supports, a class from `protoc`, `Change[Row]` for a captured table, or a `Serde`.
        key: The type of the keys, likewise. For a captured table, a class with the key's columns, or the type of
            its only column.
        format: `"avro"`, `"protobuf"` or `"json_schema"` with a schema registry, or `"json"` without one. By default,
            `bytes`, `str`, `int`, `float` and `UUID` are written as by Kafka's standard serializers, a `dict` as JSON,
            and other types as Avro. Keys of those five types always have the standard form.
        auto_register: False: the schemas must be in the subjects `NAME-value` and `NAME-key` already.

    Attributes:
        name: The name as a plain `str`.
        key_serde: The serde of the keys, for the stores and groupings of Streams.
        value_serde: The same for the values.

    Raises:
        TypeError: The format cannot express a type.
        ValueError: The name or the format is invalid.
        ModuleNotFoundError: The format needs the extra `avro` or `schemas`.
    """

    __module__ = "ottla.client"

    name: str
    key_serde: Serde[K]
    value_serde: Serde[V]
    _declared: tuple[Any, Any, Format | None, bool]
    _has_only_rows: bool

    # fmt: off
    @overload
    def __new__(
        cls, name: str, value: type[TopicValue] | Serde[TopicValue], *,
        format: Format | None = None, auto_register: bool = True,
    ) -> Topic[bytes, TopicValue]: ...
    @overload
    def __new__(
        cls, name: str, value: type[TopicValue] | Serde[TopicValue], *, key: type[TopicKey] | Serde[TopicKey],
        format: Format | None = None, auto_register: bool = True,
    ) -> Topic[TopicKey, TopicValue]: ...
    @overload
    def __new__(
        cls, name: str, value: object, *, key: object = bytes, format: Format | None = None, auto_register: bool = True
    ) -> Self: ...
    # fmt: on
    def __new__(
        cls, name: str, value: object, *, key: object = bytes, format: Format | None = None, auto_register: bool = True
    ) -> Topic[Any, Any]:
        """Declare the topic."""
        if not isinstance(name, str) or not re.fullmatch(r"[A-Za-z0-9._-]{1,249}", name) or name in (".", ".."):
            raise ValueError(f"{name!r} is no topic name: it must have 1 to 249 letters, digits, '.', '_' or '-'")
        if format is not None and format not in get_args(Format):
            raise ValueError(f"format={format!r}: must be one of {', '.join(map(repr, get_args(Format)))}")
        self = super().__new__(cls, name)
        if (row := row_type(value)) is None:
            self.key_serde = key_serde_of(key, format, auto_register)
            self.value_serde = serde_of(value, format, auto_register)
        else:  # the connector has chosen the format, and each record shows it
            self.key_serde, self.value_serde = captured_key_serde(key), change_serde(row, False)
        self.name, self._declared, self._has_only_rows = str(self), (value, key, format, auto_register), False
        return self

    def rows(self: Topic[K, Change[Row]]) -> Topic[K, Row]:
        """Return this captured topic with the row after each change as its value, and `None` for a deletion.

        `builder.table(orders.rows())` is a table of the current rows. A truncation cannot be decoded, because its
        event does not name the deleted rows.

        Raises:
            TypeError: The topic's values are not `Change[Row]`.
        """
        if (row := row_type(self._declared[0])) is None or self._has_only_rows:
            raise TypeError(f"rows() is for a topic of Change[Row], and this is {self!r}")
        made = _declare(self.name, *self._declared)
        made.value_serde, made._has_only_rows = change_serde(row, True), True
        return made

    @property
    def _columns(self) -> tuple[bool, Any]:
        """Return for `ottla.scan` whether the values may have a schema id, and else the class of their JSON, if any."""
        value, _, format, _ = self._declared
        if row_type(value) is not None or subject_for(self) in self.schemas():
            return True, None
        if format != "json" or isinstance(value, Serde):
            return False, None
        from ottla._schemas.resolution import flattened, has_columns

        return False, value if has_columns(flattened(model_of(value).type)) else None

    def schemas(self) -> dict[str, tuple[str, str]]:
        """Return what a producer would register: by subject, the schema's type, such as `"AVRO"`, and its text."""
        serdes = {subject_for(self, is_key=True): self.key_serde, subject_for(self): self.value_serde}
        return {name: serde.schema for name, serde in serdes.items() if isinstance(serde, TopicSerde) and serde.schema}

    def __repr__(self) -> str:
        value, key = (re.sub(r"<class '|'>|[\w.<>]+\.", "", repr(kind)) for kind in self._declared[:2])
        return f"Topic({self.name!r}, {value}, key={key}){'.rows()' * self._has_only_rows}"

    def __getnewargs__(self) -> tuple[Any, Any, Any, Any, Any]:  # type: ignore[override]  # see `TopicName`
        return self.name, *self._declared

    def __reduce__(self) -> tuple[Any, ...]:
        if self._has_only_rows:
            return Topic.rows, (_declare(*self.__getnewargs__()),)
        return _declare, self.__getnewargs__()


def _declare(name: str, value: Any, key: Any, format: Format | None, auto_register: bool) -> Topic[Any, Any]:
    return Topic(name, value, key=key, format=format, auto_register=auto_register)
