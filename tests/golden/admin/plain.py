"""Responses as plain data, for comparing two brokers."""

from __future__ import annotations

import json
import uuid
from typing import Any, Final

from msgspec import Struct, structs

from ottla._protocol.messages.create_topics import CreatableTopicConfigs
from ottla._protocol.messages.describe_configs import DescribeConfigsResourceResult

_SENTENCES: Final = {"error_message", "documentation", "throttle_time_ms"}
"""Omitted fields: their wording differs between brokers."""
_OF_THE_PLACE: Final = {"advertised.listeners", "controller.quorum.voters", "listeners", "log.dirs"}
"""Omitted broker configs: they depend on the host."""
_DEFAULT_CONFIG: Final = 5


def _counts(entry: Any) -> bool:
    if isinstance(entry, CreatableTopicConfigs):
        return entry.config_source != _DEFAULT_CONFIG
    return not (isinstance(entry, DescribeConfigsResourceResult) and entry.name in _OF_THE_PLACE)


def plain(value: Any) -> Any:
    """Convert a message to JSON: error codes by name, ids as present or absent, lists sorted except synonyms.

    Only the non-default configs of a new topic are kept; DescribeConfigs shows the rest.
    """
    if isinstance(value, Struct):
        fields = {name: item for name, item in structs.asdict(value).items() if name not in _SENTENCES}
        return {
            name: [plain(entry) for entry in item] if name == "synonyms" else plain(item)
            for name, item in fields.items()
        }
    if isinstance(value, tuple | list):
        entries = [plain(entry) for entry in value if _counts(entry)]
        return sorted(entries, key=lambda entry: json.dumps(entry, sort_keys=True))
    if isinstance(value, uuid.UUID):
        return True
    return value.name if hasattr(value, "name") and hasattr(value, "retriable") else value
