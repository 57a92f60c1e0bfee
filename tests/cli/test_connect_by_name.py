"""`preview`, `verify` and `replay` with a connector's name, whose configuration comes from a worker."""

from __future__ import annotations

from pathlib import Path

import pytest
import typer

from ottla.cli import connect


@pytest.mark.parametrize("password", ["[hidden]", "${env:PASSWORD}", "${file:/secrets:password}"])
def test_a_secret_of_the_worker_needs_a_file(password: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    config = {"database.password": password, "table.name.format": "${topic}"}
    pages = {"/connectors/shop/config": config, "/connectors/shop/access": {}, "/converters": {}}
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(connect, "_getter", lambda *_, **__: pages.get)
    monkeypatch.setattr("ottla.connect.access.set_default", lambda _: None)
    with pytest.raises(typer.BadParameter, match=r"hides database\.password: give the connector as a file"):
        connect.verify(["shop"])
