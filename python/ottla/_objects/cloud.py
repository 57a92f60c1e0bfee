"""The stores for S3, Google Cloud Storage and Azure Blob Storage, through obstore."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Any, Final

from obstore import exceptions
from obstore.store import MemoryStore, from_url

from ottla._common.platform import lower_thread_priority
from ottla._objects.buffers import RANGE_BYTES, take_buffer
from ottla._objects.store import ConditionFailed, Fetched, Listed, ObjectMissing, StoreError, StoreRejected

_REJECTIONS: Final = re.compile(
    "(NoSuchBucket|ContainerNotFound|InvalidAccessKeyId|SignatureDoesNotMatch|AccessDenied|AuthenticationFailed"
    "|InvalidBucketName|AuthorizationHeaderMalformed|NotImplemented|QuotaExceeded|StorageFull)</Code>"
)
_QUERY: Final = re.compile(r"(https?://[^\s?]+)\?\S+")
"""A URL's query, which may hold a signature."""
_PIECE_BYTES: Final = 256 << 10
"""A long range is copied in pieces that stay in the processor's cache."""
_VARIABLES: Final = {
    "s3": {
        "AWS_ENDPOINT_URL": "endpoint",
        "AWS_ENDPOINT": "endpoint",
        "AWS_ACCESS_KEY_ID": "access_key_id",
        "AWS_SECRET_ACCESS_KEY": "secret_access_key",
        "AWS_SESSION_TOKEN": "session_token",
        "AWS_REGION": "region",
        "AWS_DEFAULT_REGION": "region",
    },
    "az": {"AZURE_STORAGE_ENDPOINT": "endpoint", "AZURE_STORAGE_ACCOUNT_NAME": "account_name"},
}
"""By scheme, the environment variables that requests are built from, each with the option that overrides it."""


def _check_settings(url: str, options: Mapping[str, Any]) -> None:
    """Raise `ValueError` for a value that cannot be a part of a request. The message never shows it."""
    for variable, option in _VARIABLES.get(url.partition("://")[0], {}).items():
        name, value = (f"the {option}", options[option]) if option in options else (variable, os.environ.get(variable))
        if value is None:
            continue
        if option == "endpoint" and not re.fullmatch(r"https?://[!-~]+", value, re.IGNORECASE):
            raise ValueError(f"{name} must be a URL that starts with http:// or https://, without spaces")
        if not value.isprintable():
            raise ValueError(f"{name} contains a line break or another control character: remove it")


def _reason(error: Exception) -> str:
    return _QUERY.sub(r"\1", " ".join(str(error).partition("Debug source")[0].split()))


def start_threads_at_low_priority() -> None:
    """Start the threads that move the bytes of all stores in this process. It has no effect after any request."""
    with ThreadPoolExecutor(1, initializer=lower_thread_priority) as parent:
        parent.submit(lambda: MemoryStore().list_with_delimiter()).result()


class CloudStore:
    """A `Store` on obstore. Credentials come from `options`, each cloud's environment variables, or the host's role."""

    def __init__(self, url: str, *, timeout_s: int, options: Mapping[str, Any]) -> None:
        """Create the client, without a request. Raises `ValueError` for an invalid URL or option."""
        self.url = url
        _check_settings(url, options)
        is_other_identity = options.get("secret_access_key") not in (None, os.environ.get("AWS_SECRET_ACCESS_KEY"))
        if is_other_identity and "AWS_SESSION_TOKEN" in os.environ:
            # obstore would complete static keys with the environment's session token.
            keys = {name: options.get(name) for name in ("access_key_id", "secret_access_key")}
            options = {**options, "credential_provider": lambda: {**keys, "token": None, "expires_at": None}}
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
            if span is not None and span[1] - span[0] in RANGE_BYTES:
                return Fetched(self._stream(key, span), "")
            if span is not None:
                return Fetched(memoryview(self.native.get_range(key, start=span[0], end=span[1])), "")
            result = self.native.get(key)
            tag = _tag_of(result.meta)
            return Fetched(memoryview(result.bytes()), tag)

    def _stream(self, key: str, span: tuple[int, int]) -> memoryview:
        buffer, position = take_buffer(span[1] - span[0]), 0
        for piece in self.native.get(key, options={"range": span}).stream(min_chunk_size=_PIECE_BYTES):
            if position + len(piece) > len(buffer):
                raise StoreError(f"cannot read {self.url}/{key}: the store sent more than the requested range")
            buffer[position : position + len(piece)] = piece
            position += len(piece)
        return buffer[:position].toreadonly()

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
