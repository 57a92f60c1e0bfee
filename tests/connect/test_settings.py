"""Dataclasses as configurations: parsing, validation, and hidden secrets."""

from __future__ import annotations

import json
import sys
from dataclasses import dataclass
from typing import Annotated, Literal

import pytest

from ottla.connect.api import ConfigError, Secret, Setting
from ottla.connect.settings import ConfigType, InvalidConfig, keys_of, read_config


@dataclass(frozen=True, kw_only=True)
class MailConfig:
    host: Annotated[str, Setting("The server.")]
    password: Annotated[Secret | None, Setting("The password.", name="smtp.password")] = None
    max_per_minute: Annotated[int, Setting("So many mails.", minimum=1)] = 60
    security: Annotated[str, Setting("How to encrypt.", choices=("none", "tls"))] = "none"
    to: tuple[str, ...] = ()
    dry: bool = False

    def __post_init__(self) -> None:
        if self.password and self.security == "none":
            raise ConfigError("security", "security must be tls where there is a password")


def test_dotted_string_keys_become_typed_values() -> None:
    texts = {"host": " a ", "smtp.password": "x ", "max.per.minute": "5", "security": "tls", "to": "a@b, c@d", "z": "?"}
    config = read_config(MailConfig, texts)
    assert (config.host, config.max_per_minute, config.to, config.dry) == ("a", 5, ("a@b", "c@d"), False)
    assert config.password is not None
    assert config.password.reveal() == "x "


def test_all_errors_are_reported_together_and_name_their_keys() -> None:
    with pytest.raises(InvalidConfig) as raised:
        read_config(MailConfig, {"max.per.minute": "0", "security": "ssl", "dry": "yes"})
    assert [error.name for error in raised.value.errors] == ["host", "max.per.minute", "security", "dry"]
    with pytest.raises(InvalidConfig, match="must be tls"):
        read_config(MailConfig, {"host": "a", "smtp.password": "x"})


def test_a_secret_is_revealed_only_to_drivers() -> None:
    secret = Secret("open sesame")
    shown = [str(secret), repr(secret), f"{secret}", f"{secret!r}", "%s" % secret]  # noqa: UP031
    assert set(shown) == {"[hidden]"}
    assert json.dumps({"password": secret}) == '{"password": "open sesame"}'
    assert type(secret.reveal()) is str


def test_a_form_can_be_generated_from_the_keys() -> None:
    keys = {key.name: key for key in keys_of(MailConfig)}
    assert keys["host"].required
    kinds: dict[str, Literal["LIST", "PASSWORD", "LONG"]] = {
        "to": "LIST",
        "smtp.password": "PASSWORD",
        "max.per.minute": "LONG",
    }
    assert {name: keys[name].type for name in kinds} == {name: ConfigType[kind] for name, kind in kinds.items()}
    assert keys["security"].recommended == ("none", "tls")


@pytest.mark.skipif(sys.version_info < (3, 12), reason="the `type` statement is new in Python 3.12")
def test_a_class_with_a_type_alias_and_deferred_annotations() -> None:
    """Without `from __future__ import annotations`, Python 3.14 has no `__annotations__` in a class's dictionary."""
    source = "type Port = int\n@dataclass(frozen=True)\nclass Config(MailConfig):\n  port: Port | None = None"
    names = dict(globals())
    exec(compile(source, "config.py", "exec", dont_inherit=True), names)
    assert keys_of(names["Config"])[0].name == "port"
    assert read_config(names["Config"], {"host": "h", "port": "25"}).port == 25
