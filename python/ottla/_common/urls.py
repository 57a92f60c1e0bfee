"""URLs in messages."""

from __future__ import annotations

import re
from typing import Final

_SCHEME: Final = re.compile(r"[A-Za-z][\w+.:-]{0,40}://")
_QUERY_SECRET: Final = re.compile(r"([?&;]\w{0,20}(?:password|token|secret|key|sig|signature)=)[^&;]+", re.IGNORECASE)


def redacted(url: str) -> str:
    """Return a URL with `[hidden]` for its login and for secrets in its query.

    The URL is not parsed, because the ones in error messages are often malformed: without a scheme, or with a `/` in
    the password. Everything before the last `@` is hidden, unless the text resembles an e-mail address.
    """
    scheme = found[0] if (found := _SCHEME.match(url)) else ""
    login, _, rest = url.removeprefix(scheme).rpartition("@")
    if ":" in login or (scheme and login and "/" not in login):
        url = f"{scheme}[hidden]@{rest}"
    return _QUERY_SECRET.sub(r"\1[hidden]", url)
