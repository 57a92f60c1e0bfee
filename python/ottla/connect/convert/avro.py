"""The Avro schema for a Connect schema, with the names and annotations of Confluent's converter."""

from __future__ import annotations

from base64 import b64decode
from itertools import count
from typing import Any, Final

from ottla._schemas.logical import NANOSECONDS, nanoseconds_of
from ottla._schemas.types import US
from ottla.connect.api import DataError
from ottla.connect.convert.json_values import encoder
from ottla.connect.convert.typed import KINDS, to_type
from ottla.connect.schema import (
    DATE_NAME,
    DECIMAL_NAME,
    PRECISION,
    SCALE,
    TIME_NAME,
    TIMESTAMP_NAME,
    UNIT,
    Field,
    Schema,
    SchemaType,
)

NAMESPACE: Final = "io.confluent.connect.avro"
_LOGICAL: Final = {
    DATE_NAME: "date",
    TIME_NAME: "time-millis",
    TIMESTAMP_NAME: "timestamp-millis",
    DECIMAL_NAME: "decimal",
}
_LOCAL: Final[dict[str | None, str]] = {
    "io.debezium.time.Timestamp": "local-timestamp-millis",
    "io.debezium.time.MicroTimestamp": "local-timestamp-micros",
}


class _Writer:
    """A builder of one Avro schema. Each record type is defined once, and referenced by name after that."""

    def __init__(self, keeps_precision: bool) -> None:
        self._keeps_precision = keeps_precision
        self._written: dict[str, tuple[Field, ...]] = {}
        self._unnamed = 0
        self._namespace = ""
        """That of the enclosing record, which Avro also gives to each name without one."""

    def write(self, schema: Schema | None) -> Any:
        if schema is None:
            raise DataError("Avro needs a schema for each value: this one has none")
        made = self._write(schema)
        if not schema.optional:
            return made
        return [made, "null"] if schema.default is not None else ["null", made]

    def _write(self, schema: Schema) -> Any:
        extra = self._annotations(schema)
        if schema.type is SchemaType.ARRAY:
            return {"type": "array", "items": self.write(schema.element)} | extra
        if schema.type is SchemaType.MAP:
            if schema.key is not None and schema.key.type is SchemaType.STRING and not schema.key.optional:
                return {"type": "map", "values": self.write(schema.element)} | extra
            raise DataError("a map with non-string keys cannot be written in Avro")
        if schema.type is SchemaType.STRUCT:
            return self._record(schema, extra)
        # A format's own local timestamp has Debezium's name only within Connect, which lacks such a type.
        if schema.name in _LOCAL and not to_type(schema).connect_name:
            return {"type": "long", "logicalType": _LOCAL[schema.name]}
        name = KINDS[schema.type]
        if schema.type in (SchemaType.INT8, SchemaType.INT16):
            extra["connect.type"] = schema.type.value
        if (logical := _LOGICAL.get(schema.name or "")) is not None:
            extra["logicalType"] = logical
            if schema.name == DECIMAL_NAME:
                precision, scale = int(schema.parameters.get(PRECISION, "0")), int(schema.parameters.get(SCALE, "0"))
                if not (type_ := to_type(schema)).connect_name:  # it is from a format's own decimal
                    precision = type_.precision
                extra |= {"precision": max(self._keeps_precision * precision or 64, precision, scale), "scale": scale}
            elif schema.parameters.get(UNIT) == "us":
                return {"type": "long", "logicalType": logical.replace("millis", "micros")}
        elif (logical := to_type(schema).logical) in NANOSECONDS:
            extra["logicalType"] = logical
        return {"type": name} | extra if extra else name

    @staticmethod
    def _annotations(schema: Schema) -> dict[str, Any]:
        found = {
            "connect.name": schema.name,
            "connect.version": schema.version,
            "connect.doc": schema.doc,
            "connect.parameters": dict(schema.parameters) or None,
        }
        return {name: value for name, value in found.items() if value is not None}

    def _record(self, schema: Schema, extra: dict[str, Any]) -> Any:
        if schema.name is None:
            self._unnamed += 1
            full = f"{NAMESPACE}.ConnectDefault" + (str(self._unnamed) if self._unnamed > 1 else "")
        else:
            full = schema.name
        is_qualified = "." in full
        if self._namespace and not is_qualified:
            full = f"{self._namespace}.{full}"
        base, numbers = full, count(2)
        while self._written.get(full, schema.fields) != schema.fields:  # all unions have one name, for example
            full = f"{base}{next(numbers)}"
        if full in self._written:
            return full
        self._written[full] = schema.fields
        namespace, _, name = full.rpartition(".")
        enclosing, self._namespace = self._namespace, namespace
        fields = [self._field(f) for f in schema.fields]
        self._namespace = enclosing
        place = {"namespace": namespace} if is_qualified else {}
        return {"type": "record", "name": name} | place | {"fields": fields} | extra

    def _field(self, field: Field) -> dict[str, Any]:
        made = {"name": field.name, "type": self.write(field.schema)}
        if field.schema.default is not None:
            default = encoder(field.schema)(field.schema.default)
            if field.schema.parameters.get(UNIT) == "us":
                default = nanoseconds_of(field.schema.default) // US
            made["default"] = b64decode(default).decode("latin-1") if field.schema.type is SchemaType.BYTES else default
        elif field.schema.optional:
            made["default"] = None
        return made


def to_avro(schema: Schema, *, keeps_precision: bool = False) -> Any:
    """Return the Avro schema in its JSON form. Without `keeps_precision`, a decimal has at least 64 digits.

    Raises:
        DataError: Avro cannot express the schema.
    """
    return _Writer(keeps_precision).write(schema)
