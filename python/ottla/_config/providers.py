"""Values that a configuration takes from elsewhere (KIP-297, KIP-421): `${env:NAME}`, `${file:/path:key}`,
`${directory:/path:file}`.

`config.providers` names providers, `config.providers.NAME.class` says what each is, by Kafka's class names, and
`config.providers.NAME.param.*` what it may read. The three names above need no class. Other than in Kafka, what
cannot be filled in is refused instead of being taken literally.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from ottla._config.properties import decode_properties, parse_properties

_VARIABLE: Final = re.compile(r"\$\{([^}]*?):(([^}]*?):)?([^}]*?)\}")
"""Source: Kafka's ConfigTransformer."""
_PACKAGE: Final = "org.apache.kafka.common.config.provider."
PROVIDERS: Final = "config.providers"


class InvalidPlaceholder(ValueError):
    """A placeholder that cannot be filled in, or a provider that there is none of."""


Provider = Callable[[str, str], str]
"""Returns the value for a path and a key. Raises: InvalidPlaceholder, OSError."""


def fill_in(
    settings: Mapping[str, str], environment: Mapping[str, str], values: set[str] | None = None
) -> dict[str, str]:
    """Return the settings with all placeholders replaced, and add each value that a provider returns to `values`.

    Raises: InvalidPlaceholder, which names the key and quotes nothing that a provider has read.
    """
    providers = {
        name: _provider(name, settings, environment)
        for name in (part.strip() for part in settings.get(PROVIDERS, "").split(","))
        if name
    }

    def filled(key: str, text: str) -> str:
        def value(found: re.Match[str]) -> str:
            name, path, wanted = found[1], found[3] or "", found[4]
            provider = providers.get(name)
            if provider is None:
                if name not in _BY_NAME:
                    return found[0]  # of a plugin, perhaps
                raise InvalidPlaceholder(f"{key} has {found[0]}, and {PROVIDERS} does not name {name}")
            try:
                provided = provider(path, wanted)
            except (OSError, InvalidPlaceholder) as error:
                raise InvalidPlaceholder(f"{key} has {found[0]}: {error}") from error
            except ValueError:  # a parser's message quotes the file
                raise InvalidPlaceholder(f"{key} has {found[0]}: {path} is malformed; check its format") from None
            if values is not None:
                values.add(provided)
            return provided

        return _VARIABLE.sub(value, text)

    return {key: text if key.startswith(PROVIDERS) else filled(key, text) for key, text in settings.items()}


def _provider(name: str, settings: Mapping[str, str], environment: Mapping[str, str]) -> Provider:
    kind = settings.get(f"{PROVIDERS}.{name}.class", "").strip()
    make = _BY_CLASS.get(kind.removeprefix(_PACKAGE)) if kind else _BY_NAME.get(name)
    if make is None:
        known = ", ".join(_PACKAGE + known for known in _BY_CLASS)
        raise InvalidPlaceholder(f"{PROVIDERS}.{name}.class is {kind or 'not set'}; there are {known}")
    prefix = f"{PROVIDERS}.{name}.param."
    return make(
        {key.removeprefix(prefix): text for key, text in settings.items() if key.startswith(prefix)}, environment
    )


def _environment(parameters: Mapping[str, str], environment: Mapping[str, str]) -> Provider:
    try:
        allowed = re.compile(parameters.get("allowlist.pattern", ".*"), re.DOTALL)
    except re.error as error:
        raise InvalidPlaceholder(f"allowlist.pattern is no regular expression: {error}") from None

    def get(path: str, key: str) -> str:
        if path:
            raise InvalidPlaceholder("variables of the environment have no path")
        if not allowed.fullmatch(key):
            raise InvalidPlaceholder(f"allowlist.pattern does not allow {key}")
        if key not in environment:
            raise InvalidPlaceholder(f"the variable {key} is not set")
        return environment[key]

    return get


def _allowed_path(parameters: Mapping[str, str]) -> Callable[[str], Path]:
    """Return what checks a path against `allowed.paths`, where links and dots do not lead out."""
    allowed = [Path(part.strip()) for part in parameters.get("allowed.paths", "").split(",") if part.strip()]
    for part in allowed:
        if not part.is_absolute() or not part.exists():
            raise InvalidPlaceholder(f"allowed.paths has {part}, which is no absolute path of something that exists")

    def check(text: str) -> Path:
        path = Path(text)
        if not text:
            raise InvalidPlaceholder("a path is missing")
        if allowed and not any(path.resolve().is_relative_to(part.resolve()) for part in allowed):
            raise InvalidPlaceholder(f"allowed.paths does not allow {text}")
        return path

    return check


def _file(parameters: Mapping[str, str], _environment: Mapping[str, str]) -> Provider:
    check = _allowed_path(parameters)

    def get(path: str, key: str) -> str:
        values = parse_properties(decode_properties(check(path).read_bytes()))
        if key not in values:
            raise InvalidPlaceholder(f"{path} has no {key}")
        return values[key]

    return get


def _directory(parameters: Mapping[str, str], _environment: Mapping[str, str]) -> Provider:
    check = _allowed_path(parameters)

    def get(path: str, key: str) -> str:
        if Path(key).name != key:
            raise InvalidPlaceholder(f"{key!r} is no name of a file")
        # Editors and `echo` end a file with a line feed that nobody means.
        return check(str(check(path) / key)).read_text().rstrip("\r\n")

    return get


_Make = Callable[[Mapping[str, str], Mapping[str, str]], Provider]
_BY_CLASS: Final[Mapping[str, _Make]] = {
    "EnvVarConfigProvider": _environment,
    "FileConfigProvider": _file,
    "DirectoryConfigProvider": _directory,
    "EnvConfigProvider": _environment,
}
_BY_NAME: Final[Mapping[str, _Make]] = {"env": _environment, "file": _file, "directory": _directory}
