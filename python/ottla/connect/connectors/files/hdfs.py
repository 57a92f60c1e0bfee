"""The HDFS sink, which uses the WebHDFS REST API. Requires `ottla[hdfs]`."""

from __future__ import annotations

import getpass
import posixpath
import uuid
from collections import deque
from contextlib import suppress
from dataclasses import dataclass
from typing import Annotated, Final
from urllib.parse import quote, urlsplit

import httpx

from ottla._auth.tls import client_context
from ottla._http.client import blocking_client
from ottla.connect.api import ConnectError, RetriableError, Secret, Setting
from ottla.connect.connectors.certificates import TRUSTED
from ottla.connect.connectors.files.config import EXTRACTOR, FORMAT, FilesConfig
from ottla.connect.connectors.files.task import FilesTask
from ottla.connect.connectors.files.writers import FilesConnector
from ottla.connect.settings import other_security_keys

_SCHEMES: Final = {"http": "http", "https": "https", "webhdfs": "http", "swebhdfs": "https"}
_REMEDIES: Final = {
    "Permission denied": "let hdfs.user write to topics.dir",
    "quota": "raise the quota of topics.dir, or delete files",
    "not a directory": "move the file that is in the way, or change topics.dir",
    "Invalid": "check path, topics.dir, hdfs.user and hdfs.delegation.token",
}
"""Advice, keyed by a fragment of the HDFS error message.

The HTTP status cannot identify these errors: it is 403, which HDFS also returns in safe mode and on a standby.
"""


def _check_urls(urls: tuple[str, ...]) -> str | None:
    fits = urls and all(url.partition("://")[0] in _SCHEMES for url in urls)
    return None if fits else "this connector uses WebHDFS: use the NameNode's HTTP address, http://namenode:9870"


@dataclass(frozen=True, kw_only=True)
class HdfsConfig(FilesConfig):
    rejected_keys = (other_security_keys("use ssl.ca and hdfs.delegation.token"),)
    hdfs_url: Annotated[tuple[str, ...], Setting("The NameNodes: http://namenode:9870.", check=_check_urls)]
    hdfs_user: Annotated[str | None, Setting("The HDFS user. Default: the user that runs the worker.")] = None
    hdfs_delegation_token: Annotated[Secret | None, Setting("The delegation token for a cluster with Kerberos.")] = None
    topics_dir: Annotated[str, Setting("The root directory of all files.")] = "topics"
    ssl_ca: Annotated[str | None, TRUSTED] = None


@dataclass(frozen=True, kw_only=True)
class ConfluentHdfsConfig(HdfsConfig):
    is_compatible = True
    format: Annotated[str, FORMAT] = "avro"
    timestamp_extractor: Annotated[str | None, EXTRACTOR] = "Wallclock"


class WebHdfs:
    """A `Store` on WebHDFS that fails over to the next NameNode after an error."""

    def __init__(self, config: HdfsConfig, timeout_s: int = 120) -> None:
        self._urls = deque(f"{_SCHEMES[url.scheme]}://{url.netloc}" for url in map(urlsplit, config.hdfs_url))
        self._root = posixpath.join("/", urlsplit(config.hdfs_url[0]).path, config.topics_dir.strip("/")).rstrip("/")
        token = config.hdfs_delegation_token
        self._login = {"delegation": token.reveal()} if token else {"user.name": config.hdfs_user or getpass.getuser()}
        # A directory holds up to a million files by default, and its listing takes about 300 bytes for each.
        self._client = blocking_client(client_context(config.ssl_ca), timeout=timeout_s, max_response_bytes=512 << 20)

    def close(self) -> None:
        self._client.close()

    def _request(self, method: str, operation: str, path: str, content: bytes = b"", **more: str) -> httpx.Response:
        """Send a request, trying each NameNode.

        Raises:
            FileNotFoundError: The path does not exist.
            RetriableError: Every NameNode failed with a transient error.
            ConnectError: The error is permanent.
        """
        for _ in range(len(self._urls)):
            url = f"{self._urls[0]}/webhdfs/v1{quote(f'{self._root}/{path}')}"
            try:
                response = self._client.request(method, url, params={"op": operation, **self._login, **more})
                if response.has_redirect_location:  # the NameNode redirects to a DataNode
                    kind = {"Content-Type": "application/octet-stream"}
                    response = self._client.request(method, response.headers["Location"], content=content, headers=kind)
                if response.is_success:
                    return response
                reason = _transient_error(response)
            except httpx.TransportError as error:
                reason = f"{error.request.url.host}:{error.request.url.port} does not respond: {error!r}"
            self._urls.rotate()
        raise RetriableError(f"HDFS (hdfs.url) cannot {operation} now: {reason}")

    def names(self, directory: str) -> list[str]:
        with suppress(FileNotFoundError):
            found = self._request("GET", "LISTSTATUS", directory).json()["FileStatuses"]["FileStatus"]
            return [status["pathSuffix"] for status in found]
        return []

    def read(self, path: str) -> bytes:
        return self._request("GET", "OPEN", path).content

    def write(self, path: str, content: bytes) -> None:
        self._request("PUT", "CREATE", path, content, overwrite="true")

    def create(self, path: str, content: bytes) -> None:
        self.write(temporary := f"{path}-{uuid.uuid4().hex}", content)
        self.move(temporary, path)

    def move(self, source: str, target: str) -> None:
        self._request("PUT", "MKDIRS", posixpath.dirname(target))
        is_done = self._request("PUT", "RENAME", source, destination=f"{self._root}/{target}").json()["boolean"]
        # On failure HDFS responds with 200 and false, without a reason.
        if not is_done and self._exists(source) and not self._exists(target):
            raise ConnectError(f"HDFS failed to rename {source} to {target}: the NameNode's log has the reason")

    def _exists(self, path: str) -> bool:
        with suppress(FileNotFoundError):
            return self._request("GET", "GETFILESTATUS", path).is_success
        return False

    def delete(self, path: str) -> None:
        self._request("DELETE", "DELETE", path)


def _transient_error(response: httpx.Response) -> str:
    """Return the message of a transient error. Raise FileNotFoundError or ConnectError for a permanent one."""
    try:
        message = str(response.json()["RemoteException"]["message"]).partition("\n")[0]
    except (ValueError, KeyError, TypeError):
        if response.is_server_error:
            return f"status {response.status_code}"
        remedy = "set hdfs.delegation.token" if response.status_code == 401 else "it must be a NameNode's HTTP address"
        raise ConnectError(f"hdfs.url responded with {response.status_code}: {remedy}") from None
    if response.status_code == 404:
        raise FileNotFoundError(message)
    for words, remedy in _REMEDIES.items():
        if words in message:
            raise ConnectError(f"HDFS rejected the request: {message}; {remedy}")
    return message


class HdfsTask(FilesTask[HdfsConfig]):
    def make_store(self) -> WebHdfs:
        return WebHdfs(self.config)


class HdfsSink(FilesConnector[HdfsConfig]):
    """Writes records to Parquet, Avro or JSON files in HDFS, exactly once."""

    config_type = HdfsConfig
    task_type = HdfsTask

    def open_store(self, timeout_s: int) -> WebHdfs:
        return WebHdfs(self.config, timeout_s)


class ConfluentHdfsSink(HdfsSink):
    """Writes records to files in HDFS, with the defaults of Confluent's connector."""

    config_type = ConfluentHdfsConfig
