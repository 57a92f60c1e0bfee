"""The schema formats: parsing, canonical text and compatibility checks, without I/O."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from ottla.registry.formats.base import ParsedSchema

Parse = Callable[[str, Mapping[str, str]], ParsedSchema]
"""Parses a schema's text, given the texts of its references by name, in dependency order."""


def _avro(text: str, references: Mapping[str, str]) -> ParsedSchema:
    from ottla.registry.formats.avro import AvroSchema

    return AvroSchema(text, references)


def _json(text: str, references: Mapping[str, str]) -> ParsedSchema:
    from ottla.registry.formats.json_schema import JsonSchema

    return JsonSchema(text, references)


def _protobuf(text: str, references: Mapping[str, str]) -> ParsedSchema:
    from ottla.registry.formats.protobuf import ProtobufSchema

    return ProtobufSchema(text, references)


FORMATS: Mapping[str, Parse] = {"JSON": _json, "PROTOBUF": _protobuf, "AVRO": _avro}
