"""`make check-wheel`: these tests run the installed wheel in new environments, and never import the checkout."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.wheel.environment import Environment, Variant


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--wheel", type=Path, help="The wheel to install.")
    parser.addoption("--python", type=Path, action="append", help="An interpreter; may be repeated, oldest first.")


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Each Python with the newest dependencies, and the oldest Python with the lowest that pyproject.toml allows."""
    pythons = metafunc.config.getoption("python", None) or []
    if metafunc.definition.get_closest_marker("oldest_python"):
        metafunc.parametrize("variant", [Variant(python, "highest") for python in pythons[:1]], ids=str)
        return
    is_long = metafunc.definition.get_closest_marker("oldest_and_newest")
    variants = [Variant(python, "highest") for python in (pythons[-1:] if is_long else pythons)]
    is_everywhere = metafunc.definition.get_closest_marker("lowest_on_each_python")
    variants += [Variant(python, "lowest-direct") for python in (pythons if is_everywhere else pythons[:1])]
    metafunc.parametrize("variant", variants, ids=str)


@pytest.fixture(scope="session")
def create(pytestconfig: pytest.Config, tmp_path_factory: pytest.TempPathFactory) -> Callable[[Variant], Environment]:
    """Creates one environment per variant."""
    wheel = pytestconfig.getoption("wheel")
    return functools.cache(lambda variant: Environment(variant, wheel, tmp_path_factory.mktemp("environment")))


@pytest.fixture
def installed(create: Callable[[Variant], Environment], variant: Variant, tmp_path: Path) -> Environment:
    """The wheel with its declared dependencies and nothing else, in an empty working directory."""
    environment = create(variant)
    environment.install()
    environment.directory = tmp_path
    return environment


@pytest.fixture
def servers(installed: Environment) -> Iterator[str]:
    """The address of a broker of the installed wheel."""
    with installed.serving("ottla serve --port 0") as (line, *_):
        yield line.rpartition("://")[2]
