"""Files in HDFS, by the WebHDFS REST API. Extra `ottla[hdfs]`."""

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
from ottla.connect.api import ConnectError, Connector, RetriableError, Secret, Setting
from ottla.connect.connectors.certificates import TRUSTED
from ottla.connect.connectors.files.config import FilesConfig
from ottla.connect.connectors.files.task import FilesTask

_SCHEMES: Final = {"http": "http", "https": "https", "webhdfs": "http", "swebhdfs": "https"}
_WAYS_OUT: Final = {
    "Permission denied": "let hdfs.user write to topics.dir",
    "quota": "raise the quota of topics.dir, or delete files",
    "not a directory": "move the file that is in the way, or change topics.dir",
    "Invalid": "check path, topics.dir, hdfs.user and hdfs.delegation.token",
}
"""By words of HDFS's message. It answers these with 403, as it does in safe mode and on standby."""


def _check_urls(urls: tuple[str, ...]) -> str | None:
    fits = urls and all(url.partition("://")[0] in _SCHEMES for url in urls)
    return None if fits else "this connector speaks WebHDFS: use the NameNode's HTTP address, http://namenode:9870"


@dataclass(frozen=True, kw_only=True)
class HdfsConfig(FilesConfig):
    hdfs_url: Annotated[tuple[str, ...], Setting("The NameNodes: http://namenode:9870.", check=_check_urls)]
    hdfs_user: Annotated[str | None, Setting("The user in HDFS; else the one that runs the worker.")] = None
    hdfs_delegation_token: Annotated[Secret | None, Setting("For a cluster with Kerberos.")] = None
    topics_dir: Annotated[str, Setting("The directory that holds everything.")] = "topics"
    ssl_ca: Annotated[str | None, TRUSTED] = None


class WebHdfs:
    """A `Store`. After an error it tries the next NameNode."""

    def __init__(self, config: HdfsConfig) -> None:
        self._urls = deque(f"{_SCHEMES[url.scheme]}://{url.netloc}" for url in map(urlsplit, config.hdfs_url))
        self._root = posixpath.join("/", urlsplit(config.hdfs_url[0]).path, config.topics_dir.strip("/")).rstrip("/")
        token = config.hdfs_delegation_token
        self._login = {"delegation": token.reveal()} if token else {"user.name": config.hdfs_user or getpass.getuser()}
        self._client = httpx.Client(timeout=120, verify=client_context(config.ssl_ca))

    def _ask(self, method: str, operation: str, path: str, content: bytes = b"", **more: str) -> httpx.Response:
        """Raises FileNotFoundError, RetriableError, ConnectError."""
        for _ in range(len(self._urls)):
            url = f"{self._urls[0]}/webhdfs/v1{quote(f'{self._root}/{path}')}"
            try:
                answer = self._client.request(method, url, params={"op": operation, **self._login, **more})
                if answer.has_redirect_location:  # to a DataNode
                    kind = {"Content-Type": "application/octet-stream"}
                    answer = self._client.request(method, answer.headers["Location"], content=content, headers=kind)
                if answer.is_success:
                    return answer
                reason = _passing_error(answer)
            except httpx.TransportError as error:
                reason = f"{error.request.url.host}:{error.request.url.port} does not answer: {error!r}"
            self._urls.rotate()
        raise RetriableError(f"HDFS (hdfs.url) cannot {operation} now: {reason}")

    def names(self, directory: str) -> list[str]:
        with suppress(FileNotFoundError):
            found = self._ask("GET", "LISTSTATUS", directory).json()["FileStatuses"]["FileStatus"]
            return [status["pathSuffix"] for status in found]
        return []

    def read(self, path: str) -> bytes:
        return self._ask("GET", "OPEN", path).content

    def write(self, path: str, content: bytes) -> None:
        self._ask("PUT", "CREATE", path, content, overwrite="true")

    def create(self, path: str, content: bytes) -> None:
        self.write(temporary := f"{path}-{uuid.uuid4().hex}", content)
        self.move(temporary, path)

    def move(self, source: str, target: str) -> None:
        self._ask("PUT", "MKDIRS", posixpath.dirname(target))
        is_done = self._ask("PUT", "RENAME", source, destination=f"{self._root}/{target}").json()["boolean"]
        # HDFS answers 200 and false, without a reason.
        if not is_done and self._exists(source) and not self._exists(target):
            raise ConnectError(f"HDFS does not rename {source} to {target}: the NameNode's log has the reason")

    def _exists(self, path: str) -> bool:
        with suppress(FileNotFoundError):
            return self._ask("GET", "GETFILESTATUS", path).is_success
        return False

    def delete(self, path: str) -> None:
        self._ask("DELETE", "DELETE", path)


def _passing_error(answer: httpx.Response) -> str:
    """The message of an error that may pass. Raises FileNotFoundError and ConnectError for the others."""
    try:
        message = str(answer.json()["RemoteException"]["message"]).partition("\n")[0]
    except (ValueError, KeyError, TypeError):
        if answer.is_server_error:
            return f"status {answer.status_code}"
        way_out = "set hdfs.delegation.token" if answer.status_code == 401 else "it must be a NameNode's HTTP address"
        raise ConnectError(f"hdfs.url answers {answer.status_code}: {way_out}") from None
    if answer.status_code == 404:
        raise FileNotFoundError(message)
    for words, way_out in _WAYS_OUT.items():
        if words in message:
            raise ConnectError(f"HDFS refuses: {message}; {way_out}")
    return message


class HdfsTask(FilesTask[HdfsConfig]):
    def make_store(self) -> WebHdfs:
        return WebHdfs(self.config)


class HdfsSink(Connector[HdfsConfig]):
    """Records as Parquet, Avro or JSON files in HDFS, each in exactly one."""

    config_type = HdfsConfig
    task_type = HdfsTask
