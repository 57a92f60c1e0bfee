"""The work of `ottla connect verify`."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Any

import typer

from ottla.cli.output import print_json

_SHOWN_MAX = 100
_SOURCES = ("mysql", "mariadb", "postgres")


def source_among(configs: Mapping[str, Mapping[str, str]]) -> str:
    """Return the name of the only MySQL, MariaDB or PostgreSQL source."""
    classes = {name: config.get("connector.class", "").lower() for name, config in configs.items()}
    found = [name for name, kind in classes.items() if any(word in kind for word in _SOURCES) and "sink" not in kind]
    if len(found) != 1:
        raise typer.BadParameter(f"name the sink's source with --source: there are {', '.join(found) or 'none'}")
    return found[0]


def verify(parts: Any, consumer: Mapping[str, str], source_of_sink: Callable[[], Any], *, as_json: bool) -> None:
    """Compare a source with its topics, or an SQL sink with its source. Exit with 1 if a row differs."""
    from ottla.connect.api import ConfigError, ConnectError
    from ottla.connect.connectors.sql_sink.config import JdbcConfig
    from ottla.connect.pipeline import StageError
    from ottla.connect.runtime.verify import Verification, is_verifiable

    is_sink = isinstance(parts.config, JdbcConfig)
    source = source_of_sink() if is_sink else parts
    if not is_verifiable(source):
        raise typer.BadParameter(f"{source.name} is neither a MySQL, MariaDB or PostgreSQL source nor an SQL sink")
    verification, found, count = Verification(source), [], 0
    try:
        for each in verification.against_sink(parts) if is_sink else verification.against_topics(consumer):
            key, count = json.dumps(each.key, default=str, ensure_ascii=False), count + 1
            if as_json:
                found.append(
                    {"place": each.place, "key": json.loads(key), "problem": each.problem, "columns": each.columns}
                )
            elif count <= _SHOWN_MAX:
                print(f"{each.place} {key}: {each.problem} {', '.join(each.columns)}".rstrip(), flush=True)
    except (ConnectError, ConfigError, StageError) as error:
        raise typer.BadParameter(str(error)) from error
    if as_json:
        print_json({"rows": verification.rows, "differences": found, "skipped": sorted(verification.skipped)})
    else:
        for topic in sorted(verification.skipped):
            print(f"{topic} was not compared: its table has no key")
        print(f"{verification.rows} rows compared, {count} differ" + "; --json lists all" * (count > _SHOWN_MAX))
    if count:
        raise typer.Exit(1)
