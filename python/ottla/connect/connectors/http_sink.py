"""The HTTP sink for webhooks, and the base classes of other HTTP-based sinks."""

from __future__ import annotations

import hashlib
import logging
import math
import re
import time
from collections.abc import Container, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from email.utils import parsedate_to_datetime
from typing import Annotated, Final, TypeVar
from urllib.parse import urlsplit

import anyio
import httpx

from ottla._auth.tls import client_context
from ottla._http.client import async_client
from ottla.connect.api import (
    BatchRejected,
    ConfigError,
    ConnectError,
    Connector,
    DataError,
    Guarantee,
    RetriableError,
    Secret,
    Setting,
    SinkRecord,
    SinkTask,
    TopicPartition,
)
from ottla.connect.connectors.certificates import TRUSTED
from ottla.connect.connectors.in_doubt import InDoubt
from ottla.connect.connectors.templates import record_id
from ottla.connect.connectors.values import as_json
from ottla.connect.convert.json_values import write_json
from ottla.connect.secrets import scrubbed
from ottla.connect.settings import other_security_keys

log = logging.getLogger("ottla.connect.http")

RETRY_AFTER_MAX_S: Final = 3600
CONFLICT_TIMEOUT: Final = Setting(
    "How long the status 409 is retried after a request whose outcome is unknown. It then rejects the record. "
    "Default: no limit.",
    minimum=0,
)
_NOT_SENT: Final = (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout)
"""The errors that occur before any byte of a request has been sent."""
_WEB_PAGE: Final = re.compile(rb"\s*<(?:!doctype\s+)?html", re.IGNORECASE)


def check_url(text: str) -> str | None:
    """Validate a URL setting."""
    if not re.match(r"https?://[^/?#:]", text):
        return "it must begin with http:// or https:// and a host"
    with suppress(httpx.InvalidURL):  # its message may quote a part of the password
        httpx.URL(text)
        return None
    return "its host or port is malformed; percent-encode special characters in a user name and a password"


def _retry_after_s(text: str) -> float:
    """Return the pause that a `Retry-After` header requests, as seconds or as a date (RFC 9110); 0 if it is invalid."""
    with suppress(ValueError, OverflowError):
        return float(text) if text.isdecimal() else parsedate_to_datetime(text).timestamp() - time.time()
    return 0.0


@dataclass(frozen=True, kw_only=True)
class HttpConfig:
    rejected_keys = (other_security_keys("use ssl.ca, and token, headers, or user and password"),)
    url: Annotated[str, Setting("The URL to send records to.", check=check_url)]
    batch_size: Annotated[int, Setting("Maximum number of records per request.", minimum=1)] = 500
    headers: Annotated[tuple[str, ...], Setting("Additional headers as `Name: value`, separated by commas.")] = ()
    token: Annotated[Secret | None, Setting("Sent as `Authorization: Bearer TOKEN`.")] = None
    user: Annotated[str | None, Setting("The name for basic authentication.")] = None
    password: Annotated[Secret | None, Setting("The password for basic authentication.")] = None
    ssl_ca: Annotated[str | None, TRUSTED] = None
    timeout_ms: Annotated[int, Setting("Maximum time to wait for a response.", minimum=1)] = 30_000

    def __post_init__(self) -> None:
        if (self.headers and ":" not in self.headers[0]) or not "".join(self.headers).isascii():
            raise ConfigError("headers", "headers must have the form `Name: value`, in ASCII")
        if self.password is not None and not self.user:
            raise ConfigError("user", "password has no effect without user")


C = TypeVar("C", bound=HttpConfig)


class Rejected(BatchRejected):
    """A response that blames the content of the request."""


class Conflict(Rejected):
    """The status 409, which is also the response to a request whose earlier attempt is running or has succeeded."""


class ServerError(ConnectError):
    """A status from 500 on that must not be retried."""


class HttpTask(SinkTask[C]):
    """A task that sends one request per `put`."""

    retried_statuses: Container[int] = frozenset({408, 423, 425, 429, *range(500, 600)})
    _needs_probe = False
    """Whether the server has rejected the last batch, and not the task itself."""
    _has_accepted = False
    """Whether the server has accepted any record."""
    _unread_bodies = 0
    conflict_timeout_ms: int | None = None
    _first_conflict_at: float | None = None
    """When the batch that is being retried first got the status 409."""
    _takeover_ends_at = -math.inf
    accepts_web_pages = False
    """Whether a web page can be a successful response. A web application or a login proxy sends one for any path."""

    async def start(self) -> None:
        config, self._retry_at = self.config, 0.0
        self.put_records_max = config.batch_size
        self._in_doubt = InDoubt()
        lines = (
            re.split(r", (?=[^\s,:]+\s*:)", ", ".join(config.headers)) if config.headers else ()
        )  # split only before a header name, because header values may contain commas
        headers = {name.strip(): text.strip() for name, text in (line.split(":", 1) for line in lines)}
        if config.token is not None:
            headers["Authorization"] = f"Bearer {config.token.reveal()}"
        self._header_values = [text for name, text in headers.items() if name.lower() not in ("accept", "content-type")]
        self._client = async_client(
            client_context(config.ssl_ca),
            headers=headers,
            auth=(config.user, config.password.reveal() if config.password else "") if config.user else None,
            timeout=config.timeout_ms / 1000,
        )

    async def open(self, partitions: Sequence[TopicPartition]) -> None:
        if await self.context.has_written_before():
            self._in_doubt.on_taken_over(partitions, self.config.batch_size)
            # The previous task may have had larger batches, or have failed to commit one. So for as long as its last
            # request may take, any record may be in that request.
            self._takeover_ends_at = anyio.current_time() + self.config.timeout_ms / 1000

    async def send(self, records: Sequence[SinkRecord]) -> None:
        """Send one batch.

        Raises:
            DataError: A record is at fault.
        """
        raise NotImplementedError

    async def put(self, records: Sequence[SinkRecord]) -> None:
        if not records:
            return
        self._in_doubt.on_batch(records)
        try:
            await self.send(records)
        except DataError as error:
            if isinstance(error, Conflict) and self._is_conflict_retried():
                raise RetriableError(
                    f"{error}, possibly because of an earlier request for {records[0].origin}@{records[0].offset} "
                    "whose outcome is unknown: if that does not end, set conflict.timeout.ms to reject the record"
                ) from error
            self._first_conflict_at = None
            self._needs_probe = isinstance(error, Rejected)
            raise BatchRejected(str(error)) from error
        self._first_conflict_at = None
        self._has_accepted = self._has_accepted or any(record.value is not None for record in records)

    def _is_conflict_retried(self) -> bool:
        is_taking_over = anyio.current_time() < self._takeover_ends_at
        if not self._in_doubt.includes_batch and not is_taking_over:
            return False
        if self._first_conflict_at is None:
            self._first_conflict_at = anyio.current_time()
        waited_ms = (anyio.current_time() - self._first_conflict_at) * 1000
        return self.conflict_timeout_ms is None or waited_ms < self.conflict_timeout_ms

    async def probe(self) -> None:
        if self._needs_probe:
            await self.send([])

    async def request(self, method: str, url: str, content: bytes, headers: Mapping[str, str]) -> httpx.Response:
        """Send a request and return the successful response.

        Raises:
            RetriableError: The server is unreachable or has a transient error.
            ConnectError: A setting is wrong, or the server has an error that is not transient.
            Rejected: The server rejected the content.
        """
        host = urlsplit(url).netloc.rpartition("@")[2]  # the path of a webhook is often its secret
        if (left_s := self._retry_at - time.monotonic()) > 0:
            raise RetriableError(f"{host} (url) requested a pause with Retry-After, which ends in {left_s:.0f} s")
        try:
            response = await self._exchange(method, url, content, headers)
        except httpx.LocalProtocolError:  # its message would quote the header, which may be a secret
            raise ConnectError("a header is invalid: check headers and token") from None
        except (httpx.RequestError, TimeoutError) as error:
            if "CERTIFICATE_VERIFY_FAILED" in str(error):
                raise ConnectError(f"the certificate of {host} is not trusted: set ssl.ca") from error
            if not isinstance(error, _NOT_SENT):
                self._in_doubt.on_unknown_outcome()
            raise RetriableError(f"{host} (url) does not respond: {error!r}") from error
        if response.is_success:
            if not self.accepts_web_pages and _WEB_PAGE.match(response.content):
                raise ConnectError(f"{host} responded with a web page, as a user interface or a login does: check url")
            return response
        if response.has_redirect_location:
            raise ConnectError(f"{host} responded with the redirect {response.status_code}: set url to the new address")
        message = f"{host} responded with {response.status_code} {self._excerpt(response)}"
        if response.is_server_error or response.status_code == 408:
            # A gateway may respond with any of these while the server behind it still works on the request.
            self._in_doubt.on_unknown_outcome()
        if response.status_code in self.retried_statuses:
            pause_s = _retry_after_s(response.headers.get("Retry-After", ""))
            self._retry_at = time.monotonic() + min(pause_s, RETRY_AFTER_MAX_S)
            raise RetriableError(message)
        if response.is_server_error:
            raise ServerError(message)
        if response.status_code in (401, 403, 407):
            raise ConnectError(f"{message}: check token, or user and password")
        if response.status_code == 409:
            raise Conflict(message)
        if response.status_code in (400, 413, 422):
            raise Rejected(message)
        raise ConnectError(f"{message}: check url and headers")

    def _excerpt(self, response: httpx.Response) -> str:
        """Return the beginning of a response as one line, without the secrets of the request, which it may quote."""
        request = response.request
        login = request.headers.get("Authorization", "").rpartition(" ")[2]
        secrets = [*self._header_values, login, request.url.path[1:], request.url.query.decode()]
        return " ".join(scrubbed(response.text[:10_000], secrets).split())[:500]

    async def _exchange(self, method: str, url: str, content: bytes, headers: Mapping[str, str]) -> httpx.Response:
        """Send a request. The status of a write counts without its body, or an accepted write would be repeated."""
        async with self._client.stream(method, url, content=content, headers=headers) as response:
            try:
                with anyio.fail_after(self.config.timeout_ms / 1000):  # httpx limits only each read
                    await response.aread()
            except (httpx.RequestError, TimeoutError) as error:
                if method == "GET" or not response.is_success:
                    raise
                self._unread_bodies += 1
                if self._unread_bodies.bit_count() == 1:  # the 1st, 2nd, 4th, 8th and so on
                    log.warning("the server accepted a request, but its response cannot be read: %r", error)
                return httpx.Response(response.status_code)
        return response

    async def stop(self) -> None:
        await self._client.aclose()


@dataclass(frozen=True, kw_only=True)
class HttpSinkConfig(HttpConfig):
    method: Annotated[str, Setting("POST, PUT or PATCH.", choices=("POST", "PUT", "PATCH"))] = "POST"
    batch_size: Annotated[
        int, Setting("Maximum records per request. Above 1, the body is a JSON array.", minimum=1)
    ] = 1
    conflict_timeout_ms: Annotated[int | None, CONFLICT_TIMEOUT] = None


class HttpSinkTask(HttpTask[HttpSinkConfig]):
    """The task of the HTTP sink. `Idempotency-Key` is `TOPIC-PARTITION-OFFSET-TOPIC_ID`, hashed for a list."""

    accepts_web_pages = True

    async def start(self) -> None:
        await super().start()
        self.conflict_timeout_ms = self.config.conflict_timeout_ms

    async def probe(self) -> None:
        # Probe with an empty JSON array, which is possible only in batch mode. A healthy server may reject an empty
        # array, so skip the probe once the server has accepted a record.
        if self.config.batch_size > 1 and not self._has_accepted:
            await super().probe()

    async def send(self, records: Sequence[SinkRecord]) -> None:
        key = ",".join(record_id(record, self.context, "-") for record in records)
        value = as_json(records[0].value, records[0].value_schema) if records else None
        if self.config.batch_size > 1:
            key, value = hashlib.sha256(key.encode()).hexdigest(), [as_json(r.value, r.value_schema) for r in records]
        if isinstance(value, bytes):
            content, kind = value, "application/octet-stream"
        elif isinstance(value, str):
            content, kind = value.encode(errors="replace"), "text/plain; charset=utf-8"
        else:
            content, kind = write_json(value), "application/json"
        headers = {"Idempotency-Key": key, "Content-Type": self._client.headers.get("Content-Type", kind)}
        await self.request(self.config.method, self.config.url, content, headers)


class HttpSink(Connector[HttpSinkConfig]):
    """Sends records as HTTP requests."""

    config_type = HttpSinkConfig
    task_type = HttpSinkTask
    guarantees = (Guarantee("at least once", cannot_prevent="a repeated request; it has the same `Idempotency-Key`"),)
