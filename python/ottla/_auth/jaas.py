"""Parser for Java's JAAS login configuration, as used in `sasl.jaas.config`.

    org.apache.kafka.common.security.plain.PlainLoginModule required username="admin" password="x" user_alice="y";

Existing Kafka configurations use this syntax. Only the module name and its options matter here.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from msgspec import Struct

SASL_MECHANISMS: Final = ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER", "GSSAPI")

PLAIN_MODULE: Final = "org.apache.kafka.common.security.plain.PlainLoginModule"
SCRAM_MODULE: Final = "org.apache.kafka.common.security.scram.ScramLoginModule"
OAUTH_MODULE: Final = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule"
KERBEROS_MODULE: Final = "com.sun.security.auth.module.Krb5LoginModule"

SCRAM_USER_OPTION: Final = "ottla_user_"
"""The prefix of the options with which a broker's SCRAM module defines users. Kafka ignores `user_` there."""
FILE_PROPERTY: Final = "java.security.auth.login.config"

_FILE_OPTION: Final = re.compile(rf"-D{re.escape(FILE_PROPERTY)}==?[\"']?([^\s\"']+)")
_FLAGS: Final = ("required", "requisite", "sufficient", "optional")
_WORD: Final = re.compile(r"\s*(?:\"((?:[^\"\\]|\\.)*)\"|'((?:[^'\\]|\\.)*)'|([^\s=;\"']+)|([=;]))")
_QUOTED: Final = r'"(?:[^"\\]|\\.)*"'
_COMMENT: Final = re.compile(rf"({_QUOTED})|//[^\n]*|/\*.*?\*/", re.DOTALL)
_SECTION: Final = re.compile(rf'(?<![^\s;])([^\s{{}};]+)\s*\{{((?:{_QUOTED}|[^"{{}}])*)\}}')
_LOGIN: Final = re.compile(rf'(?:{_QUOTED}|[^";])++;')
_ESCAPED: Final = re.compile(r"\\(.)")


class InvalidLogin(ValueError):
    """An invalid JAAS configuration. The message does not quote the text, which contains passwords."""


class LoginModule(Struct, frozen=True, kw_only=True):
    """A login module's name and options."""

    name: str
    options: Mapping[str, str]


def parse_login(text: str) -> LoginModule:
    """Parse a JAAS configuration that has exactly one login module, or raise `InvalidLogin`."""
    return _module(_words(text))


def parse_login_file(text: str, section: str) -> LoginModule:
    """Return the only login module in a section of a JAAS file, `section { ... };`, or raise `InvalidLogin`."""
    if (body := _section(text, section)) is None:
        raise InvalidLogin(f"there is no section {section}")
    return _module(_words(body))


def logins_in_file(text: str, section: str) -> list[str]:
    """Return each login module in a section of a JAAS file, as a value for `sasl.jaas.config`."""
    return [login.strip() for login in _LOGIN.findall(_section(text, section) or "")]


def file_of_jvm_options(options: str) -> str | None:
    """Return the JAAS file that a JVM's command-line options name, if any."""
    return next(iter(_FILE_OPTION.findall(options)), None)


def _section(text: str, section: str) -> str | None:
    text = _COMMENT.sub(lambda found: found[1] or " ", text)
    return next((found[2] for found in _SECTION.finditer(text) if found[1].strip('"') == section), None)


def _module(words: list[tuple[str, bool]]) -> LoginModule:
    if len(words) < 3 or words[1][0].lower() not in _FLAGS or words[-1] != (";", False):
        raise InvalidLogin("sasl.jaas.config must be: module required name=value ... ;")
    body = words[2:-1]
    if len(body) % 3 or any(equals != ("=", False) for equals in body[1::3]):
        raise InvalidLogin("sasl.jaas.config has an option that is not name=value; values with spaces are quoted")
    return LoginModule(
        name=words[0][0], options={name: value for (name, _), (value, _) in zip(body[::3], body[2::3], strict=True)}
    )


def _words(text: str) -> list[tuple[str, bool]]:
    """Split the text into tokens, each with whether it was quoted."""
    words, at = [], 0
    text = text.rstrip()
    while at < len(text):
        found = _WORD.match(text, at)
        if found is None:
            raise InvalidLogin(f"sasl.jaas.config cannot be read from character {at + 1} on")
        at = found.end()
        quoted = found[1] if found[1] is not None else found[2]
        words.append((found[3] or found[4], False) if quoted is None else (_ESCAPED.sub(r"\1", quoted), True))
    return words
