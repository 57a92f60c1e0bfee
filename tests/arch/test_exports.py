"""The public modules export what they promise, and all of it is documented."""

from __future__ import annotations

import ast
import inspect
import pickle
import re
import subprocess
import sys
from importlib import import_module
from types import ModuleType

import pytest

from ottla import client
from ottla.client import lowlevel
from ottla.connect.api import ConfigError
from ottla.errors import ErrorCode, KafkaError

PUBLIC_MODULES = [
    "ottla",
    "ottla.client",
    "ottla.client.lowlevel",
    "ottla.client.serializers",
    "ottla.client.sync",
    "ottla.connect.api",
    "ottla.errors",
    "ottla.streams",
    "ottla.streams.stores",
    "ottla.streams.timestamps",
    "ottla.testing.broker",
    "ottla.testing.cluster",
    "ottla.testing.faults",
    "ottla.testing.inspector",
    "ottla.testing.sinks",
]


def exports(module: ModuleType) -> dict[str, object]:
    """The names in `__all__`, or else the public classes and functions that the module defines."""
    own = (n for n, v in vars(module).items() if n[0] != "_" and getattr(v, "__module__", None) == module.__name__)
    return {name: getattr(module, name) for name in getattr(module, "__all__", own)}


@pytest.mark.parametrize("module", PUBLIC_MODULES)
def test_every_export_exists_and_has_a_docstring(module: str) -> None:
    found = exports(import_module(module))
    assert found
    for name, cls in list(found.items()):
        if inspect.isclass(cls):
            found |= {f"{name}.{member}": getattr(cls, member) for member in dir(cls) if member[0] != "_"}
    undocumented = [
        name
        for name, value in found.items()
        for code in [value.fget if isinstance(value, property) else value]
        if inspect.isclass(code) or inspect.isfunction(code)
        if code.__module__.startswith("ottla.") and code.__module__ != "ottla._native"  # documented in its stubs
        if not inspect.getdoc(value)
    ]
    assert undocumented == []


@pytest.mark.parametrize("module", [client, lowlevel])
def test_type_checkers_see_the_lazy_exports(module: ModuleType) -> None:
    (block,) = [node for node in ast.parse(inspect.getsource(module)).body if isinstance(node, ast.If)]
    assert sorted(alias.name for node in block.body for alias in node.names) == sorted(module.__all__)


def test_the_clients_exceptions_show_their_public_path() -> None:
    kinds = [kind for kind in exports(client).values() if inspect.isclass(kind) and issubclass(kind, Exception)]
    assert {kind.__module__ for kind in kinds} <= {"ottla.client", "ottla.errors"}


def test_exceptions_cross_a_process_boundary_intact() -> None:
    several = KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "a, and 1 more")
    several.errors = {name: KafkaError(several.code, name) for name in "ab"}
    for error in (several, client.ConnectionLost("lost"), ConfigError("key", "invalid")):
        error.add_note("a note")
        copy = pickle.loads(pickle.dumps(error))
        assert (type(copy), copy.args, repr(vars(copy))) == (type(error), error.args, repr(vars(error)))


def test_the_package_runs_as_a_module() -> None:
    assert subprocess.check_output([sys.executable, "-m", "ottla", "--version"], text=True)[0].isdigit()


def test_the_types_of_admin_methods_are_exported() -> None:
    missing = set()
    for name in [name for name in client.__all__ if re.fullmatch(r"Admin|\w+(s|Cluster)Client", name)]:
        for method_name, method in inspect.getmembers(getattr(client, name), inspect.iscoroutinefunction):
            words = re.findall(r"\w+", " ".join(method.__annotations__.values())) if method_name[0] != "_" else []
            types = [found for word in words if inspect.isclass(found := method.__globals__.get(word))]
            exported = [getattr(client, export) for export in client.__all__]
            missing |= {one for one in types if re.match(r"ottla\.(_|client)", one.__module__) and one not in exported}
    assert missing == set()
