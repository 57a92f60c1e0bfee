"""Splits command lines for the fast paths that run without Typer's parser."""

from __future__ import annotations

from collections.abc import Mapping, Sequence


class UsageError(ValueError):
    """A command line that a fast path cannot handle. The `ottla` command then passes it to Typer."""


def split_arguments(words: Sequence[str], takes_value: Mapping[str, bool]) -> tuple[list[tuple[str, str]], list[str]]:
    """Split `--name value`, `--name=value`, `-n value`, `-nvalue`, flags and positional arguments.

    Args:
        takes_value: The known spellings of options; False for a flag.

    Returns:
        The options in order, as spelling and value ("" for a flag), and the positional arguments.

    Raises:
        UsageError: An option is unknown or lacks its value, or a flag has one.
    """
    options: list[tuple[str, str]] = []
    positional: list[str] = []
    rest = iter(words)
    for word in rest:
        if word == "--":
            positional += rest
        elif not word.startswith("-") or word == "-":
            positional.append(word)
        else:
            spelling, attached, value = word.partition("=") if word.startswith("--") else (word[:2], word[2:], word[2:])
            if spelling not in takes_value:
                raise UsageError(f"unknown option {spelling}")
            if attached and not takes_value[spelling]:
                raise UsageError(f"{spelling} takes no value")
            if not attached and takes_value[spelling]:
                value = next(rest, "-")
                if value.startswith("-") and not value[1:].isdecimal():
                    raise UsageError(f"{spelling} requires a value")
            options.append((spelling, value))
    return options, positional
