"""The part of `ottla._native` that reads and writes messages, and records of internal topics."""

from typing import Any, final

from ottla._protocol.schema import StructShape

@final
class MessageCodec:
    """One shape on the wire, and the dataclass that stands for it.

    The rules are those of the classes that Kafka generates from its schemas: a negative length is a null, a null where
    none may be is malformed, so is an array that cannot be in what is left of the bytes; text that is no UTF-8 is
    replaced, unknown tagged fields are skipped, error codes of newer releases are UNKNOWN_SERVER_ERROR.

    QUICK for small messages; in large ones other threads get their turn every thousand structs.
    """

    def __new__(cls, shape: StructShape, what: str, *, items_max: int | None = None) -> MessageCodec:
        """
        Args:
            shape: Its dataclasses are made without their `__init__`: all fields of the shape are set, and the others to
                their defaults.
            what: What it is, for errors.
            items_max: Of the arrays in one message, all of them together.
        """

    def decode(self, body: bytes) -> Any:
        """Read a message; bytes after it are ignored. Raises: `ottla._protocol.errors.MalformedMessage`."""

    def decode_buffer(self, body: memoryview) -> Any:
        """As `decode`, without a copy. No thread may write to the buffer during the call."""

    def decode_at(self, buffer: bytes, position: int) -> tuple[Any, int]:
        """Read a message that begins at `position`; returns its size in bytes, too. Raises: MalformedMessage."""

    def encode(self, message: Any, prefix: bytes) -> bytes:
        """Write a message behind a prefix.

        A None in a field that may not be null in this version is written as the zero of its type, as Kafka's handlers
        do for old clients; tagged fields that hold their default are left out. Raises: OverflowError (the wire has no
        place for a number or a length), TypeError, UnicodeEncodeError.
        """
