"""JSON Schema. `jsonschema` validates, `referencing` resolves, and `json_comparison` checks compatibility."""

from __future__ import annotations

import json
from collections.abc import Mapping
from functools import cached_property
from typing import Any

import jsonschema
from jsonschema.validators import validator_for
from referencing import Registry, Resource
from referencing.exceptions import Unresolvable
from referencing.jsonschema import DRAFT7

from ottla._common.expressions import InvalidExpression
from ottla.registry.formats.base import ParsedSchema, SchemaError
from ottla.registry.formats.json_comparison import Comparison, Subschema
from ottla.registry.records import from_json, to_json


class JsonSchema:
    def __init__(self, text: str, references: Mapping[str, str]) -> None:
        self.document = _load(text)
        try:
            documents = {name: _load(other) for name, other in references.items()} | {"": self.document}
            resources = {name: Resource.from_contents(one, DRAFT7) for name, one in documents.items()}
            registry: Registry[Any] = Registry().with_resources(resources.items())
            self.root = Subschema(self.document, registry.resolver_with_root(resources[""]))
            self.root.check_references()
        except Unresolvable as error:
            raise SchemaError(f"Unresolved reference {error.ref}") from error
        except (TypeError, AttributeError) as error:  # a keyword has a value of the wrong type
            self.validate()
            raise SchemaError(str(error)) from error
        self.canonical = self.resolved = to_json(self.document)

    def validate(self) -> None:
        try:
            validator_for(self.document, default=jsonschema.Draft7Validator).check_schema(self.document)
        except jsonschema.SchemaError as error:
            raise SchemaError(f"{error.json_path}: {error.message}") from error
        except RecursionError as error:
            raise SchemaError("nested too deeply") from error

    @cached_property
    def normalized(self) -> str:
        return json.dumps(self.document, separators=(",", ":"), ensure_ascii=False, sort_keys=True)

    def cannot_read(self, writer: ParsedSchema) -> list[str]:
        assert isinstance(writer, JsonSchema)
        try:
            return Comparison().differences(writer.root, self.root)
        except InvalidExpression as error:
            return [f"patternProperties cannot be compared: {error}"]
        except (TypeError, AttributeError, ValueError):
            for schema in (self, writer):  # a stored schema may be invalid
                schema.validate()
            raise


def _load(text: str) -> Any:
    try:
        document = from_json(text)
    except ValueError as error:
        raise SchemaError(f"not JSON: {error}") from error
    if not isinstance(document, (dict, bool)):
        raise SchemaError("a JSON Schema must be an object or a boolean")
    return document
