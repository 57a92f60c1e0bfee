"""The OpenSearch and Elasticsearch sink: one document per key or per record. Requires `ottla[connect]`."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated, Any, Final

import anyio
import httpx

from ottla._auth.tls import client_context
from ottla._common.backoff import backoff
from ottla._http.client import async_client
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
from ottla.connect.connectors.opensearch.bulk import Action, Method, action, outcome

_REQUEST_MAX: Final = 8 << 20

log = logging.getLogger("ottla.connect.opensearch")


@dataclass(frozen=True, kw_only=True)
class OpenSearchConfig:
    connection_url: Annotated[tuple[str, ...], Setting("Addresses of the cluster, http://host:9200, tried in turn.")]
    connection_username: Annotated[str | None, Setting("The user name for authentication.")] = None
    connection_password: Annotated[Secret | None, Setting("The password.")] = None
    ssl_ca: Annotated[str | None, TRUSTED] = None
    index_name: Annotated[str, Setting("The target index. ${topic} is the topic name in lower case.")] = "${topic}"
    key_ignore: Annotated[
        bool, Setting("false: the key is the document id and the newest record wins. true: one document per record.")
    ] = False
    write_method: Annotated[
        str, Setting("insert: replace the document. upsert: update its fields.", choices=("insert", "upsert"))
    ] = "insert"
    behavior_on_null_values: Annotated[
        str, Setting("How to handle a tombstone.", choices=("delete", "ignore", "fail"))
    ] = "delete"
    behavior_on_malformed_documents: Annotated[
        str,
        Setting(
            "How to handle a record that the index rejects. fail: errors.tolerance applies.",
            choices=("fail", "ignore", "warn"),
        ),
    ] = "fail"
    batch_size: Annotated[int, Setting("Maximum number of records per request.", minimum=1)] = 2000
    connection_timeout_ms: Annotated[int, Setting("Maximum time to wait for a connection.", minimum=1)] = 3000
    read_timeout_ms: Annotated[int, Setting("Maximum time to wait for a response.", minimum=1)] = 30000
    max_retries: Annotated[int, Setting("Maximum retries of a request before the task fails.", minimum=0)] = 5
    retry_backoff_ms: Annotated[int, Setting("The initial retry backoff. It doubles with each retry.", minimum=0)] = 100

    def __post_init__(self) -> None:
        for url in self.connection_url:
            if not url.startswith(("http://", "https://")):
                raise ConfigError("connection.url", f"Invalid value {url} for connection.url: http:// or https://")


class OpenSearchTask(SinkTask[OpenSearchConfig]):
    """A task whose `put` returns once the cluster has accepted all records."""

    async def start(self) -> None:
        config = self.config
        credentials = None
        if config.connection_username is not None:
            password = config.connection_password
            credentials = httpx.BasicAuth(config.connection_username, "" if password is None else password.reveal())
        self._client = async_client(
            client_context(config.ssl_ca),
            auth=credentials,
            timeout=httpx.Timeout(config.read_timeout_ms / 1000, connect=config.connection_timeout_ms / 1000),
        )
        self._url = 0

    async def stop(self) -> None:
        if client := getattr(self, "_client", None):
            await client.aclose()

    async def put(self, records: Sequence[SinkRecord]) -> None:
        batch: list[Action] = []
        size = 0
        for record in records:
            made = self._action(record)
            if made is None:
                continue
            batch.append(made)
            size += len(made.lines)
            if len(batch) == self.config.batch_size or size > _REQUEST_MAX:
                await self._send(batch)
                batch, size = [], 0
        if batch:
            await self._send(batch)

    def _action(self, record: SinkRecord) -> Action | None:
        config = self.config
        if record.value is None and config.behavior_on_null_values != "delete":
            if config.behavior_on_null_values == "fail":
                self.context.report(record, DataError("The record has no value (behavior.on.null.values=fail)"))
            return None
        index = config.index_name.replace("${topic}", record.topic.lower())
        method: Method = "upsert" if config.write_method == "upsert" else "insert"
        try:
            return action(record, index, by_key=not config.key_ignore, method=method)
        except DataError as error:
            self._reject(record, error)
            return None

    def _reject(self, record: SinkRecord, error: DataError) -> None:
        if self.config.behavior_on_malformed_documents == "fail":
            self.context.report(record, error)
        elif self.config.behavior_on_malformed_documents == "warn":
            place = f"{record.original_topic}-{record.original_partition}@{record.offset}"
            log.warning("%s is skipped: %s", place, error)

    async def _send(self, batch: Sequence[Action]) -> None:
        delays_ms = backoff(self.config.retry_backoff_ms)
        for attempt in range(self.config.max_retries + 1):
            if attempt:
                await anyio.sleep(next(delays_ms) / 1000)
            try:
                answer = await self._post(batch)
            except RetriableError:
                if attempt == self.config.max_retries:
                    raise
                continue
            result = outcome(batch, answer)
            if result.outdated:
                log.warning(
                    "%d records are no newer than their documents and change nothing, the last one %s@%d. That is "
                    "normal after a restart. If the topic was re-created or has more partitions, set a new index.name.",
                    len(result.outdated),
                    result.outdated[-1].record.origin,
                    result.outdated[-1].record.offset,
                )
            for sent, reason in result.rejected:
                if "cluster_block" in reason or "blocked by" in reason:
                    raise ConnectError(f"The index accepts no documents: {reason}. Free disk space, or lift the block.")
                if "no permissions for" in reason or "is unauthorized for" in reason:
                    raise ConfigError("connection.username", f"Grant connection.username the right to write: {reason}")
                self._reject(sent.record, DataError(f"The index rejected the document: {reason}"))
            if not result.again:
                return
            batch = result.again
        raise RetriableError(f"The cluster is too busy: {len(batch)} documents were rejected {attempt + 1} times")

    async def _post(self, batch: Sequence[Action]) -> Any:
        urls = self.config.connection_url
        url = urls[self._url % len(urls)].rstrip("/")
        content = b"\n".join([*(sent.lines for sent in batch), b""])
        try:
            response = await self._client.post(
                f"{url}/_bulk", content=content, headers={"content-type": "application/x-ndjson"}
            )
        except httpx.HTTPError as error:
            if "CERTIFICATE_VERIFY_FAILED" in str(error):
                raise ConfigError("ssl.ca", f"The certificate of {url} is not trusted: set ssl.ca") from error
            self._url += 1
            raise RetriableError(f"{url} (connection.url) does not respond: {error or type(error).__name__}") from error
        if response.status_code in (401, 403):
            raise ConfigError("connection.username", f"{url} rejected connection.username and connection.password")
        if response.status_code == 429 or response.status_code >= 500:
            self._url += 1
            raise RetriableError(f"{url} responded with {response.status_code}: {response.text[:200]}")
        if response.status_code != 200:
            raise ConnectError(f"{url} (connection.url) responded with {response.status_code}: {response.text[:200]}")
        return response.json()


class OpenSearchSinkConnector(Connector[OpenSearchConfig]):
    """Writes records to OpenSearch or Elasticsearch, one document per key."""

    config_type = OpenSearchConfig
    task_type = OpenSearchTask
    class_names = (
        "io.aiven.kafka.connect.opensearch.OpensearchSinkConnector",
        "io.confluent.connect.elasticsearch.ElasticsearchSinkConnector",
        "io.aiven.connect.elasticsearch.ElasticsearchSinkConnector",
    )
