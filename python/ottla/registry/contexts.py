"""Contexts: independent scopes for subjects and schema ids. The subject `:.eu:orders` is `orders` in context `.eu`."""

from __future__ import annotations

from typing import Final

DEFAULT_CONTEXT: Final = "."
GLOBAL_SCOPE: Final = ":.__GLOBAL:"
"""Holds the settings that apply to all contexts."""
ANY_CONTEXT: Final = ":*:"


def split(subject: str) -> tuple[str, str]:
    """Return a subject's context and its name in that context. The name is empty if it denotes the context itself."""
    if not subject.startswith(":."):
        return DEFAULT_CONTEXT, subject
    context, _, name = subject[1:].partition(":")
    return context, name


def context_of(subject: str) -> str:
    return split(subject)[0]


def qualify(subject: str, context: str = DEFAULT_CONTEXT) -> str:
    """Return the stored form of a subject. It is in `context` unless it names a context itself."""
    if subject.startswith(":."):
        context, subject = split(subject)
    return subject if context == DEFAULT_CONTEXT else f":{context}:{subject}"


def has_prefix(subject: str, prefix: str) -> bool:
    """Return whether a subject matches the parameter `subjectPrefix`, which may begin with `:*:` for any context."""
    context, name = split(subject)
    if prefix.startswith(ANY_CONTEXT):
        return name.startswith(prefix.removeprefix(ANY_CONTEXT))
    return context == context_of(prefix) and name.startswith(split(prefix)[1])


def scopes(subject: str | None) -> list[str | None]:
    """Return where the settings of a subject are looked up, most specific first. None is the default context."""
    return list(dict.fromkeys([subject or None, qualify("", context_of(subject or "")) or None, GLOBAL_SCOPE]))
