"""Adding an extra to a working application upgrades none of its packages: docs/decisions/lower-bounds.md."""

from __future__ import annotations

import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement

PROJECT = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())["project"]
EXTRAS = PROJECT["optional-dependencies"]

APPLICATIONS = {
    "airflow-3.3.2": {"celery": "5.6.3", "kombu": "5.6.2", "redis": "6.4.0"},
    "dagster-celery-0.29.27": {"protobuf": "6.33.6"},
    "django-celery-beat-2.9.0": {"django": "6.0.11"},
    "open-webui-0.12.4": {"cryptography": "48.0.1", "httpx": "0.28.1", "rich": "13.9.4"},
    "pretix-2026.10.1": {"celery": "5.6.3"},
    "quixstreams-3.28.1": {"protobuf": "6.33.6"},
    "sqlmesh-0.236.4": {"duckdb": "1.5.6"},
    "superset-6.1.0": {"cryptography": "46.0.7", "pyarrow": "18.1.0", "redis": "5.3.1"},
    "weblate-2026.10.1": {"celery": "5.6.3", "django": "6.0.9", "redis": "6.4.0"},
}
"""The newest versions that each application allowed in December 2026, where newer ones existed."""
NEEDS_NEWER = {("iceberg", "pyarrow")}
"""An extra and a package for which pyproject.toml gives the reason."""


@pytest.mark.parametrize("application", APPLICATIONS)
def test_the_versions_of_an_application_are_admitted(application: str) -> None:
    versions = APPLICATIONS[application]
    excluding = [
        f"{extra}: {requirement}"
        for extra, lines in {"base": PROJECT["dependencies"], **EXTRAS}.items()
        for requirement in map(Requirement, lines)
        if requirement.name in versions
        and versions[requirement.name] not in requirement.specifier
        and (extra, requirement.name) not in NEEDS_NEWER
    ]
    assert not excluding
