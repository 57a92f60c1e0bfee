"""The store for a URL."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from ottla._common.extras import needs_extra
from ottla._objects.directory import DirectoryStore
from ottla._objects.store import Store

SCHEMES: Final = ("s3", "gs", "az", "file")


def open_store(url: str, *, timeout_s: int = 120, options: Mapping[str, Any] | None = None) -> Store:
    """Create the store for `s3://bucket/prefix`, `gs://...`, `az://...` or `file:///directory`, without a request.

    Args:
        url: The location. Credentials come from each cloud's environment variables, or from the host's role.
        timeout_s: Upper bound for one attempt of a request. A call makes at most three.
        options: obstore's settings for this cloud, such as `endpoint`. They override the environment.

    Raises:
        ValueError: The URL is invalid.
        MissingExtra: obstore is not installed.
    """
    scheme, _, location = url.partition("://")
    if scheme not in SCHEMES or not location.strip("/"):
        raise ValueError(
            "the URL must be s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or file:///PATH"
        )
    if scheme == "file":
        return DirectoryStore(Path(location).absolute())
    if "@" in location.partition("/")[0] or "?" in location:
        raise ValueError("the URL must have no credentials and no query: use the cloud's environment variables")
    with needs_extra("s3", f"a store at {scheme}://"):
        from ottla._objects.cloud import CloudStore
    return CloudStore(url.rstrip("/"), timeout_s=timeout_s, options=options or {})
