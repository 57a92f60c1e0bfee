"""The comparison of a batch's direct serialization with that of its records."""

from __future__ import annotations

from functools import cache

from ottla.connect.pipeline import Converters, SourceBatch, StageError


@cache
def json_converters() -> list[Converters]:
    """Return converters with the defaults for keys and all other options for values, and the reverse."""
    options = {"schemas.enable": "false", "decimal.format": "NUMERIC", "replace.null.with.default": "false"}
    classes = {"key.converter": "JsonConverter", "value.converter": "JsonConverter"}
    changes = [{f"{part}.{name}": text for name, text in options.items()} for part in classes]
    return [Converters(classes | change, {}) for change in changes]


def assert_same_bytes(batch: SourceBatch) -> None:
    """The direct path writes what the converters write, and declines only a batch in which they reject a record."""
    for converters in json_converters():
        direct = batch.to_kafka(converters, 7)
        try:
            expected = [converters.to_kafka(record, 7) for record in batch]
        except StageError:
            expected = None
        assert direct == expected
