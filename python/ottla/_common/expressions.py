"""Regular expressions that come from clients.

They are in the language of Kafka's RE2/J, and take time linear in the text, whatever the expression.
"""

from __future__ import annotations

from collections.abc import Sequence

from ottla._native import Expressions


class InvalidExpression(ValueError):
    """It cannot be read, or is too large; the message says why."""


def compiled(expressions: Sequence[str]) -> Expressions:
    """Expressions that are looked for together. Raises: InvalidExpression."""
    try:
        return Expressions(expressions)
    except ValueError as error:
        raise InvalidExpression(str(error)) from None
