"""The packages that the dependency group `test` leaves out on some versions of Python."""

from __future__ import annotations

import importlib
import importlib.util
import tomllib
from pathlib import Path
from types import ModuleType

import pytest
from packaging.requirements import Requirement

PROJECT = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())
DECLARED = {requirement.name: requirement for requirement in map(Requirement, PROJECT["dependency-groups"]["test"])}
PACKAGE_OF_MODULE = {"cassandra": "cassandra-driver", "confluent_kafka": "confluent-kafka"}


def import_where_declared(module: str) -> ModuleType:
    """Import a module, or skip the test if the group `test` leaves its package out on this Python.

    On any other Python a missing package is an error, so that an incomplete environment cannot pass.
    """
    __tracebackhide__ = True  # the summary names the test, and not this line
    requirement = DECLARED[PACKAGE_OF_MODULE[module]]
    is_declared = requirement.marker is None or requirement.marker.evaluate()
    if not is_declared and importlib.util.find_spec(module) is None:
        pytest.skip(f"{requirement.name} is only installed where {requirement.marker}", allow_module_level=True)
    return importlib.import_module(module)
