"""Protobuf schemas of a registry, and the translation between descriptors and `Type`. Requires `protobuf`."""

from __future__ import annotations

import base64
import re
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import cache, cached_property, lru_cache, partial
from typing import Any, Final

from google.protobuf import descriptor_pb2
from msgspec.structs import replace

from ottla._native import PlanReader
from ottla._schemas.classes.models import OBJECT
from ottla._schemas.formats import protobuf_types
from ottla._schemas.formats.codec import Codec, Read, Write
from ottla._schemas.formats.plan import FROM_JSON, PLAIN, Source, reader_of
from ottla._schemas.formats.protobuf import is_map, pool_of, read_indexes, write_indexes
from ottla._schemas.formats.protobuf_imports import META, built_in
from ottla._schemas.formats.protobuf_plans import Reading, Writing, message_reader
from ottla._schemas.formats.protobuf_types import MESSAGES, SCALARS, type_of_message
from ottla._schemas.resolution import BRANCH, short_name
from ottla._schemas.shown import from_shown
from ottla._schemas.types import ANY, Field, Type
from ottla._schemas.values import Branch, Converter, from_json, same

READERS_MAX: Final = 100
"""The limit for the message types of one file whose plans are kept."""
_FIELD: Final = descriptor_pb2.FieldDescriptorProto
_WRITTEN: Final = {kind: names.split()[0] for kind, names in SCALARS.items()} | dict.fromkeys(
    ("enum", "uuid", "local-timestamp"), "STRING"
)
_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")


class ProtobufCodec(Codec):
    """A `.proto` file. A payload begins with the position of its message type.

    A value is written as the first message, unless it is a `Branch` with the name of another. For JSON, see `path_for`.

    Args:
        texts: Base64 descriptors by name, in dependency order, with the main file last.
    """

    format = "PROTOBUF"

    def __init__(self, texts: Mapping[str, str]) -> None:
        files = [descriptor_pb2.FileDescriptorProto.FromString(base64.b64decode(text)) for text in texts.values()]
        for name, file in zip(texts, files, strict=True):
            file.name = name or file.name or "default"
        self._pool = pool_of(files)
        described = self._pool.FindFileByName(files[-1].name).message_types_by_name
        self._messages = [described[message.name] for message in files[-1].message_type]
        self._readers: dict[tuple[tuple[int, ...], bool], PlanReader] = {}
        self.read = partial(self._read, False)

    @classmethod
    def of_file(cls, file: Any) -> ProtobufCodec:
        """Return the codec for the descriptor of a file that `protoc` has compiled."""
        texts: dict[str, str] = {}

        def add(one: Any) -> None:
            for imported in one.dependencies:
                if imported.name not in texts and built_in(imported.name) is None:
                    add(imported)
            texts[one.name] = base64.b64encode(one.serialized_pb).decode()

        add(file)
        return cls(texts)

    def message_type(self, path: Sequence[int]) -> Any:
        """Return the descriptor at a position in the file, or raise `ValueError`."""
        try:
            found = self._messages[path[0]]
            for index in path[1:]:
                found = list(found.nested_types)[index]
        except (IndexError, OverflowError):
            raise ValueError(f"the Protobuf schema has no message at the index {list(path)}") from None
        return found

    @cached_property
    def type(self) -> Type:
        return self.type_of(b"\0")

    @property
    def has_several_types(self) -> bool:
        fields = ((message, field) for message in self._messages for field in message.fields)
        elements = ((owner, f.message_type.fields[1] if is_map(f) else f) for owner, f in fields)
        inner = {field.message_type for owner, field in elements if field.message_type is not owner}
        return sum(message not in inner for message in self._messages) != 1

    def version_of(self, written: Type) -> Type | None:
        names = [message.name for message in self._messages]
        return self.type_at((names.index(name),)) if (name := short_name(written.name)) in names else None

    def type_of(self, payload: bytes) -> Type:
        return self.type_at(read_indexes(payload)[0])

    @cached_property
    def _types(self) -> dict[tuple[int, ...], Type]:
        return {}

    def type_at(self, path: tuple[int, ...]) -> Type:
        if path not in self._types:
            self._types[path] = self._revise(type_of_message(self.message_type(path)))
        return self._types[path]

    def message_named(self, name: str) -> Any:
        """Return the descriptor of a message by its full name, or None."""
        with suppress(KeyError):
            return self._pool.FindMessageTypeByName(name)
        return None

    def message_reader(self, path: tuple[int, ...], *, is_exact: bool = False) -> PlanReader:
        """Return the reader for the messages of one type, without their position."""
        if (read := self._readers.get((path, is_exact))) is None:
            if len(self._readers) >= READERS_MAX:
                self._readers.clear()
            read = self._readers[path, is_exact] = message_reader(self.message_type(path), is_exact=is_exact)
        return read

    def plan_of(self, indexes: bytes) -> PlanReader:
        return self._lenient_plan(read_indexes(indexes)[0])

    @cached_property
    def _lenient_plan(self) -> Callable[[tuple[int, ...]], PlanReader]:
        reading = partial(Reading, is_exact=True, is_lenient=True)
        return lru_cache(READERS_MAX)(lambda path: reader_of("PROTOBUF", reading().message(self.message_type(path))))

    @cached_property
    def read_exactly(self) -> Read:
        return partial(self._read, True)

    def _read(self, is_exact: bool, data: bytes, start: int = 0, /) -> Any:
        path, size = read_indexes(data[start : start + 200])
        return self.message_reader(path, is_exact=is_exact)(data, start + size)

    @cached_property
    def _paths(self) -> dict[str, tuple[int, ...]]:
        """The positions of all messages by their full names, outer ones first."""
        found = {}
        queue: list[tuple[tuple[int, ...], Any]] = [((index,), message) for index, message in enumerate(self._messages)]
        for path, message in queue:  # grows
            if not message.GetOptions().map_entry:
                found[message.full_name] = path
                queue += [((*path, index), inner) for index, inner in enumerate(message.nested_types)]
        return found

    def path_named(self, name: str) -> tuple[int, ...] | None:
        """Return the position of a message by its full name, or else by its name without a package."""
        if name in self._paths:
            return self._paths[name]
        return next((path for full_name, path in self._paths.items() if short_name(full_name) == name), None)

    def path_for(self, names: Collection[str]) -> tuple[int, ...]:
        """Return the position of the message that fields with these names stand for.

        That is the first message of the file, if it has them all. Otherwise it is the first with exactly these fields,
        or else the only one that has them all. If none has them, it is the first message again, which will reject them.

        Raises:
            ValueError: Several messages have them all, and more.
        """
        if all(name in self.message_type((0,)).fields_by_name for name in names):
            return (0,)
        return self._other_path_for(frozenset(names))

    @cached_property
    def _other_path_for(self) -> Callable[[frozenset[str]], tuple[int, ...]]:
        return lru_cache(READERS_MAX)(self._search)

    def _search(self, names: frozenset[str]) -> tuple[int, ...]:
        fields = {name: set(self.message_type(path).fields_by_name) for name, path in self._paths.items()}
        candidates = [name for name, own in fields.items() if own >= names]
        if exact := [name for name in candidates if fields[name] == names]:
            return self._paths[exact[0]]
        if len(candidates) > 1:
            first, second, *_ = candidates
            raise ValueError(
                f'both {first} and {second} have these fields: name the message, as {{"{first}": {{...}}}}'
            )
        return self._paths[candidates[0]] if candidates else (0,)

    def type_for_columns(self, names: Collection[str]) -> Type:
        if BRANCH in names and BRANCH not in self.message_type((0,)).fields_by_name:
            messages = (self.type_at((index,)) for index in range(len(self._messages)))
            return Type("union", parts=tuple(messages), wire="union")
        # A table has further columns, such as `_key`, and a message may have got further fields since.
        fields = {field for path in self._paths.values() for field in self.message_type(path).fields_by_name.keys()}  # noqa: SIM118
        path = self.path_for(fields.intersection(names))
        return self.type if path == (0,) else Type("union", parts=(self.type_at(path),), wire="union")

    def read_shown(self, payload: bytes) -> Any:
        value, path = super().read_shown(payload), read_indexes(payload)[0]
        if path == (0,) or self.path_for(value) == path:
            return value
        return Branch.of(self.message_type(path).full_name, value)

    def write_text(self, text: bytes) -> bytes:
        path, value = self._message_of(from_json(text))
        return self._text_writer(path)(value)

    def _message_of(self, value: Any) -> tuple[tuple[int, ...], Any]:
        """Return the position and the fields of the message in parsed JSON, which may be `{name: fields}`."""
        if not isinstance(value, dict):
            return (0,), value
        if len(value) == 1:
            ((name, fields),) = value.items()
            is_field = name in self.message_type(self.path_for(value)).fields_by_name
            if not is_field and (path := self.path_named(name)):
                return path, fields
        return self.path_for(value), value

    @cached_property
    def _text_writer(self) -> Callable[[tuple[int, ...]], Write]:
        return lru_cache(READERS_MAX)(self._new_text_writer)

    def _new_text_writer(self, path: tuple[int, ...]) -> Write:
        type_ = self.type_at(path)
        to_stored = from_shown(type_) or same
        write = self.dict_writer(path, b"", FROM_JSON)

        def write_parsed(value: Any) -> bytes:
            try:
                return write(to_stored(value))
            except ValueError:
                Converter(type_)(value)  # names what was given, such as a misspelled field, before what is missing
                raise

        return write_parsed

    def writer(self, prefix: bytes = b"", source: Source = PLAIN) -> Write:
        if source.model is not None:
            return self._message_writer(prefix, source, (0,))
        first = self.dict_writer((0,), prefix, source)

        @lru_cache(READERS_MAX)
        def writer_of(name: str) -> Write:
            path = self.path_named(name)
            return first if path is None else self.dict_writer(path, prefix, source)

        return lambda value: writer_of(value.name)(value) if type(value) is Branch else first(value)

    def _message_writer(self, prefix: bytes, source: Source, path: tuple[int, ...]) -> Write:
        root = Writing(source).message(self.message_type(path), source.model.type if source.model else None)
        return source.writer("PROTOBUF", root, prefix + write_indexes(path))

    def dict_writer(self, path: tuple[int, ...], prefix: bytes = b"", source: Source = PLAIN) -> Write:
        """Return the writer for one message. A second plan takes the rare times for which the first has no form."""
        write = self._message_writer(prefix, source, path)
        exact = cache(partial(self._message_writer, prefix, replace(source, is_exact=True), path))

        def write_dict(value: Any) -> bytes:
            try:
                return write(value)
            except ValueError as error:
                with suppress(ValueError):
                    return exact()(value)
                raise _explained(error, self.type_at(path)) from None

        return write_dict


def _explained(error: ValueError, message: Type) -> ValueError:
    """Return a clearer error for a null in a list or a map, where the field itself may be null."""
    found = re.search(r"'([\w.]+)' is null, which is not allowed", str(error))
    if found is None:
        return error
    type_ = message
    for name in found[1].split("."):
        record = type_.parts[0] if type_.parts else type_
        type_ = next((field.type for field in record.fields if field.name == name), ANY)
    if not type_.parts:
        return error
    return ValueError(
        f"the field {found[1]!r} has a null element, which Protobuf cannot hold. Avro and JSON Schema can"
    )


def to_protobuf(type_: Type) -> str:
    """Return the Base64 descriptor of a file whose first message is this record. Fields are numbered in order.

    Raises:
        TypeError: Protobuf cannot express the type.
    """
    if type_.kind != "record":
        raise TypeError("Protobuf needs a class with fields")
    file = descriptor_pb2.FileDescriptorProto(name="default", syntax="proto3")
    imports: set[str] = set()
    _add_message(file, type_, imports)
    file.dependency.extend(sorted(imports))
    pool_of([file])  # raises TypeError for conflicting names
    return base64.b64encode(file.SerializeToString(deterministic=True)).decode()


def _add_message(file: Any, record: Type, imports: set[str]) -> None:
    if any(message.name == record.name for message in file.message_type):
        return
    message = file.message_type.add(name=record.name)
    for number, field in enumerate(record.fields, 1):
        where = f"{record.name}.{field.name}"
        _check_field(field, where)
        holder = _add_field(message, field, number)
        element = field.type.parts[0] if field.type.kind in ("array", "map") else field.type
        _set_type(holder, element, imports, where)
        if element.kind == "decimal" and field.type.kind != "map":  # an entry's fields have no options
            protobuf_types.set_params(
                holder.options, {"precision": str(element.precision), "scale": str(element.scale)}
            )
            imports.add(META)
        if element.kind in ("record", "recursion"):
            _add_message(file, element, imports)


def _check_field(field: Field, where: str) -> None:
    if not _NAME.fullmatch(field.name):
        raise TypeError(f"{where}: Protobuf allows only letters, digits and underscores in a name")
    if field.type.wire == "tuple":
        raise TypeError(f"{where}: Protobuf has no tuples of mixed types. Use a class, or json_schema")
    if field.type.kind in ("array", "map"):
        element = field.type.parts[0]
        if element.nullable and element.kind != "any":
            raise TypeError(f"{where}: Protobuf has no null in lists and dicts")


def _add_field(message: Any, field: Field, number: int) -> Any:
    """Add a field without its type. Return the descriptor that gets the type: for a map, that of its values."""
    added = message.field.add(name=field.name, number=number, label=_FIELD.LABEL_OPTIONAL)
    if field.type.kind in ("array", "map"):
        added.label = _FIELD.LABEL_REPEATED
    elif field.type.nullable and field.type.kind in _WRITTEN:
        added.proto3_optional = True
        added.oneof_index = len(message.oneof_decl)
        message.oneof_decl.add(name=f"_{field.name}")
    if field.type.kind != "map":
        return added
    entry_name = "".join(word[:1].upper() + word[1:] for word in field.name.split("_")) + "Entry"
    _set_message_type(added, f"{message.name}.{entry_name}")
    entry = message.nested_type.add(name=entry_name)
    entry.options.map_entry = True
    entry.field.add(name="key", number=1, label=_FIELD.LABEL_OPTIONAL, type=_FIELD.TYPE_STRING)
    return entry.field.add(name="value", number=2, label=_FIELD.LABEL_OPTIONAL)


def _set_type(holder: Any, type_: Type, imports: set[str], where: str) -> None:
    if type_.kind in _WRITTEN:
        holder.type = _FIELD.Type.Value(f"TYPE_{_WRITTEN[type_.kind]}")
    elif type_.kind in MESSAGES:
        _set_message_type(holder, MESSAGES[type_.kind])
        imports.add(protobuf_types.file_of(MESSAGES[type_.kind]))
    elif type_.kind in ("record", "recursion"):
        _set_message_type(holder, type_.name)
    elif type_.kind == "any":
        _set_message_type(holder, "google.protobuf.Struct" if type_.connect_name == OBJECT else "google.protobuf.Value")
        imports.add("google/protobuf/struct.proto")
    else:
        raise TypeError(f"{where}: Protobuf has no unions or nested lists. Use json_schema")


def _set_message_type(holder: Any, full_name: str) -> None:
    holder.type = _FIELD.TYPE_MESSAGE
    holder.type_name = f".{full_name}"
