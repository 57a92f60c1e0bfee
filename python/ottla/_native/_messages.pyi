"""The part of `ottla._native` that encodes and decodes messages and the records of internal topics."""

from collections.abc import Callable
from typing import Any, final

from ottla._protocol.schema import StructShape

@final
class MessageCodec:
    """A codec between one wire layout and its dataclass.

    It follows the rules of the classes that Kafka generates from its schemas. A negative length is null. A null in a
    non-nullable field is malformed, and so is an array that cannot fit into the remaining bytes. Invalid UTF-8 is
    replaced, unknown tagged fields are skipped, and error codes of newer releases become UNKNOWN_SERVER_ERROR.
    Non-blocking for small messages. For large ones, it yields the GIL every thousand structs.
    """

    def __new__(cls, shape: StructShape, what: str, *, items_max: int | None = None) -> MessageCodec:
        """Create a codec.

        Args:
            shape: The layout. Its dataclasses are created without calling `__init__`: the fields of the shape are
                decoded, and the others get their defaults.
            what: The message's name, for errors.
            items_max: The maximum total number of array items in one message.
        """

    def decode(self, body: bytes) -> Any:
        """Decode a message, ignoring trailing bytes, or raise `ottla._protocol.errors.MalformedMessage`."""

    def decode_buffer(self, body: memoryview) -> Any:
        """Like `decode`, without a copy. No thread may write to the buffer during the call."""

    def decode_at(self, buffer: bytes, position: int) -> tuple[Any, int]:
        """Decode the message at `position` and return it with its size in bytes, or raise `MalformedMessage`."""

    def encode(self, message: Any, prefix: bytes, on_error: Callable[[int], object] | None = None) -> bytes:
        """Return `prefix` followed by the encoded message.

        None in a field that is not nullable in this version is written as the zero value of its type, as Kafka's
        handlers do for old clients. Tagged fields that have their default value are omitted.

        Args:
            on_error: Called with the value of each encoded field whose name ends in `error_code`, unless it is 0.

        Raises:
            OverflowError: A number or length does not fit its wire type.
            TypeError: A field has the wrong type.
            UnicodeEncodeError: A string cannot be encoded as UTF-8.
        """
