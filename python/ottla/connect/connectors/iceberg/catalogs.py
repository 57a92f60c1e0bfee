"""Where a table's current metadata is: in numbered files at its location, or in a REST catalog."""

from __future__ import annotations

import re
import time
import uuid
from contextlib import suppress
from typing import Any, Final, Protocol
from urllib.parse import quote

import msgspec

from ottla._objects.probe import probe
from ottla._objects.store import ConditionFailed, ObjectMissing
from ottla.connect.api import ConnectError, RetriableError
from ottla.connect.connectors.iceberg import core
from ottla.connect.connectors.iceberg.config import IcebergConfig
from ottla.connect.connectors.iceberg.core import Commit, Metadata
from ottla.connect.connectors.iceberg.files import Files

HINT: Final = "metadata/version-hint.text"
VERSION: Final = re.compile(r"metadata/v(\d+)\.metadata\.json")
TIMEOUT_S: Final = 30.0


class Conflict(RetriableError):
    """Another writer has changed the table. A commit that was retried may conflict with its own first attempt."""


class Catalog(Protocol):
    """The metadata of one table. After any error of `commit`, only `load` shows whether it took effect."""

    version: int
    """The number of the metadata file that was last seen, or 0 if the catalog manages these files."""

    def load(self) -> Metadata | None:
        """Return the current metadata, or None if there is no table."""

    def create(self, schema: dict[str, Any], last_column_id: int, properties: dict[str, str]) -> None:
        """Create the table, unless another writer has done so."""

    def commit(self, base: Metadata, commit: Commit) -> Metadata:
        """Apply a commit once, if `base` is still current, and return the new metadata. Raises `Conflict`."""


def _parsed(content: bytes | memoryview, what: str) -> dict[str, Any]:
    try:
        return msgspec.json.decode(content, type=dict[str, Any])
    except (msgspec.DecodeError, RecursionError) as error:
        raise ConnectError(f"{what} is not a JSON object: {error}") from None


def _key(version: int) -> str:
    return f"metadata/v{version}.metadata.json"


class FileCatalog:
    """The layout of Iceberg's Hadoop catalog: a commit creates `v<N>.metadata.json`, and then advances the hint."""

    def __init__(self, files: Files) -> None:
        self._files, self._store = files, files.store
        self.version, self._content = 0, b""
        files.checked("")
        probe(files.store)

    def _read(self, version: int) -> bytes | None:
        with suppress(ObjectMissing):
            return bytes(self._store.get(self._files.checked(_key(version))).content)
        return None

    def _hint(self) -> tuple[int, str | None]:
        with suppress(ObjectMissing):
            found = self._store.get(self._files.checked(HINT))
            text = bytes(found.content).strip()
            return int(text) if text.isdigit() else 0, found.tag
        return 0, None

    def _advance_hint(self, version: int) -> bool:
        """Make readers see a version. Return False if they already see a later one."""
        while (hint := self._hint())[0] < version:
            with suppress(ConditionFailed):
                self._store.replace(HINT, b"%d" % version, hint[1])
                return True
        return hint[0] == version

    def load(self) -> Metadata | None:
        version = self._hint()[0]
        if (content := self._read(version)) is None:
            keys = [found.key for found in self._store.list("metadata")]
            version = max((int(found[1]) for key in keys if (found := VERSION.fullmatch(key))), default=0)
            if (content := self._read(version)) is None:
                if any(key.endswith(".metadata.json") for key in keys):
                    raise ConnectError(f"the table at {self._files.location} belongs to a catalog: set catalog.url")
                return None
        while (later := self._read(version + 1)) is not None:  # its writer died before it advanced the hint
            version, content = version + 1, later
        metadata = _parsed(content, f"{self._files.location}/{_key(version)}")
        if not self._advance_hint(version):
            raise Conflict(f"another writer is committing to {self._files.location}")
        self.version, self._content = version, content
        return metadata

    def create(self, schema: dict[str, Any], last_column_id: int, properties: dict[str, str]) -> None:
        metadata = {
            "format-version": 2,
            "table-uuid": str(uuid.uuid4()),
            "location": self._files.location,
            "last-sequence-number": 0,
            "last-updated-ms": time.time_ns() // 1_000_000,
            "last-column-id": last_column_id,
            "schemas": [schema],
            "current-schema-id": schema["schema-id"],
            "partition-specs": [{"spec-id": 0, "fields": []}],
            "default-spec-id": 0,
            "last-partition-id": 999,
            "sort-orders": [{"order-id": 0, "fields": []}],
            "default-sort-order-id": 0,
            "properties": properties,
            "snapshots": [],
        }
        with suppress(ConditionFailed):
            self._store.replace(self._files.checked(_key(1)), msgspec.json.encode(metadata), None)

    def commit(self, base: Metadata, commit: Commit) -> Metadata:
        metadata = core.applied(base, commit, f"{self._files.location}/{_key(self.version)}")
        content, version = msgspec.json.encode(metadata), self.version + 1
        # The next number is also free if the table was dropped, or if cleanup has deleted that version since.
        if self._read(self.version) == self._content:
            with suppress(ConditionFailed):
                self._store.replace(self._files.checked(_key(version)), content, None)
                if self._advance_hint(version):
                    self.version, self._content = version, content
                    return metadata
        raise Conflict(f"another writer has committed to {self._files.location}")


class RestCatalog:
    """A table in a catalog that has Iceberg's REST API."""

    version = 0

    def __init__(self, config: IcebergConfig, location: str) -> None:
        self._credentials, self._location = config.credentials(), location
        self._url = self._root = f"{(config.catalog_url or '').rstrip('/')}/v1"
        *self._namespace, self._name = config.identifier
        query = f"?warehouse={quote(config.catalog_warehouse, safe='')}" if config.catalog_warehouse else ""
        found = self._request("GET", f"/config{query}") or {}
        default, override = ((found.get(part) or {}).get("prefix") for part in ("defaults", "overrides"))
        if prefix := override or config.catalog_prefix or default:
            self._url += f"/{prefix.strip('/')}"
        self._tables = f"/namespaces/{'%1F'.join(quote(level, safe='') for level in self._namespace)}/tables"
        self._table = f"{self._tables}/{quote(self._name, safe='')}"

    def _request(self, method: str, path: str, body: Any = None, *expected: int) -> dict[str, Any] | None:
        """Send a request once. Return its response, or None for one of the `expected` error statuses."""
        catalog = f"the catalog at {self._root}"
        try:
            response = self._credentials.request(method, self._url + path, timeout_s=TIMEOUT_S, json=body)
        except PermissionError as error:
            raise ConnectError(f"{error}: check catalog.bearer.auth.*") from None
        except OSError as error:
            raise RetriableError(f"{catalog} is unavailable: {error}") from None
        if (status := response.status_code) in expected:
            return None
        if response.is_success:
            return _parsed(response.content, f"the response of {catalog}")
        problem = f"{catalog} responded to {method} {path} with {status}: {response.text[:500]}"
        if status >= 500 or status in (408, 429):
            raise RetriableError(problem)
        settings = "catalog.bearer.auth.*" if status in (401, 403) else "catalog.url, catalog.warehouse and location"
        raise ConnectError(f"{problem}; check {settings}")

    def load(self) -> Metadata | None:
        found = self._request("GET", self._table, None, 404)
        return None if found is None else dict(found["metadata"])

    def create(self, schema: dict[str, Any], last_column_id: int, properties: dict[str, str]) -> None:
        properties = properties | {"format-version": "2"}
        table = {"name": self._name, "location": self._location, "schema": schema, "properties": properties}
        # A login may be allowed to create tables in an existing namespace, and no namespaces.
        self._request("POST", "/namespaces", {"namespace": self._namespace, "properties": {}}, 403, 409)
        self._request("POST", self._tables, table, 409)

    def commit(self, base: Metadata, commit: Commit) -> Metadata:
        requirements: list[dict[str, Any]] = [
            {"type": "assert-table-uuid", "uuid": base["table-uuid"]},
            {"type": "assert-ref-snapshot-id", "ref": "main", "snapshot-id": commit.snapshot.get("parent-snapshot-id")},
            {"type": "assert-current-schema-id", "current-schema-id": base["current-schema-id"]},
            {"type": "assert-last-assigned-field-id", "last-assigned-field-id": base["last-column-id"]},
        ]
        updates: list[dict[str, Any]] = []
        if commit.schema is not None:
            updates += [
                {"action": "add-schema", "schema": commit.schema, "last-column-id": commit.last_column_id},
                {"action": "set-current-schema", "schema-id": -1},
            ]
        updates += [
            {"action": "add-snapshot", "snapshot": commit.snapshot},
            {"action": "set-snapshot-ref", "ref-name": "main", **core.main_branch(base, commit)},
            {"action": "set-properties", "updates": commit.properties},
            *({"action": "remove-snapshots", "snapshot-ids": [expired]} for expired in commit.expired),
        ]
        identifier = {"namespace": self._namespace, "name": self._name}
        body = {"identifier": identifier, "requirements": requirements, "updates": updates}
        try:
            found = self._request("POST", self._table, body, 404, 409)
        except RetriableError:
            raise
        except ConnectError:
            # The requirements do not cover a commit to another branch, or an expiry. Catalogs reject these with 400.
            if self.load() == base:
                raise
            found = None
        if found is None:
            raise Conflict(f"another writer has committed to {'.'.join([*self._namespace, self._name])}")
        return dict(found["metadata"])
