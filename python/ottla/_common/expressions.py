"""Regular expressions supplied by clients.

They use the syntax of Kafka's RE2/J. Matching takes time linear in the length of the text, for any expression.
"""

from __future__ import annotations

from collections.abc import Sequence

from ottla._native import Expressions


class InvalidExpression(ValueError):
    """An expression is invalid or too large. The message gives the reason."""


def compiled(expressions: Sequence[str]) -> Expressions:
    """Compile expressions into a set that is matched in one pass, or raise `InvalidExpression`."""
    try:
        return Expressions(expressions)
    except ValueError as error:
        raise InvalidExpression(str(error)) from None
