"""A standalone worker's offsets file has Java's format. The sample was written by `ObjectOutputStream`."""

from __future__ import annotations

import pytest

from ottla.connect.worker.codec import StorageRecord
from ottla.connect.worker.offsets_file import MalformedOffsetsFile, read_offsets, write_offsets

BY_JAVA = bytes.fromhex(
    "aced0005737200116a6176612e7574696c2e486173684d61700507dac1c31660d103000246000a6c6f6164466163746f724900097468726573"
    "686f6c6478703f4000000000000c77080000001000000003757200025b42acf317f8060854e00200007870000000175b226e222c7b2266696c"
    "656e616d65223a222f70227d5d7571007e00020000000f7b22706f736974696f6e223a31327d7571007e0002000000175b226e222c7b226669"
    "6c656e616d65223a222f71227d5d707571007e0002000000175b226d222c7b2266696c656e616d65223a222f71227d5d7571007e0002000000"
    "0e7b22706f736974696f6e223a337d78"
)
ENTRIES = [
    StorageRecord(b'["n",{"filename":"/p"}]', b'{"position":12}'),
    StorageRecord(b'["n",{"filename":"/q"}]', None),
    StorageRecord(b'["m",{"filename":"/q"}]', b'{"position":3}'),
]


def test_the_format_matches_java() -> None:
    assert read_offsets(BY_JAVA) == ENTRIES
    assert write_offsets(ENTRIES) == BY_JAVA
    assert read_offsets(write_offsets([])) == []


def test_a_corrupt_file_is_reported() -> None:
    for data in (b"[]", *(BY_JAVA[:length] for length in range(1, len(BY_JAVA) - 1, 7))):
        with pytest.raises(MalformedOffsetsFile):
            read_offsets(data)
