"""Which files a connector may use, and which code it may name.

A worker restricts its whole process with `set_default`. Only the connectors on the command line of `ottla connect run`
are exempt, inside `Access.applied`. Outside a worker, the caller is the operator and nothing is restricted.
"""

from __future__ import annotations

import importlib.util
import os
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path
from typing import Any, Final, TypeVar

from ottla._common.platform import PROCESS_FILES

T = TypeVar("T")
ALLOWED_PATHS: Final = "ottla.allowed.paths"
_CODE_SUFFIXES: Final = (".py", ".pyc", ".so", ".pth", ".zip", ".dist-info", ".egg-info")
_PROJECT_SUFFIXES: Final = (
    *_CODE_SUFFIXES,
    *(".toml", ".yaml", ".yml", ".properties", ".sh", "makefile", "dockerfile", "requirements.txt", "package.json"),
    *("secrets", "security", "key.pem", ".key"),
)
_HOST_TOKENS: Final = tuple(f"/var/run/secrets/{name}" for name in ("kubernetes.io", "eks.amazonaws.com", "azure"))


@dataclass(frozen=True, slots=True, kw_only=True)
class Access:
    """The permissions of one connector. All paths are absolute. It holds no secret, because tasks and callers get it.

    Attributes:
        is_operator: The operator gave this configuration on the command line. It may use any file and any module.
        allowed_paths: The worker's `ottla.allowed.paths`, with symbolic links resolved.
        plugin_path: The worker's `plugin.path`.
        project: The worker's `ottla.project.path`, a folder of both plugins and data. Empty if there is none.
        operator_folders: The folders of the operator's modules. They are never on `sys.path`.
        worker_files: The worker's configuration and offset files, which are denied even inside an allowed folder.
        worker_secrets: The path and key of each value that holds one of the worker's own logins. The path of an
            environment variable is empty.
        password_files: The logins of the worker's REST API. They are among `worker_files`.
        may_use_any_path: The settings being read are the worker's own, so their files are not restricted.
        is_insecure: The worker has `--insecure`, so a source may open a port without a login beyond loopback.
        providers: The names in the worker's `config.providers`.
    """

    is_operator: bool = False
    allowed_paths: Sequence[str] = ()
    plugin_path: Sequence[str] = ()
    project: str = ""
    operator_folders: Sequence[str] = ()
    worker_files: Sequence[str] = ()
    worker_secrets: Sequence[Sequence[str]] = ()
    password_files: Sequence[str] = ()
    may_use_any_path: bool = False
    is_insecure: bool = False
    providers: Sequence[str] = ()

    @contextmanager
    def applied(self) -> Iterator[None]:
        """Apply these permissions to the current Trio task or thread."""
        token = _current.set(self)
        try:
            yield
        finally:
            _current.reset(token)

    def call(self, function: Callable[..., T], *arguments: Any) -> T:
        """Call a function with these permissions."""
        with self.applied():
            return function(*arguments)


_default = Access(is_operator=True)
_current: Final[ContextVar[Access]] = ContextVar("access")


def current() -> Access:
    """Return the permissions that apply to the caller."""
    return _current.get(_default)


def set_default(access: Access) -> None:
    """Set the permissions of this process, and replace the current folder on `sys.path` with `plugin.path`."""
    global _default  # noqa: PLW0603
    _default = access
    sys.path[:] = dict.fromkeys([*filter(None, sys.path), *access.plugin_path])
    if _OperatorFinder not in sys.meta_path:
        sys.meta_path.append(_OperatorFinder)


def is_below(path: str, folders: Sequence[str]) -> bool:
    """Return whether a resolved path is one of these resolved folders, or inside one."""
    return any(map(Path(path).is_relative_to, folders))


def path_problem(path: str | Path) -> str | None:
    """Return why the connector may not use a path; None if it may. The result is the same for a missing file."""
    access = current()
    if access.is_operator or access.may_use_any_path:
        return None
    real = "" if "\0" in str(path) else os.path.realpath(path)
    if not is_below(real, access.allowed_paths) and access.project and is_below(real, [access.project]):
        if _is_project_source(Path(real), Path(access.project)):
            return "the path is hidden, or is the project's code or configuration, or a key: use another"
    elif not is_below(real, access.allowed_paths):
        return f"the path is outside the worker's {ALLOWED_PATHS}: add its folder there, and restart the worker"
    is_code = any(part.endswith(_CODE_SUFFIXES) for part in Path(real).parts) and is_below(
        real, [os.path.realpath(folder) for folder in (*sys.path, *access.operator_folders)]
    )
    if is_code or is_below(real, [PROCESS_FILES]) or _is_among(real, _secret_files(access)):
        return f"the path is the worker's own code or configuration, which {ALLOWED_PATHS} never allows: use another"
    return None


def _secret_files(access: Access) -> list[str]:
    return [*access.worker_files, *(file for file, _ in access.worker_secrets if file)]


def _is_among(path: str, files: Iterable[str]) -> bool:
    """Compare by identity now: a file may have hard links, and Kubernetes updates a secret by changing a link."""
    for file in files:
        with suppress(OSError):
            if path == file or os.path.samefile(path, file):
                return True
    return False


def _is_project_source(path: Path, project: Path) -> bool:
    """Return whether a path may be run or hold secrets, as in `.git`, `.env`, `ottla.toml` or a virtual environment."""
    parts = path.relative_to(project).parts
    return (
        any(part.startswith(".") or part.lower().endswith(_PROJECT_SUFFIXES) for part in parts)
        or (os.path.isfile(path) and os.access(path, os.X_OK))
        or (bool(parts) and os.path.exists(project / parts[0] / "pyvenv.cfg"))
    )


def is_workers_secret(path: str, key: str) -> bool:
    """Return whether a reference to a config provider would give the connector one of the worker's own logins."""
    access = current()
    if access.is_operator or "\0" in path + key:
        return False
    if not path:
        return ("", key) in map(tuple, access.worker_secrets)
    real, inner = os.path.realpath(path), os.path.realpath(os.path.join(path, key))
    return (
        _is_among(real, [*access.worker_files, *(file for file, name in access.worker_secrets if name == key)])
        or _is_among(inner, _secret_files(access))
        or any(is_below(one, [PROCESS_FILES]) for one in (real, inner))
    )


def is_host_secret(path: str, key: str, granted: Sequence[str]) -> bool:
    """Return whether a reference reads a pod's token or a hidden file in the home folder, outside of `granted`."""
    if current().is_operator or not path or "\0" in path + key:
        return False
    file, home = os.path.join(path, key) if os.path.isdir(path) else path, os.path.expanduser("~")
    hidden = [str(entry) for entry in Path(home).glob(".*")]
    real, denied = os.path.realpath(file), [os.path.realpath(folder) for folder in (*_HOST_TOKENS, *hidden)]
    return is_below(real, denied) and not is_below(real, [os.path.realpath(folder) for folder in granted])


class _OperatorFinder:
    """A last-resort import finder for the modules that the operator's connectors name, and for their imports."""

    named: Final[set[str]] = set()

    @classmethod
    def find_spec(cls, name: str, path: Sequence[str] | None = None, target: Any = None) -> ModuleSpec | None:
        access = current()
        if path is not None or not access.is_operator or not access.operator_folders:
            return None
        frame = sys._getframe(1)
        while frame.f_back is not None and frame.f_globals.get("__name__", "").startswith(("importlib", "_frozen")):
            frame = frame.f_back
        if name not in cls.named and not _is_from(frame.f_globals, access.operator_folders):
            return None  # the importer is not the operator's code: perhaps a library's optional import
        return PathFinder.find_spec(name, list(access.operator_folders))


def _is_from(namespace: Mapping[str, Any], folders: Sequence[str]) -> bool:
    return _is_in(namespace.get("__name__", ""), namespace.get("__file__") or "", folders)


def _is_in(module: str, location: str, folders: Sequence[str]) -> bool:
    """Return whether a module's top-level package is directly in one of the folders, not in a nested virtualenv."""
    top = module.partition(".")[0]
    inside = (Path(location).relative_to(folder).parts for folder in folders if Path(location).is_relative_to(folder))
    return any(parts and parts[0].partition(".")[0] == top for parts in inside)


def _is_plugin_module(module: str, access: Access) -> bool:
    """Return whether a module may be loaded as a plugin.

    Parent packages are checked first, because finding a submodule imports its package.
    """
    parts = module.split(".")
    if not all(part.isidentifier() and not part.startswith("__") for part in parts):
        return False
    for count in range(1, len(parts) + 1):
        try:
            spec = importlib.util.find_spec(".".join(parts[:count]))
        except (ImportError, ValueError):
            return False
        if spec is None:
            return False
        locations = [spec.origin or ""] if spec.has_location else list(spec.submodule_search_locations or [""])
        if not all(
            _is_in(module, location, access.plugin_path)
            and not is_below(os.path.realpath(location), access.allowed_paths)
            for location in locations
        ):
            return False
    return True


def load_named(place: str) -> Any:
    """Import the class or function that a configuration names as `package.module:name`.

    Raises:
        ImportError: It does not exist, or the connector may not name it. Nothing outside `plugin.path` is imported.
    """
    access = current()
    module, _, name = place.partition(":")
    rejected = ImportError("it is not defined in a module in the worker's plugin.path")
    if not name.isidentifier() or not all(part.isidentifier() for part in module.split(".")):
        raise ImportError("the form is package.module:name")
    if access.is_operator:
        _OperatorFinder.named.add(module.partition(".")[0])
    elif name.startswith("_") or not _is_plugin_module(module, access):
        raise rejected
    found = getattr(importlib.import_module(module), name, None)
    if access.is_operator and found is None:
        raise ImportError(f"{module} has no {name}")
    if not access.is_operator and not _is_plugin_module(str(getattr(found, "__module__", "")), access):
        raise rejected
    return found
