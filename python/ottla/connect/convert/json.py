"""JSON with or without schemas, compatible with Kafka's JsonConverter."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Annotated, Any, Final

from ottla._schemas.values import Convert
from ottla.connect.api import DataError, Setting
from ottla.connect.convert.json_schemas import from_json, to_json
from ottla.connect.convert.json_values import Number, Style, decoder, read_json, write_json
from ottla.connect.convert.json_writer import writer
from ottla.connect.schema import DECIMAL_NAME, PerSchema, Schema
from ottla.connect.settings import ConfigType, parsed_by

_scan = json.JSONDecoder().raw_decode
_scan_exactly = json.JSONDecoder(parse_float=Number).raw_decode


def _fixed_schema(text: str | None) -> Schema | None:
    return from_json(read_json(text.encode())) if text else None


@dataclass(frozen=True, kw_only=True)
class JsonConfig:
    unlisted = ("plain.types",)
    schemas_enable: Annotated[
        bool,
        Setting(
            "Include the schema in each serialized value.",
            importance="HIGH",
            group="Schemas",
            width="MEDIUM",
            display_name="Enable Schemas",
        ),
    ] = True
    schemas_cache_size: Annotated[
        int,
        Setting(
            "Maximum number of cached schemas.",
            importance="HIGH",
            kind=ConfigType.INT,
            group="Schemas",
            width="MEDIUM",
            display_name="Schema Cache Size",
        ),
    ] = 1000
    schema_content: Annotated[
        str | None,
        Setting(
            "A fixed schema for reading values that do not include one.",
            importance="HIGH",
            group="Schemas",
            width="MEDIUM",
            display_name="Schema Content",
            check=parsed_by(_fixed_schema, DataError),
        ),
    ] = None
    decimal_format: Annotated[
        str,
        Setting(
            "How decimals are written.",
            importance="LOW",
            group="Serialization",
            width="MEDIUM",
            display_name="Decimal Format",
            choices=("BASE64", "NUMERIC"),
            any_case=True,
        ),
    ] = "BASE64"
    replace_null_with_default: Annotated[
        bool,
        Setting(
            "Replace a null with the field's default, if it has one.",
            importance="LOW",
            group="Serialization",
            width="MEDIUM",
            display_name="Replace null with default",
        ),
    ] = True
    plain_types: Annotated[
        tuple[str, ...],
        Setting(
            "The types that are readable without a schema if schemas.enable is false. decimal: a number, or a string "
            "if it may have more than 15 digits. time: dates and times in ISO 8601. interval: durations in ISO 8601.",
            importance="LOW",
            group="Serialization",
            choices=("decimal", "time", "interval"),
        ),
    ] = ()


_SMALL_BYTES_MAX: Final = 4096
_FIELDS_MAX: Final = 5_000_000
_FIELD_BYTES: Final = 64
"""A name or a default counts as one more field for each such part of it."""


def _widest(schema: Schema | None) -> tuple[int, int]:
    """Return the most fields that an object can expand to under a schema, and the most that a null element can."""
    if schema is None:
        return 0, 0
    of_object = sum(1 + (len(field.name) + _default_bytes(field.schema)) // _FIELD_BYTES for field in schema.fields)
    of_null = max(_default_bytes(schema.key), _default_bytes(schema.element)) // _FIELD_BYTES
    inner = list(map(_widest, (schema.key, schema.element, *(field.schema for field in schema.fields))))
    return max(of_object, *(each[0] for each in inner)), max(of_null, *(each[1] for each in inner))


def _default_bytes(schema: Schema | None) -> int:
    return 0 if schema is None or schema.default is None else len(repr(schema.default))


def _check_expansion(schema: Schema | None, data: bytes, start: int) -> None:
    """Raise `DataError` if a payload could yield too many fields: `{}` yields all those of its struct."""
    if (
        len(data) > _SMALL_BYTES_MAX
        and (objects := data.count(b"{", start)) + (nulls := data.count(b"null", start)) > 100
    ):
        of_object, of_null = _widest(schema)
        if objects * of_object + nulls * of_null > _FIELDS_MAX:
            raise DataError(f"the value may expand to more than {_FIELDS_MAX} fields under its schema")


class JsonConverter:
    """`{"schema": ..., "payload": ...}`, or the payload alone with `schemas.enable=false`."""

    config_type = JsonConfig

    def __init__(self, config: JsonConfig, *, is_key: bool = False) -> None:
        self._config, self.has_schemas = config, config.schemas_enable
        self._keep_null = keep_null = not config.replace_null_with_default
        plain = () if self.has_schemas else config.plain_types
        self._style = Style(config.decimal_format.upper() == "NUMERIC", keep_null, plain)
        self._writers = PerSchema(self._writer)
        self._schema: Schema | None = None
        """The schema that `_write` is for. Most records have that of their predecessor."""
        fixed = _fixed_schema(config.schema_content)
        self._fixed = (fixed, decoder(fixed, keep_null=keep_null)) if fixed is not None else None
        self._last: tuple[bytes, Schema | None, Convert] = b"", None, decoder(None)
        """The last envelope up to its payload, with its schema."""
        self._scan = _scan
        self._decoders: dict[bytes, tuple[Schema | None, Convert]] = {}

    def to_bytes(self, topic: str, schema: Schema | None, value: Any) -> bytes | None:
        if schema is None:
            if value is None:
                return None
            written = write_json(value)
            return b'{"schema":null,"payload":%b}' % written if self.has_schemas else written
        if schema is not self._schema:
            self._write, self._schema = self._writers(schema), schema
        return self._write(value)

    def with_readable_decimals(self) -> JsonConverter:
        """Return this converter, or a similar one if it writes decimals in base64 without their scale."""
        if self.has_schemas or self._style.numeric:
            return self
        return JsonConverter(replace(self._config, plain_types=(*self._config.plain_types, "decimal")))

    def _writer(self, schema: Schema) -> Callable[[Any], bytes]:
        if not self.has_schemas:
            return writer(schema, self._style)
        return writer(schema, self._style, b'{"schema":%b,"payload":' % write_json(to_json(schema)), b"}")

    def from_bytes(self, topic: str, data: bytes | None) -> tuple[Schema | None, Any]:
        if data is None:
            return None, None
        beginning, schema, decode = self._last
        # Fast path: skip the schema if it is the same as in the previous record. It makes up most of the bytes.
        if schema and data.startswith(beginning):
            try:
                payload, end = self._scan(text := data[len(beginning) :].decode())
            except (ValueError, RecursionError):
                text, end = "", 0  # `read_json` below reports the error
            if text[end:] == "}":
                _check_expansion(schema, data, len(beginning))
                return schema, decode(payload)
        if not self.has_schemas:
            return None, read_json(data)
        found = read_json(data, Number)
        if self._fixed is not None:
            _check_expansion(self._fixed[0], data, 0)
            return self._fixed[0], self._fixed[1](found)
        if not isinstance(found, dict) or found.keys() != {"schema", "payload"}:
            raise DataError(
                "with schemas.enable=true a value must be a JSON object with only 'schema' and 'payload': "
                "plain JSON needs schemas.enable=false in the converter's configuration"
            )
        schema, decode = self._decoder(found["schema"])
        _check_expansion(schema, data, 0)
        return schema, decode(found["payload"]) if schema else read_json(data)["payload"]

    def _decoder(self, written: Any) -> tuple[Schema | None, Convert]:
        key = write_json(written)
        found = self._decoders.get(key)
        if found is None:
            schema = from_json(written)
            found = (schema, decoder(schema, keep_null=self._keep_null))
            if len(self._decoders) >= 1_000:
                self._decoders.clear()
            self._decoders[key] = found
        self._scan = _scan_exactly if DECIMAL_NAME.encode() in key else _scan
        self._last = b'{"schema":%b,"payload":' % key, *found
        return found
