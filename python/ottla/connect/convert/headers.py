"""The default header converter."""

from __future__ import annotations

from typing import Any

from ottla.connect.convert.text import header_text, parse_header
from ottla.connect.schema import Schema
from ottla.connect.settings import NoConfig


class Simple:
    """Writes headers as strings, and reads each as the narrowest type that fits."""

    config_type = NoConfig

    def __init__(self, config: NoConfig, *, is_key: bool = False) -> None:
        pass

    def to_bytes(self, topic: str, schema: Schema | None, value: Any) -> bytes | None:
        return None if value is None else header_text(value).encode()

    def from_bytes(self, topic: str, data: bytes | None) -> tuple[Schema | None, Any]:
        if data is None:
            return None, None
        try:
            return parse_header(data.decode())
        except UnicodeDecodeError:
            return None, data
