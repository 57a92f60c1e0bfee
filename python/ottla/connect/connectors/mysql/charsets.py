"""Decoders for MySQL's character sets.

Python's codecs differ from the server's tables in many characters, so the server decodes each character of a legacy
character set once. The log then gives the same text as a query.
"""

from __future__ import annotations

import codecs
import re
from collections.abc import Callable, Sequence
from typing import Final

Decode = Callable[[bytes], str]

_UNICODE: Final = {"ucs2": "utf-16-be", "utf16": "utf-16-be", "utf16le": "utf-16-le", "utf32": "utf-32-be"}
_SHIFT_JIS, _EUC_JP, _DOUBLE = rb"[\x81-\x9f\xe0-\xfc].", rb"\x8f..|[\x8e\xa1-\xfe].", rb"[\x81-\xfe]."
_MULTIBYTE: Final = {
    **dict.fromkeys(("sjis", "cp932"), _SHIFT_JIS),
    **dict.fromkeys(("ujis", "eucjpms"), _EUC_JP),
    **dict.fromkeys(("big5", "euckr", "gb2312", "gbk"), _DOUBLE),
    "gb18030": rb"[\x81-\xfe][0-9]..|" + _DOUBLE,
}
"""The byte sequences of more than one byte that form a character."""


def decoder(charset: str, query: Callable[[str, Sequence[bytes]], Sequence[str]]) -> Decode:
    """Return the decoder for a character set. `query` has the server decode a list of characters."""
    if charset.startswith("utf8"):
        return bytes.decode
    if codec := _UNICODE.get(charset):
        return lambda data: data.decode(codec)
    if charset not in _MULTIBYTE:
        table = "".join(query(charset, [bytes([byte]) for byte in range(256)]))
        return lambda data: codecs.charmap_decode(data, "strict", table)[0]
    split, known = re.compile(_MULTIBYTE[charset] + b"|.", re.DOTALL).findall, dict[bytes, str]()

    def decode(data: bytes) -> str:
        characters = split(data)
        new = list(set(characters) - known.keys())
        for at in range(0, len(new), 500):
            known.update(zip(new[at : at + 500], query(charset, new[at : at + 500]), strict=True))
        return "".join(map(known.__getitem__, characters))

    return decode
