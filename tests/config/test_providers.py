"""Placeholders in a configuration (KIP-421)."""

from __future__ import annotations

from pathlib import Path

import pytest

from ottla.broker.config.sources import InvalidSetting, load_settings

FILES_IN_USR = ["config.providers=file", "config.providers.file.param.allowed.paths=/usr"]
KAFKAS = "org.apache.kafka.common.config.provider."
ENVIRONMENT = {"DATA": "/data", "LEVEL": "debug", "SECRET": "x"}


def load(*assignments: str, tmp_path: Path | None = None) -> dict[str, str]:
    file = None
    if tmp_path is not None:
        file = tmp_path / "server.properties"
        file.write_text("\n".join(assignments))
        assignments = ()
    return load_settings(file=file, environment=ENVIRONMENT, assignments=assignments)


def test_each_provider_fills_values_in(tmp_path: Path) -> None:
    (tmp_path / "secrets.properties").write_text("disk = /mnt/a\n")
    (tmp_path / "mounted").mkdir()
    (tmp_path / "mounted" / "rack").write_text("r1\n")
    settings = load(
        "config.providers=env,files,directory",
        f"config.providers.env.class={KAFKAS}EnvVarConfigProvider",
        f"config.providers.files.class={KAFKAS}FileConfigProvider",
        f"config.providers.files.param.allowed.paths={tmp_path}",
        f"log.dirs=${{env:DATA}}/one,${{files:{tmp_path}/secrets.properties:disk}}",
        f"broker.rack=${{directory:{tmp_path}/mounted:rack}}",
        "plugin.pattern=${other:x}",
        tmp_path=tmp_path,
    )
    assert settings["log.dirs"] == "/data/one,/mnt/a"
    assert settings["broker.rack"] == "r1"
    assert settings["plugin.pattern"] == "${other:x}"


@pytest.mark.parametrize(
    ("settings", "error_text"),
    [
        (["log.dirs=${env:DATA}"], "config.providers does not name env"),
        (["config.providers=env", "log.dirs=${env:NOT_THERE}"], "NOT_THERE is not set"),
        (["config.providers=env", "log.dirs=${env:/x:DATA}"], "no path"),
        (["config.providers=env", "config.providers.env.param.allowlist.pattern=LEV.*", "a=${env:SECRET}"], "allow"),
        (["config.providers=file", "a=${file:/does/not/exist:key}"], "/does/not/exist"),
        (["config.providers=f", "config.providers.f.class=FileConfigProvider", "a=${f:/x:k}"], "/x"),
        ([*FILES_IN_USR, "a=${file:/usr/../etc/hosts:k}"], "does not allow"),
        (["config.providers=directory", "a=${directory:/etc:../etc/hosts}"], "not a file name"),
        (["config.providers=vault", "config.providers.vault.class=com.example.Vault"], "com.example.Vault"),
    ],
)
def test_unresolvable_placeholders_are_rejected(settings: list[str], error_text: str) -> None:
    with pytest.raises(InvalidSetting, match=error_text):
        load(*settings)
