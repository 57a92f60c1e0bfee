"""The client side of Confluent's schema registry API, sans-I/O: requests, failover, errors and caches."""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Generator, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple, TypeVar
from urllib.parse import quote, unquote, urlsplit

from ottla._schemas.registry.framing import SchemaId

CONTENT_TYPE: Final = "application/vnd.schemaregistry.v1+json"
REFERENCES_MAX: Final = 200
VERSIONS_MAX: Final = 1000


class Request(NamedTuple):
    """An HTTP request for the driver to send."""

    method: str
    url: str
    headers: dict[str, str]
    body: bytes | None


T = TypeVar("T")
Operation = Generator[Request, tuple[int, bytes] | OSError, T]
"""A generator that yields requests. The driver sends it the status and body of each response, or the I/O error."""


class RequestRejected(ConnectionError):
    """A rejection that is not about the schema, for example because of wrong credentials or a wrong URL."""

    def __init__(self, message: str, status: int = 0) -> None:
        super().__init__(message)
        self.status = status


def url_problem(url: str) -> str | None:
    """Return why the host of a URL cannot be told from its password, or None. The text never quotes the URL."""
    with suppress(ValueError):  # the parser's errors quote parts of the URL
        parts = urlsplit(url)
        if "@" not in parts.path + parts.query + parts.fragment:
            return None
    return (
        "the URL has a malformed host, or an @ after its host. Percent-encode special characters in the user name and "
        "the password, such as / (%2F), # (%23), ? (%3F) and @ (%40)"
    )


class Registry:
    """The operations on one schema registry. Ids and schemas are immutable, so they are cached.

    An operation raises `ValueError` if the registry does not know or accept the schema, `RequestRejected` for any
    other status below 500, and `ConnectionError` if no URL returned a usable response.

    Args:
        urls: The registry's base URLs, tried in order. `user:password@` in a URL is sent as basic authentication.
        context: The context in which ids are looked up, such as `:.eu:`.

    Raises:
        ValueError: A URL is malformed.
    """

    def __init__(self, urls: Sequence[str], context: str = "") -> None:
        self._context = context
        self._headers_by_url: dict[str, dict[str, str]] = {}
        for url in urls:
            if problem := url_problem(url):
                raise ValueError(f"the schema registry's address is invalid: {problem}")
            parts = urlsplit(url)
            credentials, _, address = parts.netloc.rpartition("@")
            headers = {"Content-Type": CONTENT_TYPE, "Accept": CONTENT_TYPE}
            if user := unquote(credentials):
                headers["Authorization"] = f"Basic {base64.b64encode(user.encode()).decode()}"
            self._headers_by_url[f"{parts.scheme}://{address}{parts.path.rstrip('/')}"] = headers
        self._ids: dict[tuple[str, str], int] = {}
        self._responses: dict[str, dict[str, Any]] = {}

    def schema_id(self, subject: str, schema: str, schema_type: str, *, register: bool) -> Operation[int]:
        """Return the id of a schema in a subject. With `register`, add the schema to the subject if it is new."""
        if (subject, schema) not in self._ids:
            body = {"schema": schema} | ({} if schema_type == "AVRO" else {"schemaType": schema_type})
            found = yield from self._call(_subject_path(subject) + ("/versions" if register else ""), body)
            self._ids[subject, schema] = int(found["id"])
        return self._ids[subject, schema]

    def subject_version(
        self, subject: str, schema: str, schema_type: str, references: Sequence[Mapping[str, Any]], *, register: bool
    ) -> Operation[tuple[int, int | None]]:
        """Like `schema_id` for a schema with references, uncached. Also return its version, if known."""
        body = {"schema": schema, "schemaType": schema_type, "references": list(references)}
        found = yield from self._call(_subject_path(subject) + ("/versions" if register else ""), body)
        return int(found["id"]), found.get("version")

    def incompatibilities(self, subject: str, schema: str, schema_type: str) -> Operation[list[str]]:
        """Return why a subject would not accept a schema as its next version. Not cached."""
        path = f"/compatibility{_subject_path(subject)}/versions?verbose=true"
        found = yield from self._call(path, {"schema": schema, "schemaType": schema_type})
        return [] if found["is_compatible"] else list(map(str, found.get("messages") or ["it is not compatible"]))

    def schema_type(self, schema_id: SchemaId) -> Operation[str]:
        """Return `AVRO`, `JSON` or `PROTOBUF`."""
        return str((yield from self._get_cached(self._id_path(schema_id))).get("schemaType") or "AVRO")

    def latest_id(self, subject: str) -> Operation[int]:
        """Return the id of a subject's latest schema. The result is not cached."""
        return int((yield from self._call(f"{_subject_path(subject)}/versions/latest"))["id"])

    def version_ids(self, subject: str) -> Operation[list[int]]:
        """Return the ids of a subject's versions, oldest first, or none if there is no such subject. Not cached.

        It raises `ValueError` for more than `VERSIONS_MAX`, because any of them may be needed.
        """
        try:
            latest = yield from self._call(f"{_subject_path(subject)}/versions/latest")
        except ValueError:
            return []
        ids, earlier = [], list(range(1, min(latest.get("version", 1), VERSIONS_MAX + 1)))
        if len(earlier) == VERSIONS_MAX:
            numbers = yield from self._request(f"{_subject_path(subject)}/versions?deleted=true", None, list)
            if len(earlier := [int(number) for number in numbers if number < latest["version"]]) >= VERSIONS_MAX:
                raise ValueError(
                    f"the subject {subject} has more than {VERSIONS_MAX} versions: permanently delete those that no "
                    "record has"
                )
        for version in earlier:
            with suppress(ValueError):  # it was deleted permanently; records outlive a soft deletion
                found = yield from self._call(f"{_subject_path(subject)}/versions/{version}?deleted=true")
                ids.append(int(found["id"]))
        return [*ids, int(latest["id"])]

    def subjects_of(self, schema_id: SchemaId) -> Operation[list[str]]:
        """Return the subjects that have a schema as a version. Not cached."""
        if isinstance(schema_id, int):
            return list(map(str, (yield from self._request(self._id_path(schema_id, "/subjects"), None, list))))
        subjects: list[str] = []
        for one in (yield from self._request(self._id_path(schema_id, "/ids"), None, list))[:REFERENCES_MAX]:
            context = quote(f":{one['context']}:", safe="")
            subjects += yield from self._request(
                f"/schemas/ids/{int(one['id'])}/subjects?subject={context}", None, list
            )
        return subjects

    def schema(self, schema_id: SchemaId) -> Operation[str]:
        """Return the text of a schema."""
        return str((yield from self._get_cached(self._id_path(schema_id)))["schema"])

    def with_references(self, schema_id: SchemaId, *, serialized: bool = False) -> Operation[dict[str, str]]:
        """Return the texts of a schema and of all schemas that it references, by reference name.

        Each schema comes after its dependencies. The requested one is last, and has the empty name. With `serialized`,
        Protobuf schemas are file descriptors in Base64.
        """
        texts: dict[str, str] = {}
        query = "?format=serialized" if serialized else ""
        requested: set[str] = set()

        def add(name: str, found: dict[str, Any]) -> Operation[None]:
            for other in found.get("references") or ():
                if other["name"] not in requested:
                    requested.add(other["name"])
                    if len(requested) > REFERENCES_MAX:
                        raise ValueError(f"the schema with id {schema_id} has more than {REFERENCES_MAX} references")
                    # Records outlive the soft deletion of their schema and of its references.
                    path = f"{_subject_path(other['subject'])}/versions/{other['version']}?deleted=true"
                    path += query.replace("?", "&")
                    yield from add(other["name"], (yield from self._call(path)))
            texts[name] = found["schema"]

        yield from add("", (yield from self._get_cached(self._id_path(schema_id, query))))
        return texts

    def _id_path(self, schema_id: SchemaId, query: str = "") -> str:
        if isinstance(schema_id, str):  # a GUID is the same in all contexts
            return f"/schemas/guids/{schema_id}{query}"
        context = f"{'&' if '?' in query else '?'}subject={quote(self._context, safe='')}" if self._context else ""
        return f"/schemas/ids/{schema_id}{query}{context}"

    def _get_cached(self, path: str) -> Operation[dict[str, Any]]:
        if path not in self._responses:
            self._responses[path] = yield from self._call(path)
        return self._responses[path]

    def _call(self, path: str, body: Mapping[str, Any] | None = None) -> Operation[dict[str, Any]]:
        found: dict[str, Any] = yield from self._request(path, body, dict)
        return found

    def _request(self, path: str, body: Mapping[str, Any] | None, kind: type) -> Operation[Any]:
        method, data = ("GET", None) if body is None else ("POST", json.dumps(body).encode())
        problem = "no URL is configured"
        for url, headers in self._headers_by_url.items():
            response = yield Request(method, url + path, headers, data)
            if isinstance(response, OSError):
                problem = str(response)
                continue
            status, content = response
            if status < 300:
                with suppress(ValueError, RecursionError):
                    if type(found := json.loads(content)) is kind:
                        return found
                problem = f"the response to {method} {path} is not a JSON {'object' if kind is dict else 'array'}"
                continue
            text = content[:1_000].decode(errors="replace")
            problem = f"responded to {method} {path} with {status}: {text}"
            if status == 403 and (denial := re.search(r'"message": ?"([^"]*`ottla acls add [^"]*)"', text)):
                problem = f"denies {method} {path}: {denial[1]}"
            if status == 409:
                problem += "; to allow this change, set the subject's compatibility with PUT /config/SUBJECT"
            # A response without "error_code" may come from a proxy instead of the registry.
            if status in (404, 409, 422) and "error_code" in text:
                raise ValueError(f"the schema registry at {url} {problem}")
            if status < 500:
                raise RequestRejected(f"the schema registry at {url} {problem}", status)
        raise ConnectionError(f"the schema registry at {', '.join(self._headers_by_url)} is unavailable: {problem}")


def _subject_path(subject: str) -> str:
    return f"/subjects/{quote(subject, safe='')}"
