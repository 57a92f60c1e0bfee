"""The stores for S3, Google Cloud Storage and Azure Blob Storage, through obstore."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any, Final

from obstore import exceptions
from obstore.store import from_url

from ottla._objects.store import ConditionFailed, Fetched, Listed, ObjectMissing, StoreError, StoreRejected

_REJECTIONS: Final = re.compile(
    "(NoSuchBucket|ContainerNotFound|InvalidAccessKeyId|SignatureDoesNotMatch|AccessDenied|AuthenticationFailed"
    "|AuthorizationHeaderMalformed|NotImplemented|QuotaExceeded|StorageFull)</Code>"
)
_QUERY: Final = re.compile(r"(https?://[^\s?]+)\?\S+")
"""A URL's query, which may hold a signature."""


def _reason(error: Exception) -> str:
    return _QUERY.sub(r"\1", " ".join(str(error).partition("Debug source")[0].split()))


class CloudStore:
    """A `Store` on obstore. Credentials come from `options`, each cloud's environment variables, or the host's role."""

    def __init__(self, url: str, *, timeout_s: int, options: Mapping[str, Any]) -> None:
        """Create the client, without a request. Raises `ValueError` for an invalid URL or option."""
        self.url = url
        try:
            # Plain HTTP is used only if the endpoint's URL starts with http://.
            self.native: Any = from_url(
                url,
                client_options={"allow_http": True, "timeout": f"{timeout_s}s"},
                retry_config={"max_retries": 2},
                **options,
            )
            """The obstore object, for calls beyond the five, such as streaming. Wrap them in `explained`."""
        except exceptions.BaseError as error:
            raise ValueError(_reason(error)) from None

    @contextmanager
    def explained(self, doing: str, key: str) -> Iterator[None]:
        """Convert obstore's errors to `StoreError` and its subclasses."""
        try:
            yield
        except (exceptions.BaseError, FileNotFoundError, NotImplementedError) as error:
            failed = f"cannot {doing} {self.url}/{key}"
            if rejection := _REJECTIONS.search(str(error)):
                raise StoreRejected(f"{failed}: the store responded with {rejection[1]}", rejection[1]) from None
            if isinstance(error, exceptions.PermissionDeniedError | exceptions.UnauthenticatedError):
                raise StoreRejected(f"{failed}: the store denied access", "AccessDenied") from None
            if isinstance(error, exceptions.AlreadyExistsError | exceptions.PreconditionError):
                raise ConditionFailed(f"{self.url}/{key} has changed") from None
            if isinstance(error, FileNotFoundError):
                raise ObjectMissing(f"{failed}: it does not exist") from None
            raise StoreError(f"{failed}: {_reason(error)}") from None

    def get(self, key: str, span: tuple[int, int] | None = None) -> Fetched:
        with self.explained("read", key):
            if span is not None:
                return Fetched(memoryview(self.native.get_range(key, start=span[0], end=span[1])), "")
            result = self.native.get(key)
            tag = _tag_of(result.meta)
            return Fetched(memoryview(result.bytes()), tag)

    def put(self, key: str, content: bytes | memoryview) -> None:
        with self.explained("write", key):
            # A process killed during a multipart upload would leave parts behind, which S3 charges for.
            self.native.put(key, content, use_multipart=False)

    def replace(self, key: str, content: bytes | memoryview, tag: str | None) -> str:
        e_tag, _, version = (tag or "").partition(" ")
        mode = "create" if tag is None else {"e_tag": e_tag} | ({"version": version} if version else {})
        try:
            with self.explained("write", key):
                return _tag_of(self.native.put(key, content, mode=mode))
        except ObjectMissing:
            raise ConditionFailed(f"{self.url}/{key} has changed") from None

    def list(self, folder: str) -> list[Listed]:
        with self.explained("list", folder):
            return sorted(
                Listed(found["path"], found["size"], int(found["last_modified"].timestamp() * 1000))
                for page in self.native.list(folder or None, chunk_size=1000)
                for found in page
            )

    def delete(self, key: str) -> None:
        with suppress(ObjectMissing), self.explained("delete", key):
            self.native.delete(key)


def _tag_of(meta: Mapping[str, Any]) -> str:
    """Combine the ETag with the version, which Google's conditions need."""
    return f"{meta['e_tag']} {meta.get('version') or ''}"
