"""Records as HTTP requests: webhooks, and the base of other sinks that speak HTTP."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Annotated, TypeVar
from urllib.parse import urlsplit

import httpx

from ottla._auth.tls import client_context
from ottla.connect.api import (
    ConfigError,
    ConnectError,
    Connector,
    DataError,
    RetriableError,
    Secret,
    Setting,
    SinkRecord,
    SinkTask,
)
from ottla.connect.connectors.certificates import TRUSTED
from ottla.connect.convert.json_values import write_json


def check_url(text: str) -> str | None:
    """For `Setting(check=...)`."""
    return None if text.startswith(("http://", "https://")) else "it must begin with http:// or https://"


@dataclass(frozen=True, kw_only=True)
class HttpConfig:
    url: Annotated[str, Setting("Where to send.", check=check_url)]
    batch_size: Annotated[int, Setting("At most so many records a request.", minimum=1)] = 500
    headers: Annotated[tuple[str, ...], Setting("`Name: value`, separated by commas.")] = ()
    token: Annotated[Secret | None, Setting("Sent as `Authorization: Bearer TOKEN`.")] = None
    user: Annotated[str | None, Setting("The name for basic authentication.")] = None
    password: Annotated[Secret | None, Setting("The password for basic authentication.")] = None
    ssl_ca: Annotated[str | None, TRUSTED] = None
    timeout_ms: Annotated[int, Setting("How long an answer may take.", minimum=1)] = 30_000

    def __post_init__(self) -> None:
        if any(":" not in header for header in self.headers):
            raise ConfigError("headers", "headers are `Name: value`")


C = TypeVar("C", bound=HttpConfig)


class HttpTask(SinkTask[C]):
    """Sends batches in order. A repeated `put` resumes at the batch that failed.

    A refused batch is halved until the records at fault are found, and only those are reported.
    """

    _batches: list[Sequence[SinkRecord]]
    """What is left of the present `put`, the next batch last."""

    async def start(self) -> None:
        config, self._batches = self.config, []
        headers = {name.strip(): text.strip() for name, text in (header.split(":", 1) for header in config.headers)}
        if config.token is not None:
            headers["Authorization"] = f"Bearer {config.token.reveal()}"
        self._client = httpx.AsyncClient(
            headers=headers,
            auth=(config.user, config.password.reveal() if config.password else "") if config.user else None,
            verify=client_context(config.ssl_ca),
            timeout=config.timeout_ms / 1000,
        )

    async def send(self, records: Sequence[SinkRecord]) -> None:
        """Send one batch. Raises DataError if a record is at fault."""
        raise NotImplementedError

    async def put(self, records: Sequence[SinkRecord]) -> None:
        size = self.config.batch_size
        self._batches = self._batches or [records[at : at + size] for at in reversed(range(0, len(records), size))]
        while self._batches:
            batch, halves = self._batches[-1], []
            try:
                await self.send(batch)
            except DataError as error:
                if middle := len(batch) // 2:
                    halves = [batch[middle:], batch[:middle]]
                else:
                    self.context.report(batch[0], error)
            self._batches[-1:] = halves
            self.context.request_commit()

    async def request(self, method: str, url: str, content: bytes, headers: Mapping[str, str]) -> httpx.Response:
        """Return a successful answer. Raises RetriableError, ConnectError (a setting), DataError (the content)."""
        host = urlsplit(url).netloc.rpartition("@")[2]  # the path of a webhook is often its secret
        try:
            answer = await self._client.request(method, url, content=content, headers=headers)
        except httpx.TransportError as error:
            if "CERTIFICATE_VERIFY_FAILED" in str(error):
                raise ConnectError(f"the certificate of {host} is not trusted: set ssl.ca") from error
            raise RetriableError(f"{host} (url) does not answer: {error!r}") from error
        if answer.is_success:
            return answer
        said = f"{host} answers {answer.status_code} {answer.text[:500].strip()}"
        if answer.status_code in (408, 429) or answer.is_server_error:
            raise RetriableError(said)
        if answer.status_code in (401, 403, 407):
            raise ConnectError(f"{said}: check token, or user and password")
        if answer.status_code in (404, 405, 410, 415) or not answer.is_client_error:
            raise ConnectError(f"{said}: check url")
        raise DataError(said)

    async def stop(self) -> None:
        await self._client.aclose()


@dataclass(frozen=True, kw_only=True)
class HttpSinkConfig(HttpConfig):
    method: Annotated[str, Setting("POST, PUT or PATCH.", choices=("POST", "PUT", "PATCH"))] = "POST"
    batch_size: Annotated[int, Setting("With more than 1 a request has a JSON list of so many at most.", minimum=1)] = 1


class HttpSinkTask(HttpTask[HttpSinkConfig]):
    """`Idempotency-Key` is `TOPIC-PARTITION-OFFSET`; for a list it is a hash of the keys of all its records."""

    async def send(self, records: Sequence[SinkRecord]) -> None:
        key = ",".join(f"{r.original_topic}-{r.original_partition}-{r.offset}" for r in records)
        value = records[0].value
        if self.config.batch_size > 1:
            key, value = hashlib.sha256(key.encode()).hexdigest(), [record.value for record in records]
        if isinstance(value, bytes):
            content, kind = value, "application/octet-stream"
        elif isinstance(value, str):
            content, kind = value.encode(errors="replace"), "text/plain; charset=utf-8"
        else:
            content, kind = write_json(value), "application/json"
        headers = {"Idempotency-Key": key, "Content-Type": self._client.headers.get("Content-Type", kind)}
        await self.request(self.config.method, self.config.url, content, headers)


class HttpSink(Connector[HttpSinkConfig]):
    """Records as HTTP requests."""

    config_type = HttpSinkConfig
    task_type = HttpSinkTask
