"""Config providers (KIP-297, KIP-421): `${env:NAME}`, `${file:/path:key}` and `${directory:/path:file}`.

`config.providers` lists the providers, `config.providers.NAME.class` gives each one's Kafka class name, and
`config.providers.NAME.param.*` restricts what it may read. The three names above need no class. Unlike in Kafka, a
placeholder that cannot be resolved is rejected instead of being used literally.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator, Mapping
from pathlib import Path
from typing import Final

from ottla._config.properties import decode_properties, parse_properties
from ottla._config.reader import below

_VARIABLE: Final = re.compile(r"\$\{([^}]*+)(\})?")
"""`${provider:[path:]key}` as in Kafka's ConfigTransformer. It also consumes an unclosed one, to take linear time."""
_PACKAGE: Final = "org.apache.kafka.common.config.provider."
PROVIDERS: Final = "config.providers"


class InvalidPlaceholder(ValueError):
    """A placeholder that cannot be resolved, or an unknown provider."""


Provider = Callable[[str, str], str]
"""Returns the value for a path and a key, or raises `InvalidPlaceholder` or `OSError`."""


def fill_in(
    settings: Mapping[str, str],
    environment: Mapping[str, str],
    values: set[str] | None = None,
    *,
    folder: Path | None = None,
) -> dict[str, str]:
    """Return the settings with all placeholders replaced, and add each value that a provider returns to `values`.

    Paths are relative to `folder`, by default to the current one.

    Raises:
        InvalidPlaceholder: A placeholder cannot be resolved. The message names the key, but no provided data.
    """
    providers = {
        name: _provider(name, settings, environment)
        for name in (part.strip() for part in settings.get(PROVIDERS, "").split(","))
        if name
    }

    def filled(key: str, text: str) -> str:
        def value(found: re.Match[str]) -> str:
            name, *parts = found[1].split(":", 2)
            if not parts or not found[2]:
                return found[0]
            path, wanted = ["", *parts][-2:]
            provider = providers.get(name)
            if provider is None:
                if name not in _BY_NAME:
                    return found[0]  # unknown provider: leave the placeholder, which a plugin may resolve
                raise InvalidPlaceholder(f"{key} has {found[0]}, but {PROVIDERS} does not name {name}")
            try:
                provided = provider(str(folder / path) if folder and path else path, wanted)
            except (OSError, InvalidPlaceholder) as error:
                raise InvalidPlaceholder(f"{key} has {found[0]}: {error}") from error
            except ValueError:  # the parser's message would quote the file
                raise InvalidPlaceholder(f"{key} has {found[0]}: {path} is malformed; check its format") from None
            if values is not None:
                values.add(provided)
            return provided

        return _VARIABLE.sub(value, text)

    return {key: text if key.startswith(PROVIDERS) else filled(key, text) for key, text in settings.items()}


def without_placeholders(text: str, providers: Collection[str]) -> str:
    """Return the part of a value that `fill_in` takes literally if `config.providers` has these names."""

    def literal(found: re.Match[str]) -> str:
        name, colon, _ = found[1].partition(":")
        return "" if colon and found[2] and (name in providers or name in _BY_NAME) else found[0]

    return _VARIABLE.sub(literal, text)


def references(text: str, providers: Collection[str]) -> Iterator[tuple[str, str]]:
    """Yield the path and the key of each placeholder that `fill_in` resolves. A variable's path is empty."""
    for found in _VARIABLE.finditer(text):
        name, *parts = found[1].split(":", 2)
        if parts and found[2] and (name in providers or name in _BY_NAME):
            path, key = ["", *parts][-2:]
            yield path, key


def _provider(name: str, settings: Mapping[str, str], environment: Mapping[str, str]) -> Provider:
    kind = settings.get(f"{PROVIDERS}.{name}.class", "").strip()
    factory = _BY_CLASS.get(kind.removeprefix(_PACKAGE)) if kind else _BY_NAME.get(name)
    if factory is None:
        known = ", ".join(_PACKAGE + known for known in _BY_CLASS)
        raise InvalidPlaceholder(f"{PROVIDERS}.{name}.class is {kind or 'not set'}; use one of {known}")
    restriction = "param.allowlist.pattern" if factory is _environment else "param.allowed.paths"
    for key in below(f"{PROVIDERS}.{name}.", settings).keys() - {"class", restriction}:
        raise InvalidPlaceholder(
            f"{PROVIDERS}.{name}.{key} would not be enforced: use {PROVIDERS}.{name}.{restriction}"
        )
    return factory(below(f"{PROVIDERS}.{name}.param.", settings), environment)


def _environment(parameters: Mapping[str, str], environment: Mapping[str, str]) -> Provider:
    try:
        allowed = re.compile(parameters.get("allowlist.pattern", ".*"), re.DOTALL)
    except re.error as error:
        raise InvalidPlaceholder(f"allowlist.pattern is not a valid regular expression: {error}") from None

    def get(path: str, key: str) -> str:
        if path:
            raise InvalidPlaceholder("an environment variable takes no path")
        if not allowed.fullmatch(key):
            raise InvalidPlaceholder(f"allowlist.pattern does not allow {key}")
        if key not in environment:
            raise InvalidPlaceholder(f"the variable {key} is not set")
        return environment[key]

    return get


def _allowed_path(parameters: Mapping[str, str]) -> Callable[[str], Path]:
    """Return a function that checks a path against `allowed.paths`, after resolving symbolic links and `..`."""
    allowed = [Path(part.strip()) for part in parameters.get("allowed.paths", "").split(",") if part.strip()]
    for part in allowed:
        if not part.is_absolute() or not part.exists():
            raise InvalidPlaceholder(f"allowed.paths has {part}, which is not an existing absolute path")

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
            raise InvalidPlaceholder(f"{key!r} is not a file name")
        # Editors and `echo` end a file with a line feed that is not part of the value.
        return check(str(check(path) / key)).read_text().rstrip("\r\n")

    return get


_Factory = Callable[[Mapping[str, str], Mapping[str, str]], Provider]
_BY_CLASS: Final[Mapping[str, _Factory]] = {
    "EnvVarConfigProvider": _environment,
    "FileConfigProvider": _file,
    "DirectoryConfigProvider": _directory,
    "EnvConfigProvider": _environment,
}
_BY_NAME: Final[Mapping[str, _Factory]] = {"env": _environment, "file": _file, "directory": _directory}
