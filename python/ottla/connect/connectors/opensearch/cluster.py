"""The HTTP client of the OpenSearch sink: bulk requests with retries, and the creation of mappings and data streams."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final
from urllib.parse import quote

import anyio
import httpx

from ottla._auth.tls import client_context
from ottla._common.backoff import backoff
from ottla._common.urls import redacted
from ottla._http.client import async_client
from ottla.connect.api import ConfigError, ConnectError, RetriableError
from ottla.connect.connectors.opensearch.bulk import PROBE, Action, Outcome, indices_to_probe, is_accepting, outcome
from ottla.connect.connectors.opensearch.config import OpenSearchConfig

SEARCHED_IDS_MAX: Final = 2_000


class Cluster:
    """A client that tries the addresses in turn. It raises `RetriableError`, `ConnectError` or `ConfigError`."""

    def __init__(self, config: OpenSearchConfig, before_write: Callable[[], Awaitable[None]]) -> None:
        self._config, self._url, self._before_write = config, 0, before_write
        credentials = None
        if config.connection_username is not None:
            password = config.connection_password
            credentials = httpx.BasicAuth(config.connection_username, "" if password is None else password.reveal())
        self._client = async_client(
            client_context(config.ssl_ca),
            auth=credentials,
            timeout=httpx.Timeout(config.read_timeout_ms / 1000, connect=config.connection_timeout_ms / 1000),
        )

    async def aclose(self) -> None:
        await self._client.aclose()

    async def _request(self, method: str, path: str, *tolerated: int, **options: Any) -> httpx.Response:
        urls = self._config.connection_url
        address = urls[self._url % len(urls)].rstrip("/")
        url = redacted(address)
        try:
            response = await self._client.request(method, address + quote(path, safe="/"), **options)
        except httpx.HTTPError as error:
            if "CERTIFICATE_VERIFY_FAILED" in str(error):
                raise ConfigError("ssl.ca", f"The certificate of {url} is not trusted: set ssl.ca") from error
            self._url += 1
            raise RetriableError(f"{url} (connection.url) does not respond: {error or type(error).__name__}") from error
        if response.is_success or response.status_code in tolerated:
            return response
        reason = f"responded to {method} {path} with {response.status_code}: {response.text[:300]}"
        if response.status_code in (401, 403):
            raise ConfigError("connection.username", f"{url} rejected connection.username and its password: {reason}")
        if response.status_code == 429 or response.status_code >= 500:
            self._url += 1
            raise RetriableError(f"{url} {reason}")
        raise ConnectError(f"{url} (connection.url) {reason}")

    async def bulk(self, batch: Sequence[Action]) -> list[Outcome]:
        """Send actions until none has a transient error, and return the outcome of each attempt."""
        delays_ms, outcomes = backoff(self._config.retry_backoff_ms), list[Outcome]()
        for attempt in range(self._config.max_retries + 1):
            if attempt:
                await anyio.sleep(next(delays_ms) / 1000)
            content = b"\n".join([*(sent.lines for sent in batch), b""])
            await self._before_write()
            try:
                response = await self._request(
                    "POST", "/_bulk", 413, content=content, headers={"content-type": "application/x-ndjson"}
                )
            except RetriableError:
                if attempt == self._config.max_retries:
                    raise
                continue
            if response.status_code == 413:
                if middle := len(batch) // 2:
                    return [*outcomes, *await self.bulk(batch[:middle]), *await self.bulk(batch[middle:])]
                reason = f"its {len(content)} bytes exceed http.max_content_length or the limit of a proxy"
                return [*outcomes, Outcome(rejected=[(batch[0], reason)])]
            items = response.json()
            outcomes.append(outcome(batch, items, [at for at in indices_to_probe(items) if await self._accepts(at)]))
            if not (batch := outcomes[-1].again):
                return outcomes
        raise RetriableError(f"The cluster is too busy: {len(batch)} documents were rejected {attempt + 1} times")

    async def _accepts(self, index: str) -> bool:
        content = json.dumps({"index": {"_index": index, **PROBE}}) + "\n{}\n"
        headers = {"content-type": "application/x-ndjson"}
        response = await self._request("POST", "/_bulk", 400, content=content, headers=headers)
        return response.is_success and is_accepting(response.json())

    async def appended(self, stream: str, ids: Sequence[str]) -> set[str]:
        """Return the ids that any backing index of a data stream has, or none if the user may not search it."""
        await self._request("POST", f"/{stream}/_refresh", 403, 404)
        found: set[str] = set()
        for at in range(0, len(ids), SEARCHED_IDS_MAX):
            some = ids[at : at + SEARCHED_IDS_MAX]
            query = {"query": {"ids": {"values": some}}, "_source": False, "size": 4 * len(some)}
            response = await self._request("POST", f"/{stream}/_search", 400, 403, 404, json=query)
            found.update(hit["_id"] for hit in (response.json()["hits"]["hits"] if response.is_success else ()))
        return found

    async def data_streams(self) -> set[str]:
        """Return the names of the data streams, or none if the cluster cannot or may not list them."""
        with suppress(ConnectError, ConfigError, ValueError, KeyError):
            return {stream["name"] for stream in (await self._request("GET", "/_data_stream")).json()["data_streams"]}
        return set()

    async def indices_of(self, alias: str) -> list[str]:
        """Return the indices of an alias, or none if it is not one or the user may not list them."""
        with suppress(ConnectError, ConfigError, ValueError):
            return sorted((await self._request("GET", f"/_alias/{alias}")).json())
        return []

    async def documents(self, places: Sequence[tuple[str, str]]) -> dict[tuple[str, str], Any]:
        """Return the current documents with these indices and ids, or none if the user may not read them."""
        wanted = [{"_index": index, "_id": name} for index, name in places]
        response = await self._request("POST", "/_mget", 403, 404, json={"docs": wanted})
        found = response.json().get("docs", ()) if response.is_success else ()
        return {place: each["_source"] for place, each in zip(places, found, strict=False) if "_source" in each}

    async def note(self, index: str, name: str, text: str | None = None) -> str | None:
        """Return an entry of the mapping's `_meta`, after setting a missing one to `text`, if the user may."""
        response = await self._request("GET", f"/{index}/_mapping", 403, 404)
        for part in response.json().values() if response.is_success else ():
            meta = part.get("mappings", {}).get("_meta", {})
            if text is not None and name not in meta:
                await self._request("PUT", f"/{index}/_mapping", 400, 403, 404, json={"_meta": meta | {name: text}})
            return meta.get(name, text)  # type: ignore[no-any-return]
        return None

    async def create_data_stream(self, name: str) -> None:
        """Create a missing data stream, and an index template for it if none matches."""
        if (await self._request("GET", f"/_data_stream/{name}", 404)).is_success:
            return
        response = await self._request("PUT", f"/_data_stream/{name}", 400)
        if "no matching index template" in response.text or "has no data stream template" in response.text:
            template_name = self._config.data_streams_existing_index_template_name or name
            template = {"index_patterns": [name], "data_stream": {}, "priority": 200}
            await self._request("PUT", f"/_index_template/{template_name}", 400, json=template, params={"create": True})
            response = await self._request("PUT", f"/_data_stream/{name}", 400)
        if not response.is_success and "resource_already_exists" not in response.text:
            remedy = "create an index template with data_stream for it, or change index.name"
            raise ConnectError(f"The data stream {name} cannot be created: {response.text[:300]}; {remedy}")

    async def exists(self, index: str) -> bool:
        return (await self._request("HEAD", f"/{index}", 404)).is_success

    async def create_mapping(self, index: str, mapping: Mapping[str, Any]) -> None:
        """Create a missing index, and set its mapping unless it has one, for example from a template."""
        if not await self.exists(index):
            await self._request("PUT", f"/{index}", 400)  # another task may have created it
        found = await self._request("GET", f"/{index}/_mapping", 404)
        if found.is_success and not any(part["mappings"].get("properties") for part in found.json().values()):
            await self._request("PUT", f"/{index}/_mapping", json=mapping)
