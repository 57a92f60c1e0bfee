"""The settings reader: from given values and a table of keys to typed values."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from ottla._config.definition import ConfigError, ConfigKey, InvalidConfig


def read(
    keys: Mapping[str, ConfigKey],
    given: Mapping[str, object],
    *,
    owner: str | None = None,
    suggest: bool = True,
    errors: list[ConfigError] | None = None,
) -> dict[str, Any]:
    """Parse and validate settings.

    Args:
        keys: The table, from `by_name`.
        given: The values by name or alias. If a key is given under several names, the last one wins.
        owner: The subject of the error for an unknown name, such as "a topic". Without it, unknown names are ignored.
        suggest: Whether that error suggests a similar name. The search is too slow for a request handler.
        errors: If given, all errors are appended to it in the order of `keys`, and none is raised.

    Returns:
        The typed values by `ConfigKey.field`, or by name for keys without a field. Defaults are not filled in.

    Raises:
        InvalidConfig: A name is unknown, a value is invalid, or a required key is missing.
    """
    values: dict[str, Any] = {}
    found: dict[str, ConfigError] = {}
    for name, value in given.items():
        if (key := keys.get(name)) is not None:
            try:
                values[key.field or key.name] = key.parse(value, name=name)
            except InvalidConfig as invalid:
                found[name] = invalid.errors[0]
        elif owner is not None:
            hint = did_you_mean(name, keys) if suggest else ""
            found[name] = ConfigError(name, f"{owner} has no setting {name!r}{hint}")
        if found and errors is None:
            break
    for name, key in keys.items():
        if key.required and name == key.name and given.keys().isdisjoint((name, *key.aliases)):
            found[name] = ConfigError(name, f'Missing required configuration "{name}" which has no default value.')
    if errors is not None:
        errors += [found.pop(name) for name in keys if name in found] + list(found.values())
    elif found:
        raise InvalidConfig(list(found.values())[:1])
    return values


def below(prefix: str, settings: Mapping[str, str]) -> dict[str, str]:
    """Return the settings that start with a prefix, with the prefix removed."""
    return {name.removeprefix(prefix): text for name, text in settings.items() if name.startswith(prefix)}


def did_you_mean(name: str, known: Iterable[str]) -> str:
    """Return a suffix for an error message that suggests the most similar known name; "" if none is similar."""
    from difflib import get_close_matches  # imported lazily: only error messages need it

    found = get_close_matches(name, known, n=1)
    return f": did you mean {found[0]!r}?" if found else ""
