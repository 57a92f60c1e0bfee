"""The public modules of the client export what they promise."""

from __future__ import annotations

import ast
import inspect
import re
from types import ModuleType

import pytest

from ottla import client
from ottla.client import lowlevel, serializers, sync


@pytest.mark.parametrize("module", [client, lowlevel, serializers, sync])
def test_every_export_exists(module: ModuleType) -> None:
    assert [name for name in module.__all__ if not hasattr(module, name)] == []


@pytest.mark.parametrize("module", [client, lowlevel])
def test_type_checkers_see_the_lazy_exports(module: ModuleType) -> None:
    (block,) = [node for node in ast.parse(inspect.getsource(module)).body if isinstance(node, ast.If)]
    assert sorted(alias.name for node in block.body for alias in node.names) == sorted(module.__all__)


def test_the_types_of_admin_methods_are_exported() -> None:
    missing = set()
    for name in [name for name in client.__all__ if re.fullmatch(r"Admin|\w+(s|Cluster)Client", name)]:
        for method_name, method in inspect.getmembers(getattr(client, name), inspect.iscoroutinefunction):
            words = re.findall(r"\w+", " ".join(method.__annotations__.values())) if method_name[0] != "_" else []
            types = [found for word in words if inspect.isclass(found := method.__globals__.get(word))]
            exported = [getattr(client, export) for export in client.__all__]
            missing |= {one for one in types if re.match(r"ottla\.(_|client)", one.__module__) and one not in exported}
    assert missing == set()
