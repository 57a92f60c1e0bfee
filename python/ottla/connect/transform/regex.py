"""Java's regular expressions and replacement strings, on an engine whose time is bounded."""

from __future__ import annotations

import re

from ottla._common.expressions import InvalidExpression, Match, Pattern, pattern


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
    out, position = "", 0
    while position < len(replacement):
        char = replacement[position]
        position += 1
        if char == "\\" and position < len(replacement):
            out += replacement[position]
            position += 1
        elif char == "$":
            named = re.compile(r"\{([^}]*)\}").match(replacement, position)
            if named is not None:
                group: str | int = named[1]
                position = named.end()
            else:
                digits = re.compile(r"[0-9]{1,9}").match(replacement, position)
                if digits is None:
                    raise ValueError(f"{replacement!r} has a $ without a group")
                # Use the longest run of digits that names an existing group.
                text = digits[0]
                while len(text) > 1 and int(text) > len(found.groups()):
                    text = text[:-1]
                group, position = int(text), position + len(text)
            try:
                out += found[group] or ""
            except IndexError:
                raise ValueError(f"{replacement!r} names the group {group}, which does not exist") from None
        else:
            out += char
    return out
