"""Shared code of all pages: templates, limits and error messages.

A page is one handler and one template. The browser polls the page's URL every two seconds, and htmx morphs the parts
that the template marks as `live`.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property, partial
from itertools import islice
from pathlib import Path
from types import CodeType
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote, unquote, urlencode
from weakref import WeakValueDictionary

import anyio
import jinja2
from starlette.requests import Request
from starlette.responses import HTMLResponse, Response

from ottla._logins import cluster_operations
from ottla._schemas.registry.lookup import Schemas
from ottla.client import AclOperation, Admin, SecuritySettings
from ottla.console import drawing, formatting, health, markup
from ottla.console.filters import BadInput
from ottla.console.services import Services
from ottla.console.snapshot import ClusterSnapshot
from ottla.console.watch import Watcher, now_ms
from ottla.errors import AuthorizationError, ErrorCode, KafkaError

if TYPE_CHECKING:
    from jinja2.bccache import Bucket

    from ottla.console.sql_process import Columns

STATIC: Final = Path(__file__).with_name("static")
CLIENT_ID: Final = "ottla-console"
PAGE_TIMEOUT_S: Final = 10.0
CHANGE_TIMEOUT_S: Final = 60.0
REQUESTS_MAX: Final = 4
"""The maximum number of pages that query brokers concurrently. Others wait."""
QUERIES_MAX: Final = 2
"""The maximum number of concurrent SQL queries of all users."""
ROWS_PER_PAGE: Final = 100
_MISSING: Final = (ErrorCode.GROUP_ID_NOT_FOUND, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)

Handler = Callable[["Site", Request], Awaitable[Response]]

_UNTIMED: Final[set[Handler]] = set()


def with_own_timeout(handler: Handler) -> Handler:
    """Exempt a handler from `PAGE_TIMEOUT_S`."""
    _UNTIMED.add(handler)
    return handler


class PageError(Exception):
    """An error message for the user, with an HTTP status."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """The console's options. `connect` and `registry` are HTTP URLs."""

    read_only: bool = False
    connect: str | None = None
    registry: str | None = None
    allowed_hosts: Sequence[str] = ()
    public_origin: str | None = None
    """`public.url` as browsers send it in the `Origin` header."""
    streams: Mapping[str, str] = field(default_factory=dict)
    """The URLs in `streams.urls`, by `application.server`. For a logged-in user, no other instance is queried."""
    services: Services = field(default_factory=Services)
    registry_config: Mapping[str, str] = field(default_factory=dict, repr=False)
    schemas: Schemas | None = None
    """Decodes records with the schemas of `registry`."""
    sql_timeout_s: float = 30.0
    sql_memory_bytes: int = 1 << 30
    query_slots: anyio.Semaphore = field(default_factory=lambda: anyio.Semaphore(QUERIES_MAX))
    describing: anyio.Lock = field(default_factory=anyio.Lock)
    """Held while a process reads columns for the SQL page. It takes no slot, so that no query waits for it."""
    query_locks: WeakValueDictionary[str, anyio.Lock] = field(default_factory=WeakValueDictionary)
    """By user: one SQL query at a time, so that no user takes all `query_slots` by logging in several times."""


@dataclass(frozen=True, slots=True)
class Rows:
    """One page of a list. Pages count from 1."""

    shown: list[Any]
    total: int
    page: int
    pages: int


@dataclass(slots=True, kw_only=True)
class User:
    """A logged-in user: the client settings with their credentials, and their last known operations on the cluster."""

    name: str
    security: SecuritySettings = field(repr=False)
    operations: frozenset[AclOperation] = frozenset()
    services: set[str] = field(default_factory=set)
    """The services that last accepted the cluster's users, and so decide what this one may do there."""
    schemas: tuple[Mapping[str, str], Schemas] | None = field(default=None, repr=False)
    """A decoder with this user's login to the registry, and its settings."""


class _CompiledTemplates(jinja2.BytecodeCache):
    """Shares the templates' code between sites, whose environments have different globals."""

    def __init__(self) -> None:
        self._code: dict[str, CodeType | None] = {}

    def load_bytecode(self, bucket: Bucket) -> None:
        bucket.code = self._code.get(bucket.key)

    def dump_bytecode(self, bucket: Bucket) -> None:
        self._code[bucket.key] = bucket.code


_COMPILED: Final = _CompiledTemplates()


def template_environment() -> jinja2.Environment:
    """Create an environment for the console's templates, without any data of a cluster."""
    environment = jinja2.Environment(
        loader=jinja2.PackageLoader("ottla.console", "templates"),
        bytecode_cache=_COMPILED,
        autoescape=True,
        trim_blocks=True,
        lstrip_blocks=True,
        auto_reload=False,
    )
    environment.globals["assets"] = max(int(path.stat().st_mtime) for path in STATIC.iterdir())
    return environment


@dataclass(frozen=True)
class Site:
    """The console as one principal sees it: a logged-in `user`, or else the console's own connection."""

    admin: Admin
    watcher: Watcher
    options: Options
    user: User | None = None
    columns: dict[str, tuple[float, Columns]] = field(default_factory=dict)
    """The columns that the SQL page has read with this principal's rights, and the time at which it did, by topic."""
    _request_slots: anyio.Semaphore = field(default_factory=lambda: anyio.Semaphore(REQUESTS_MAX))

    @property
    def snapshot(self) -> ClusterSnapshot:
        return self.watcher.snapshot

    @cached_property
    def templates(self) -> jinja2.Environment:
        made = template_environment()
        made.globals |= {
            "options": self.options,
            "snapshot": self.snapshot,
            "user": self.user,
            "may": lambda name, service=None: (
                self.may(AclOperation[name.upper()]) or (self.user is not None and service in self.user.services)
            ),
        }
        for function in (
            formatting.size,
            formatting.number,
            formatting.duration,
            formatting.counted,
            formatting.some,
            markup.line,
            markup.block,
            markup.key_line,
            markup.key_block,
            formatting.short_name,
            drawing.plot_data,
            drawing.spark_points,
            health.describe_event,
            segment,
        ):
            made.filters[function.__name__] = function
        made.filters["ago"] = lambda at_ms: (
            f"{formatting.duration(now_ms() - at_ms)} ago" if at_ms else formatting.UNKNOWN
        )
        return made

    def page(self, request: Request, template: str, *, status: int = 200, **values: Any) -> Response:
        query = request.query_params
        values |= {"path": request.scope["path"], "query": query, "link": partial(_link, query)}
        text = self.templates.get_template(template).render(**values)
        return HTMLResponse(text.encode(errors="replace"), status, {"cache-control": "no-store"})

    def done(self, request: Request, message: str, *, go: str | None = None, status: int = 200) -> Response:
        """Return a form's outcome as a toast. The browser then navigates to `go`, or refreshes its page."""
        response = self.page(request, "toast.html", status=status, message=message, go=go, failed=status >= 400)
        response.headers.update({"hx-retarget": "#toast", "hx-reswap": "innerHTML", "hx-reselect": ".toast"})
        return response

    async def handle(self, handler: Handler, request: Request) -> Response:
        """Run a handler with a timeout, and render its errors. Only POST requests change state."""
        is_change = request.method == "POST"
        limit_s = CHANGE_TIMEOUT_S if is_change else PAGE_TIMEOUT_S
        if self.snapshot.no_controller and not is_change:
            limit_s = 2  # requests to dead brokers would be retried in vain, and the error page names the cause
        try:
            if is_change and self.options.read_only:
                raise PageError(403, "This console is read-only.")
            with anyio.fail_after(None if handler in _UNTIMED else limit_s):
                response = await handler(self, request)
        except TimeoutError:
            status, message = (
                504,
                f"No response arrived within {limit_s:.0f} s." + " The change may still happen." * is_change,
            )
        except KafkaError as error:
            status, message = _status_of(error), str(error)
        except (PageError, BadInput) as error:
            status, message = error.status if isinstance(error, PageError) else 400, str(error)
        else:
            if request.headers.get("hx-trigger") == "retry":
                response.headers["hx-refresh"] = "true"
            return response
        if is_change or (
            "hx-request" in request.headers and request.headers.get("hx-trigger") not in ("poll", "retry")
        ):
            return self.done(request, message, status=status)
        return self.page(request, "error.html", status=status, failure=message, code=status)

    def may(self, operation: AclOperation) -> bool:
        """Return whether the user had an operation on the cluster at the last check. True without a login."""
        return self.user is None or operation in self.user.operations

    async def login_to(self, base: str | None) -> dict[str, str] | None:
        """Return the user's login for Connect or the registry, or None if the console uses its own there."""
        import httpx

        if self.user is None or base is None or base not in (self.options.connect, self.options.registry):
            return None
        try:
            has_cluster_login = await self.options.services.has_cluster_login(base)
        except (httpx.HTTPError, httpx.InvalidURL, OSError) as error:
            raise PageError(503, f"{base} does not respond: {str(error) or type(error).__name__}.") from error
        if not has_cluster_login:
            if base in self.user.services:  # this request may have skipped the console's own check
                self.user.services.remove(base)
                raise PageError(503, f"{base} no longer accepts the cluster's users. Try again.")
            return None
        self.user.services.add(base)
        if callable(token := self.user.security.get("sasl_token")):
            return {"bearer.auth.token": str(await anyio.to_thread.run_sync(token, abandon_on_cancel=True))}
        return {"basic.auth.user.info": f"{self.user.name}:{self.user.security.get('sasl_password')}"}

    async def registry_config(self) -> Mapping[str, str]:
        """Return the settings with which records are decoded for this user."""
        own = self.options.registry_config
        try:
            with anyio.fail_after(PAGE_TIMEOUT_S / 5):
                login = await self.login_to(self.options.registry)
        except (PageError, TimeoutError):  # records without a schema are still shown
            login = {} if self.user is not None and self.options.registry in self.user.services else None
        return own if login is None else {name: text for name, text in own.items() if name.startswith("ssl.")} | login

    async def schemas(self) -> Schemas | None:
        """Return the decoder for this user's records, or None without a registry."""
        config, user, url = await self.registry_config(), self.user, self.options.registry
        if user is None or url is None or config is self.options.registry_config:
            return self.options.schemas
        if user.schemas is None or user.schemas[0] != config:
            user.schemas = config, Schemas(url, config)
        return user.schemas[1]

    async def require(self, operation: AclOperation, action: str, service: str | None = None) -> None:
        """Check with a broker whether the user has an operation on the cluster, and raise `PageError` if not.

        Nothing is required if the action goes to a `service` that checks the user's ACLs itself.
        """
        if await self.login_to(service) is not None:
            return
        if self.user is not None:
            async with self.request_slot():
                self.user.operations = await cluster_operations(self.admin)
        if not self.may(operation):
            name = operation.name.title().replace("_", "")
            raise PageError(403, f"{action} needs {name} on the cluster. Ask an administrator for that ACL.")

    def request_slot(self) -> anyio.Semaphore:
        """Return the semaphore for broker requests. Raise `PageError` if the cluster is known to be down."""
        if self.snapshot.current_error is not None:
            raise PageError(503, "The cluster does not respond.")
        return self._request_slots

    async def rest(
        self, base: str | None, path: str, method: str = "GET", body: Any = None, *, max_bytes: int | None = None
    ) -> Any:
        """Return the JSON response of a Connect worker, a registry or an application, or raise `PageError`."""
        import httpx

        if base is None:
            raise PageError(404, "The console was not given the address of this service. See ottla console --help.")
        name = base.rpartition("@")[2]  # without credentials
        try:
            login = await self.login_to(base)
            response = await self.options.services.request(base, method, path, body, max_bytes, login=login)
            if response.status_code == 401 and login is not None:
                raise PageError(502, f"{name} rejects your login. Check that it belongs to this cluster.")
            if response.status_code == 401:
                raise PageError(502, f"{name} rejects the console's login. Set its credentials in the --config file.")
            found = response.json() if response.content else None
        except httpx.InvalidURL:  # its message may quote a part of the password
            raise PageError(503, f"The URL of {name} is malformed. Percent-encode its password.") from None
        except (httpx.HTTPError, OSError) as error:
            raise PageError(503, f"{name} does not respond: {str(error) or type(error).__name__}.") from error
        except (ValueError, RecursionError) as error:
            raise PageError(502, f"{name} does not respond to {path} with JSON.") from error
        if not response.is_success:
            message = found.get("message") if isinstance(found, dict) else None
            raise PageError(
                max(response.status_code, 400), str(message or f"{name} responded with status {response.status_code}.")
            )
        return found


def _status_of(error: KafkaError) -> int:
    if isinstance(error, AuthorizationError):
        return 403
    return 404 if error.code in _MISSING else 503 if error.retriable else 400


def segment(name: str) -> str:
    """Quote a name as one URL path segment."""
    return quote(name, safe="", errors="replace")


def name_of(request: Request) -> str:
    return unquote(request.path_params["name"])


def is_poll(request: Request) -> bool:
    """Return whether the request is a poll, which uses only the live parts of the response."""
    return request.headers.get("hx-trigger") == "poll"


def _link(query: Mapping[str, str], **changes: object) -> str:
    return "?" + urlencode({name: value for name, value in {**query, **changes}.items() if value not in (None, "")})


def integer(values: Mapping[str, Any], name: str, default: int, *, bits: int = 31) -> int:
    """Parse a field as a non-negative integer, with `default` if it is empty, or raise `BadInput`."""
    text = str(values.get(name, "")).strip()
    if text and not (text.isdecimal() and len(text) < 20 and int(text) < 1 << bits):
        raise BadInput(f"The {name} must be a whole number from 0 to {(1 << bits) - 1}, not {text!r}.")
    return int(text) if text else default


def pairs(text: object, separator: str) -> list[tuple[str, str]]:
    """Parse lines of name, separator and value, or raise `BadInput`."""
    parts = [line.partition(separator) for line in str(text).splitlines() if line.strip()]
    for name, found, _ in parts:
        if not found:
            raise BadInput(f"{name!r} is not of the form name{separator}value.")
    return [(name.strip(), value.strip()) for name, _, value in parts]


def matching(request: Request, names: Iterable[str]) -> list[str]:
    """Return the names that contain the text of the search box."""
    text = request.query_params.get("q", "").strip().lower()
    return [name for name in names if text in name.lower()]


def paged(request: Request, rows: Collection[Any], **keys: Callable[[Any], Any]) -> Rows:
    """Return the rows selected by `?page=2&sort=-lag`. `keys` are the available sort keys."""
    wanted = request.query_params.get("sort", "")
    if (key := keys.get(wanted.removeprefix("-"))) is not None:
        rows = sorted(rows, key=key, reverse=wanted.startswith("-"))
    pages = max(1, math.ceil(len(rows) / ROWS_PER_PAGE))
    page = min(max(1, integer(request.query_params, "page", 1)), pages)
    return Rows(list(islice(rows, (page - 1) * ROWS_PER_PAGE, page * ROWS_PER_PAGE)), len(rows), page, pages)
