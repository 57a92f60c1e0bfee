"""Encodes a task's clocks in committed offsets, so that the next owner knows which records are late. Sans-I/O.

The format is that of Kafka's TopicPartitionMetadata: a version, the partition time, then named numbers. If that is too
long for a broker, the named numbers are compressed, under a version that Kafka does not have.
"""

from __future__ import annotations

import base64
import binascii
import struct
import uuid
import zlib
from collections.abc import Mapping
from typing import Final

from ottla.streams.records import NO_TIMESTAMP

_VERSION: Final = 2
_COMPRESSED: Final = 100
_HEAD: Final = struct.Struct(">bq")
_SIZE: Final = struct.Struct(">i")
_TIME: Final = struct.Struct(">q")
_TEXT_MAX: Final = 4_000
"""Brokers accept 4096 bytes by default (`offset.metadata.max.bytes`)."""
_EXPANDED_BYTES_MAX: Final = 32 << 20


def changelog_marker(cluster_id: str | None, topic: str, topic_id: uuid.UUID | None) -> tuple[str, int]:
    """A named number that is committed with the clocks. It identifies the changelog that has the committed state.

    The name covers the cluster, because a copy of the topic and the offsets in another cluster has another topic id.
    """
    return f"/{zlib.crc32(f'{cluster_id}/{topic}'.encode()):08x}", 0 if topic_id is None else topic_id.int % 2**63


def window_marker(store: str) -> str:
    """The name under which a store's window size is committed with the clocks."""
    return f"/w{zlib.crc32(store.encode()):08x}"


def encode_times(topic: str, times: Mapping[str, int]) -> str:
    """Encode the result of `Task.times` for the offset of one topic.

    The numbers of about 80 windowed stores fit a broker's default limit. None is left out: the commit fails instead.
    """
    time = times.get(topic, NO_TIMESTAMP)
    entries = []
    for name in (name for name in times if "/" in name):
        data = name.encode()
        entries.append(_SIZE.pack(len(data)) + data + _TIME.pack(times[name]))
    body = _SIZE.pack(len(entries)) + b"".join(entries) if entries else b""
    if len(text := base64.b64encode(_HEAD.pack(_VERSION, time) + body)) > _TEXT_MAX:
        text = base64.b64encode(_HEAD.pack(_COMPRESSED, time) + zlib.compress(body))
    return text.decode()


def decode_times(topic: str, text: str) -> dict[str, int]:
    """The inverse of `encode_times`. Returns an empty result for metadata in any other format."""
    times: dict[str, int] = {}
    try:
        data = base64.b64decode(text, validate=True)
        version, time = _HEAD.unpack_from(data)
        if version == _COMPRESSED:
            data = data[: _HEAD.size] + zlib.decompressobj().decompress(data[_HEAD.size :], _EXPANDED_BYTES_MAX)
        elif version not in (1, _VERSION):
            return {}
        if time != NO_TIMESTAMP:
            times[topic] = time
        position = _HEAD.size
        if position < len(data):
            (count,) = _SIZE.unpack_from(data, position)
            position += 4
            for _ in range(count):
                (size,) = _SIZE.unpack_from(data, position)
                name = data[position + 4 : position + 4 + size].decode()
                position += 4 + size
                (times[name],) = _TIME.unpack_from(data, position)
                position += 8
    except (binascii.Error, struct.error, zlib.error, UnicodeDecodeError):
        return {}
    return times
