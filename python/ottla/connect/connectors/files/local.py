"""The file sink for a directory on the worker's host."""

from __future__ import annotations

import os
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

from ottla._common.files import sync_path
from ottla.connect.api import ConnectError, Setting
from ottla.connect.connectors.files.config import FilesConfig
from ottla.connect.connectors.files.task import FilesTask
from ottla.connect.connectors.files.writers import FilesConnector
from ottla.connect.paths import allowed_path, local_path, open_regular


@dataclass(frozen=True, kw_only=True)
class LocalConfig(FilesConfig):
    directory: Annotated[str, Setting("The directory to write to.", paths=local_path)]
    path: Annotated[str, Setting("A record's subdirectory, with `{topic}`, `{value.FIELD}`, `{time:yyyy-MM-dd}`.")] = ""


def _make_directory(path: Path) -> None:
    if not path.is_dir():
        _make_directory(path.parent)
        path.mkdir(exist_ok=True)
        sync_path(path.parent)


class LocalStore:
    """A `Store` on the local file system."""

    def __init__(self, root: Path) -> None:
        # Resolve the path, so that creating `a/../b` does not also create the directory `a`.
        self._root = Path(os.path.realpath(root))

    @contextmanager
    def _at(self, path: str, *, creates: bool = True) -> Iterator[Path]:
        if path.startswith("/") or ".." in path.split("/"):
            raise ConnectError(f"{path} is outside the directory {self._root}: check the setting `path`")
        try:
            parent = allowed_path(self._root / path).parent
            if creates:
                _make_directory(parent)
            yield self._root / path
        except OSError as error:
            text = f"directory {self._root} cannot be written: {error.strerror}; check its space and its permissions"
            raise ConnectError(text) from error

    def make_root(self) -> None:
        with self._at(".ottla"):
            pass

    def names(self, directory: str) -> list[str]:
        with self._at(directory, creates=False) as found:
            return os.listdir(found) if found.exists() else []

    def read(self, path: str) -> bytes:
        with self._at(path, creates=False) as file:
            if (opened := open_regular(file)) is None:
                raise ConnectError(f"{file} is not a regular file: delete it")
            with opened:
                return opened.read()

    def write(self, path: str, content: bytes) -> None:
        with self._at(path) as file:
            try:
                file.write_bytes(content)
            except OSError:
                file.unlink(missing_ok=True)  # a partial file must not keep the disk full
                raise
            sync_path(file)

    def create(self, path: str, content: bytes) -> None:
        self.write(temporary := f"{path}-{uuid.uuid4().hex}", content)
        with self._at(path) as file, suppress(FileExistsError, FileNotFoundError):
            file.hardlink_to(allowed_path(self._root / temporary))
            sync_path(file.parent)

    def move(self, source: str, target: str) -> None:
        with self._at(target) as file, suppress(FileNotFoundError):
            allowed_path(self._root / source).replace(file)
            sync_path(file.parent)

    def delete(self, path: str) -> None:
        with self._at(path) as file:
            file.unlink(missing_ok=True)

    def close(self) -> None:
        pass


class LocalTask(FilesTask[LocalConfig]):
    def make_store(self) -> LocalStore:
        (store := LocalStore(Path(self.config.directory))).make_root()
        return store


class FilesSink(FilesConnector[LocalConfig]):
    """Writes records to files in a directory, exactly once."""

    config_type = LocalConfig
    task_type = LocalTask

    def open_store(self, timeout_s: int) -> LocalStore:
        return LocalStore(Path(self.config.directory))
