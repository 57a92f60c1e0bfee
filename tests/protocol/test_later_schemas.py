"""Versions that kio does not have are on the wire as Apache Kafka 4.4.0 writes them."""

from __future__ import annotations

import base64
import json
import uuid
from pathlib import Path
from typing import Any

import pytest

from ottla._protocol.codec import decode_request, decode_response, encode_request, encode_response
from ottla._protocol.schema import FieldShape, StructShape, message_name, message_shape
from ottla._protocol.versions import ApiKey

GOLDEN = Path(__file__).parents[1] / "golden" / "messages"
EXAMPLES = json.loads((GOLDEN / "examples.json").read_text())
WRITTEN = (GOLDEN / "kafka-4.4.0.txt").read_text().split()
APIS = {message_name(api): api for api in ApiKey}
OTHER_NAMES = {"generation_id": "generationIdOrMemberEpoch"}


@pytest.mark.parametrize(("example", "written"), list(zip(EXAMPLES, WRITTEN, strict=True)))
def test_a_message_has_the_same_bytes_as_in_kafka(example: dict[str, Any], written: str) -> None:
    name, version = example["message"], example["version"]
    is_request = name.endswith("Request")
    api = APIS[name.removesuffix("Request").removesuffix("Response")]
    message = _message(message_shape(api, version, "request" if is_request else "response"), example["content"])
    encode, decode = (encode_request, decode_request) if is_request else (encode_response, decode_response)
    assert encode(api, version, message).hex() == written
    assert decode(api, version, bytes.fromhex(written)) == message


def _message(shape: StructShape, content: dict[str, Any]) -> Any:
    """Build our message from the content of Kafka's, whose field names follow another convention."""
    names = {f.name: OTHER_NAMES.get(f.name) or _camel(f.name) for f in shape.fields}
    assert set(names.values()) == set(content)
    return shape.target(**{f.name: _value(f, content[names[f.name]]) for f in shape.fields})


def _camel(name: str) -> str:
    first, *rest = name.split("_")
    return first + "".join(part.title() for part in rest)


def _value(shape: FieldShape, value: Any) -> Any:
    if isinstance(value, list):
        return tuple(_value(shape, item) for item in value)
    if value is None or shape.struct is None:
        return uuid.UUID(bytes=base64.urlsafe_b64decode(value + "==")) if shape.kind == "uuid" else value
    return _message(shape.struct, value)
