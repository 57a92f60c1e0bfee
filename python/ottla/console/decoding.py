"""Decodes records through the schema registry, so that filters and pages see JSON."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeVar

import anyio
from anyio import to_thread

from ottla._common.extras import MissingExtra
from ottla._schemas.registry.framing import SchemaId, framed, is_framed, split_id
from ottla._schemas.registry.lookup import Schemas
from ottla._schemas.registry.pending import DEFERS, RegistryUnavailable, SchemaPending
from ottla._schemas.values import to_text
from ottla.client import ConsumerRecord
from ottla.client.lowlevel import wait_for_schema

REGISTRY_WAIT_S: Final = 5.0
"""The total time that one page waits for the registry."""
INLINE_BYTES_MAX: Final = 1024
"""Larger records are decoded in a thread."""
DECODED_BYTES_MAX: Final = 2 << 20

T = TypeVar("T")


class Decoder:
    """The decoder of one page request.

    Attributes:
        problem: Why the last record's value was not decoded, if it was not.
        schema_id: The schema of that value, if it was decoded.
    """

    def __init__(self, schemas: Schemas | None) -> None:
        self._schemas, self._wait_s = schemas, REGISTRY_WAIT_S
        self._outage = f"the schema registry did not respond within {REGISTRY_WAIT_S:g} s"
        self.problem: str | None = None
        self.schema_id: SchemaId | None = None

    async def decode(self, record: ConsumerRecord, search: anyio.CancelScope | None = None) -> ConsumerRecord:
        """Return the record with JSON in place of what the registry can decode. A wait extends `search`."""
        key, value, schemas = record.raw_key, record.raw_value, self._schemas
        self.problem = self.schema_id = None
        if value is not None and is_framed(data := framed(value, record.headers)):
            if schemas is None:
                self.problem = "it may need a schema registry: start the console with --registry"
            elif len(value) > DECODED_BYTES_MAX:
                self.problem = f"the console decodes at most {DECODED_BYTES_MAX} bytes: use ottla consume"
            else:
                try:
                    value = await self._call(lambda whole: to_text(schemas.shown(whole)), data, search)
                    self.schema_id = split_id(data[:17])[0]
                except (ValueError, RegistryUnavailable, MissingExtra) as error:
                    self.problem = str(error)
        data = b"" if key is None else framed(key, record.headers, is_key=True)
        if schemas is not None and is_framed(data) and len(data) <= DECODED_BYTES_MAX:
            try:
                text = await self._call(schemas.key_text, data, search)
                key = key if text is data else text
            except (RegistryUnavailable, MissingExtra) as error:
                self.problem = self.problem or str(error)
        return record.decoded(key, value)

    async def _call(self, function: Callable[[bytes], T], data: bytes, search: anyio.CancelScope | None) -> T:
        while True:
            token = DEFERS.set(True)
            try:
                if len(data) <= INLINE_BYTES_MAX:
                    return function(data)
                return await to_thread.run_sync(function, data, abandon_on_cancel=True)  # it inherits `DEFERS`
            except SchemaPending as raised:
                pending = raised
            finally:
                DEFERS.reset(token)
            await self._wait(pending, search or anyio.CancelScope())

    async def _wait(self, pending: SchemaPending, search: anyio.CancelScope) -> None:
        if self._wait_s <= 0:
            raise RegistryUnavailable(self._outage)
        ends_s = anyio.current_time() + self._wait_s
        search.deadline += self._wait_s
        try:
            with anyio.move_on_after(self._wait_s):
                await wait_for_schema(pending)
        except RegistryUnavailable as error:
            self._outage, self._wait_s = str(error), 0
            raise
        finally:
            self._wait_s = min(self._wait_s, ends_s - anyio.current_time())
            search.deadline -= max(0, ends_s - anyio.current_time())
