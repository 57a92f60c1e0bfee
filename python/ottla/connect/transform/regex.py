"""Java's regular expressions and replacement strings, on an engine whose time is bounded."""

from __future__ import annotations

import re
from typing import Final

from ottla._common.expressions import InvalidExpression, Match, Pattern, pattern

_REPLACED: Final = re.compile(r"\\(.)|\$(?:\{([^}]*)\}|([0-9]{1,9}))?", re.DOTALL)


def check_regex(text: str) -> str | None:
    """Return the error message for an invalid expression, or None."""
    try:
        compile_regex(text)
    except InvalidExpression as error:
        return f"Invalid regex: {error}"
    return None


def compile_regex(text: str) -> Pattern:
    """Compile a Java regular expression.

    Raises:
        InvalidExpression: The expression is invalid.
    """
    return pattern(text)


def expand(found: Match, replacement: str) -> str:
    """Expand `$1` and `${name}` as Java's Matcher does. A backslash escapes the next character.

    Raises:
        ValueError: The replacement refers to a group that does not exist.
    """

    def replaced(part: re.Match[str]) -> str:
        escaped, name, digits = part.groups()
        if escaped is not None:
            return escaped
        if name is None and digits is None:
            raise ValueError(f"{replacement!r} has a $ without a group")
        number = digits or ""
        while len(number) > 1 and int(number) > len(found.groups()):  # the longest that names an existing group
            number = number[:-1]
        group = int(number) if name is None else name
        try:
            return (found[group] or "") + (digits or "")[len(number) :]
        except IndexError:
            raise ValueError(f"{replacement!r} names the group {group}, which does not exist") from None

    return _REPLACED.sub(replaced, replacement)
