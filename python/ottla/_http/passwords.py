"""The password files for HTTP Basic authentication, in the formats of Kafka Connect and of Jetty."""

from __future__ import annotations

import hashlib
import logging
import os
from collections.abc import Collection
from hmac import compare_digest
from pathlib import Path
from typing import Final

from ottla._auth.jaas import FILE_PROPERTY, file_of_jvm_options, parse_login_file
from ottla._common.files import file_versions
from ottla._config.properties import decode_properties, parse_properties

log = logging.getLogger("ottla.http")

JAAS_FILE: Final = FILE_PROPERTY


class PasswordFile:
    """The users in a `.properties` file.

    Args:
        path: The file. Each line is `user=password`.
        roles: If given, the file has Jetty's format, `user: password,role,...`, and a user needs one of these roles.
            `*` and `**` accept every user. A password may be given as `MD5:digest`.

    Raises:
        OSError: The file cannot be read.
        ValueError: The file is malformed or has no user.
    """

    def __init__(self, path: str, roles: Collection[str] | None = None) -> None:
        self.path, self._roles = path, roles
        self._version = file_versions(path)
        self._passwords = self._load()
        if not self._passwords:
            raise ValueError(
                f"{path} has no user with a password" + (" and a role in authentication.roles" if roles else "")
            )

    def accepts(self, user: str, password: str) -> bool:
        """Return whether the password is the user's, in a time that does not reveal how much of it is."""
        expected = self._passwords.get(user, "")
        if self._roles is not None and expected.startswith("MD5:"):
            expected, password = expected[4:].lower(), hashlib.md5(password.encode()).hexdigest()
        digests = (hashlib.sha256(text.encode(errors="replace")).digest() for text in (expected, password))
        return compare_digest(*digests) and user in self._passwords

    def refresh(self) -> None:
        """Reload the file if it has changed. While it is unreadable, every login fails. Blocking."""
        if (version := file_versions(self.path)) != self._version:
            try:
                self._passwords, self._version = self._load(), version
            except (OSError, ValueError) as error:
                if self._passwords:
                    log.error("No user can log in until the password file is fixed: %s", error)
                self._passwords, self._version = {}, ()

    def _load(self) -> dict[str, str]:
        passwords = {}
        for user, text in parse_properties(decode_properties(Path(self.path).read_bytes())).items():
            if self._roles is not None:
                text, *roles = map(str.strip, text.split(","))
                if text.startswith(("OBF:", "CRYPT:")):
                    raise ValueError(f"{self.path} has an OBF or CRYPT password for {user}: use plain text or MD5")
                if {"*", "**", *roles}.isdisjoint(self._roles):
                    continue
            if text:
                passwords[user] = text
        return passwords


def requires_role(roles: Collection[str]) -> bool:
    """Return whether a value of `authentication.roles` excludes any user."""
    return {"*", "**"}.isdisjoint(roles)


def jaas_file_of_environment() -> str | None:
    """Return the JAAS file that `KAFKA_OPTS` or `SCHEMA_REGISTRY_OPTS` passes to a JVM."""
    return file_of_jvm_options(" ".join(os.environ.get(name, "") for name in ("KAFKA_OPTS", "SCHEMA_REGISTRY_OPTS")))


def from_jaas(path: str | None, section: str, roles: Collection[str]) -> PasswordFile:
    """Open the password file that a `PropertyFileLoginModule` names in a section of a JAAS file.

    Without `path`, the JAAS file is the one that `KAFKA_OPTS` or `SCHEMA_REGISTRY_OPTS` passes to a JVM.

    Raises:
        OSError: A file cannot be read.
        ValueError: A file is malformed, or there is no JAAS file.
    """
    if not (path := path or jaas_file_of_environment()):
        raise ValueError("there is no password file")
    module = parse_login_file(Path(path).read_text(), section)
    if not module.name.endswith(".PropertyFileLoginModule") or "file" not in module.options:
        raise ValueError(f'section {section} of {path} must have a PropertyFileLoginModule with file="..."')
    has_roles = not module.name.startswith("org.apache.kafka.")
    if requires_role(roles) and not has_roles:
        raise ValueError(f"authentication.roles would not be enforced, because {module.name} has no roles")
    return PasswordFile(module.options["file"], roles if has_roles else None)
