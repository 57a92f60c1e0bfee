"""Finds the task that a job names. Any writer of the queue chooses that name, so it is not simply imported."""

from __future__ import annotations

import ast
import re
import sys
from importlib import import_module
from importlib.machinery import ModuleSpec, SourceFileLoader
from typing import Final

from django.tasks import Task

_DECORATOR: Final = re.compile(r"(\w+\.)*task\b")


def declared_task(path: str) -> Task | None:
    """Return the task with this `module_path`, or None. A module is imported only if its source declares the task."""
    module, _, name = path.rpartition(".")
    if not all(part.isidentifier() for part in path.split(".")) or not module:
        return None
    if module not in sys.modules and not _source_declares(module, name):
        return None
    found = vars(import_module(module)).get(name)  # this waits for another thread that is importing it
    return found if isinstance(found, Task) and found.module_path == path else None


def _source_declares(module: str, name: str) -> bool:
    spec = _find_without_import(module)
    if spec is None or not isinstance(spec.loader, SourceFileLoader):
        return False
    source = spec.loader.get_source(module) or ""
    return bool(re.search(r"django\.tasks|from django import .*\btasks", source)) and any(
        isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        and node.name == name
        and any(_DECORATOR.match(ast.unparse(decorator)) for decorator in node.decorator_list)
        for node in ast.parse(source).body
    )


def _find_without_import(module: str) -> ModuleSpec | None:
    """Like `importlib.util.find_spec`, which would import the parent packages."""
    path = None
    if parent := module.rpartition(".")[0]:
        spec = _find_without_import(parent)
        if spec is None or (path := spec.submodule_search_locations) is None:
            return None
    try:
        return next(filter(None, (finder.find_spec(module, path) for finder in sys.meta_path)), None)
    except KeyError:  # a namespace package needs its parent to be imported
        return None
