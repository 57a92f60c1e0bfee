"""The interface and the error that all schema formats share."""

from __future__ import annotations

from typing import Final, Protocol

DIFFERENCES_MAX: Final = 20
"""Per pair of types. With references, the number of paths to one difference can be exponential."""


class SchemaError(ValueError):
    """The text is not a valid schema in its format."""


class ParsedSchema(Protocol):
    """A successfully parsed schema."""

    @property
    def canonical(self) -> str:
        """The text to store. Schemas with the same canonical text are identical."""

    @property
    def normalized(self) -> str:
        """Like `canonical`, but independent of any order that has no meaning."""

    @property
    def resolved(self) -> str:
        """Like `canonical`, but with referenced types inlined if the format allows that."""

    def validate(self) -> None:
        """Raise `SchemaError` if the schema breaks a rule for new schemas. Stored schemas are exempt from these."""

    def cannot_read(self, writer: ParsedSchema) -> list[str]:
        """Return the reasons why this schema cannot read data written with `writer`; empty if it can."""
