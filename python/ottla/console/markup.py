"""HTML rendering of record bytes. All record content is escaped here, and binary data is shown as hex."""

from __future__ import annotations

import json
import re
import struct
from datetime import UTC, datetime
from typing import Final

from markupsafe import Markup, escape

LINE_BYTES: Final = 240
SHOWN_BYTES: Final = 64 << 10
_INDENT_MAX: Final = 20
_WINDOW_TIMES: Final = range(946_684_800_000, 4_102_444_800_000)
"""The years 2000 to 2099, in Unix milliseconds."""
_WINDOW_FORMATS: Final = (struct.Struct(">qq"), struct.Struct(">q"), struct.Struct(">q4x"))
"""What Streams appends to a key: a session's end and start, a window's start, or that and a changelog's sequence."""
_CONTROL: Final = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f]")
_TOKEN: Final = re.compile(r'"(?:[^"\\]|\\.)*"?(?:\s*:)?|\{\}|\[\]|[{}\[\],]|[^\s"{}\[\],]+')


def text_of(data: bytes) -> str | None:
    """Decode bytes, or return None if they are not UTF-8 or contain control characters."""
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return None
    return None if _CONTROL.search(text) else text


def line(data: bytes | None) -> Markup:
    """Render the start of the data for a table row."""
    if not data:
        return Markup('<i class="dim">{}</i>').format("null" if data is None else "empty")
    text = text_of(data)
    if text is None:
        return Markup('<span class="badge">hex</span> {}').format(data[:64].hex(" ") + "…" * (len(data) > 64))
    shown = _coloured(text[:LINE_BYTES], indent=False) if _is_json(text) else escape(text[:LINE_BYTES])
    return shown + "…" * (len(text) > LINE_BYTES)


def _windowed(data: bytes | None) -> Markup | None:
    """Render a windowed key of Streams as its key and its window, or return None if the data is not one."""
    if not data or text_of(data) is not None:
        return None
    for suffix in _WINDOW_FORMATS:
        if len(data) > suffix.size and all(at in _WINDOW_TIMES for at in suffix.unpack(data[-suffix.size :])):
            start, *end = (datetime.fromtimestamp(at // 1000, UTC) for at in suffix.unpack(data[-suffix.size :])[::-1])
            title = f"{'session' if end else 'window'} from {start:%Y-%m-%d %H:%M:%S}"
            title += "".join(f" to {at:%Y-%m-%d %H:%M:%S}" for at in end)
            shown = "\N{EN DASH}".join(f"{at:%H:%M:%S}" for at in (start, *end))
            key = line(data[: -suffix.size])
            return Markup('{} <span class="dim" title="{} UTC">@ {}Z</span>').format(key, title, shown)
    return None


def key_line(data: bytes | None) -> Markup:
    """Like `line`, but recognize windowed keys."""
    return _windowed(data) or line(data)


def key_block(data: bytes | None) -> Markup:
    """Like `block`, but a windowed key is shown above its bytes."""
    return block(data) if (windowed := _windowed(data)) is None else windowed + "\n" + block(data)


def block(data: bytes | None) -> Markup:
    """Render up to `SHOWN_BYTES` for a `pre` element, as indented JSON, text or a hex dump."""
    if not data:
        return line(data)
    text = text_of(data)
    if text is None:
        rows = ((at, data[at : at + 16]) for at in range(0, min(len(data), SHOWN_BYTES), 16))
        shown = escape(
            "\n".join(f"{at:04x}  {row.hex(' '):47}  {re.sub(rb'[^ -~]', b'.', row).decode()}" for at, row in rows)
        )
    else:
        shown = _coloured(text, indent=True) if _is_json(text) else escape(text[:SHOWN_BYTES])
    return shown + "\n… (the download has the rest)" * (len(text or data) > SHOWN_BYTES)


def _is_json(text: str) -> bool:
    try:
        return len(text) <= SHOWN_BYTES and isinstance(json.loads(text), dict | list)
    except (ValueError, RecursionError):
        return False


def _coloured(text: str, *, indent: bool) -> Markup:
    """Highlight JSON token by token, so that numbers keep every digit that the producer wrote."""
    parts, depth = [], 0
    for token in _TOKEN.findall(text):
        depth += (token in ("{", "[")) - (token in ("}", "]"))
        gap = "\n" + "  " * min(depth, _INDENT_MAX) if indent else " " * (token == ",")
        if token in ("{", "[", ","):
            parts.append(token + gap)
        elif token in ("}", "]"):
            parts.append(gap + token)
        else:
            kind = "name" if token.endswith(":") else "text" if token.startswith('"') else "atom"
            parts.append(f'<span class="json-{kind}">{escape(token)}</span>' + " " * (kind == "name"))
    return Markup("".join(parts))
