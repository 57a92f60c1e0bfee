"""`ottla connect`."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from pathlib import Path
from typing import Annotated, Any

import typer

from ottla._common.extras import needs_extra
from ottla._common.logs import configure_logging
from ottla._common.terminal import printable
from ottla.cli import connect_doctor, connect_verify
from ottla.cli.http_options import Insecure
from ottla.cli.options import (
    BOOTSTRAP_DEFAULT,
    AsJson,
    BootstrapOverFile,
    Settings,
    duration_option,
    key_values,
    resolve_servers,
    with_servers,
)
from ottla.cli.output import print_done, print_json, print_notice

URL_DEFAULT = "http://localhost:8083"
GROUP_DEFAULT = "ottla-connect"
"""It does not begin with `connect-`, so no ACL for connectors lets a user join the workers' group."""
REACH_TIMEOUT_MS = 30_000
"""A supervisor may start the worker before the broker."""
REPLAY_TIMEOUT_S = 3600
"""For a worker that hangs during a replay. Otherwise its own `ottla.replay.timeout.ms` ends the request."""
_LOGIN_HINT = (
    ": check connect.url and its login in the connection file (--client-config): "
    "connect.basic.auth.credentials.source=SASL_INHERIT, connect.basic.auth.user.info or connect.bearer.auth.*"
)

app = typer.Typer(add_completion=False, no_args_is_help=True, help="Run and manage Kafka Connect connectors.")
app.add_typer(connect_doctor.app, name="doctor")
Files = Annotated[list[Path], typer.Argument(help="Connectors as JSON, YAML or properties; a worker's settings too.")]


def _serve(texts: dict[str, str], found: Any, files: list[Path], *, insecure: bool) -> None:
    """Run a worker until it receives a stop signal."""
    import gc

    gc.disable()  # skip garbage collection during the imports, which create no garbage
    with needs_extra("connect", "Connect", "fastavro"):
        import trio

        from ottla.connect.connection import with_connection_file
        from ottla.connect.errors import RestError
        from ottla.connect.runtime.clients import open_admin
        from ottla.connect.runtime.ports import RestPorts
        from ottla.connect.runtime.server import run
        from ottla.connect.settings import InvalidConfig
        from ottla.connect.worker_config import Worker
    from ottla.cli.clients import reach

    configure_logging()

    def announce(address: str) -> None:
        print(f"connect worker listening on {address}", flush=True)

    async def main() -> None:
        own = with_connection_file(texts | ({"ottla.insecure": "true"} if insecure else {}))
        settings = Worker(own, found.worker_as_written)
        ports = RestPorts(settings)
        gc.freeze()
        gc.enable()
        async with open_admin(settings.own_settings()) as admin:
            await reach(admin.network, settings.config.bootstrap_servers, timeout_ms=REACH_TIMEOUT_MS)
        connectors = [] if settings.config.group_id else list(found.connectors.values())
        await run(settings, ports, connectors, files=files, on_ready=announce)

    try:
        trio.run(main)
    except BaseExceptionGroup as group:
        rejected = group.subgroup((InvalidConfig, RestError))
        if rejected is None:
            raise
        _reject(rejected)
    except (InvalidConfig, RestError) as error:
        _reject(error)


def _reject(error: BaseException) -> None:
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    raise typer.BadParameter(str(error)) from error


def _read(files: list[Path], overrides: dict[str, str] | None = None) -> Any:
    """Read the operator's files. This process has the operator's permissions until a worker restricts it."""
    import sys
    from dataclasses import replace

    sys.path[:] = filter(None, sys.path)  # remove the current directory, which `python -c` puts first
    from ottla.connect.access import set_default
    from ottla.connect.files import read_files
    from ottla.connect.settings import keys_of
    from ottla.connect.tasks import resolved
    from ottla.connect.validation import known_keys, typos
    from ottla.connect.worker_config import Worker, WorkerConfig

    try:
        found = read_files(files)
        found.worker |= overrides or {}
        found.worker_as_written, found.worker = found.worker, resolved(found.worker, found.worker)
        paths = {name: found.worker.get(name, "") for name in ("plugin.path", "ottla.allowed.paths")}
        paths["ottla.insecure"] = found.worker.get("ottla.insecure", "false")
        set_default(replace(Worker(paths).access(files), is_operator=True))
        for _, message in typos(
            found.worker, [*(key.name for key in keys_of(WorkerConfig)), *known_keys(found.worker)]
        ):
            raise typer.BadParameter(message)
        return found
    except ValueError as error:
        raise typer.BadParameter(str(error)) from error


def _default_port() -> int:
    """Return Connect's usual port, or 0 if another worker has it, such as that of `ottla dev`."""
    from ottla._http.listener import listen

    try:
        listen("127.0.0.1", 8083, setting="--port").close()
    except OSError:
        typer.echo("Port 8083 is in use, so the REST API gets a free one.", err=True)
        return 0
    return 8083


@app.command()
def run(
    files: Files,
    bootstrap_server: BootstrapOverFile = BOOTSTRAP_DEFAULT,
    port: Annotated[
        int | None,
        typer.Option(
            min=0, max=65_535, show_default="8083 if it is free", help="The REST API's port; 0 picks a free one."
        ),
    ] = None,
    offsets: Annotated[Path, typer.Option("--offsets", help="The file that stores source offsets.")] = Path(
        "connect.offsets"
    ),
    insecure: Insecure = False,
) -> None:
    """Run connectors in a standalone worker.

    Example: ottla connect run lines.yaml
    """
    from ottla.connect.validation import known_keys, typos

    found = _read(files)
    if not found.connectors:
        raise typer.BadParameter("the files name no connector: a connector needs a connector.class")
    if port is None and "listeners" not in found.worker:
        port = _default_port()
    texts = {
        "listeners": f"http://127.0.0.1:{port}",
        "offset.storage.file.filename": str(offsets),
        **with_servers(found.worker, bootstrap_server),
    }
    texts.pop("group.id", None)
    for name, config in found.connectors.items():
        for _, message in typos(config, known_keys(config)):
            raise typer.BadParameter(f"{name}: {message}")
    _serve(texts, found, files, insecure=insecure)


@app.command()
def worker(
    file: Annotated[Path | None, typer.Argument(help="Kafka's connect-distributed.properties.")] = None,
    bootstrap_server: BootstrapOverFile = BOOTSTRAP_DEFAULT,
    port: Annotated[
        int | None,
        typer.Option(min=0, max=65_535, show_default="listeners, or 8083", help="A loopback port; 0 picks a free one."),
    ] = None,
    overrides: Settings = None,
    insecure: Insecure = False,
) -> None:
    """Run a distributed worker, whose connectors are created through its REST API.

    Without a file, its group.id is ottla-connect. If it reaches the brokers by SASL, the cluster's users log in, and
    their ACLs decide which connectors they may manage.

    Example: ottla connect worker connect-distributed.properties
    """
    files = [] if file is None else [file]
    found = _read(files, ({} if files else {"group.id": GROUP_DEFAULT}) | key_values(overrides or []))
    if "group.id" not in found.worker:
        raise typer.BadParameter(f"{file} has no group.id: workers with the same one share the work")
    if port is not None and "listeners" in found.worker:
        raise typer.BadParameter("--port and the setting listeners exclude each other: remove one")
    listener = {} if port is None else {"listeners": f"http://127.0.0.1:{port}"}
    _serve(with_servers(found.worker, bootstrap_server) | listener, found, files, insecure=insecure)


Connector = Annotated[str | None, typer.Option("--connector", help="The connector, if there are several.")]
Url = Annotated[
    str | None,
    typer.Option(
        "--url",
        show_default=f"the connection file's connect.url, or {URL_DEFAULT}",
        help="A worker's REST API, for connectors by name instead of files.",
    ),
]


def _are_files(words: list[str]) -> bool:
    """Return whether the words name files. A sink's directory often has the name of its connector."""
    return all(path.exists() and not path.is_dir() for path in map(Path, words))


def _path_of(words: list[str]) -> str:
    """Return the REST path of the connector that the words name, or raise `typer.BadParameter`."""
    from urllib.parse import quote

    if len(words) > 1:
        missing = ", ".join(word for word in words if not _are_files([word]))
        raise typer.BadParameter(f"there is no file {missing}: give files, or the name of one connector")
    return f"/connectors/{quote(words[0], safe='')}"


def _chosen(
    words: list[str], wanted: str | None, url: str | None, servers: str
) -> tuple[dict[str, str], dict[str, str]]:
    """Return a connector's configuration, from files or from a worker, and the worker's settings."""
    if _are_files(words):
        found = _read(list(map(Path, words)))
        names = list(found.connectors)
        if wanted is None and len(names) != 1:
            raise typer.BadParameter(f"the files have the connectors {', '.join(names)}: name one with --connector")
        if wanted is not None and wanted not in names:
            raise typer.BadParameter(f"there is no connector {wanted!r}: there are {', '.join(names)}")
        return found.connectors[wanted or names[0]], found.worker
    from ottla.connect.access import Access, set_default

    get = _getter(url, servers, context=f"{words[0]} is not a file, and ")
    path = _path_of(words)
    config = get(f"{path}/config")
    set_default(Access(**get(f"{path}/access")))  # apply the same permissions as the worker
    if get(f"{path}/config") != config:
        raise typer.BadParameter(f"{words[0]} was changed while it was read: try again")
    converters = get("/converters")
    secret = re.compile(r"^\[hidden]$|\$\{(env|file|directory):")  # only the worker may use its config providers
    if hidden := [name for name, text in (converters | config).items() if secret.search(text or "")]:
        raise typer.BadParameter(f"the worker hides {', '.join(hidden)}: give the connector as a file instead")
    return config, converters


def _getter(
    url: str | None, servers: str, context: str = "", *, method: str = "GET", timeout_s: float = 30
) -> Callable[[str], Any]:
    """Return a function that gets JSON from a worker. `context` begins the message of its errors."""
    from ottla.client.lowlevel import load_client_config

    config, servers = load_client_config(), resolve_servers(servers)
    if not url and config.path is not None and not config.is_cluster(servers):
        raise typer.BadParameter(f"{context}{config.path} is not for {servers}: name that cluster's worker with --url")
    service = config.connect(url, servers=servers) or config.connect(URL_DEFAULT)
    assert service is not None
    try:
        credentials = service.credentials()
    except ValueError as error:
        raise typer.BadParameter(f"{config.path}: {error}") from error
    shown = re.sub(r"//.*@", "//", service.url)

    def get(path: str) -> Any:
        try:
            response = credentials.request(method, service.url.rstrip("/") + path, timeout_s=timeout_s)
        except PermissionError as error:
            raise OSError(f"{context}{shown}: {error}") from error
        except OSError as error:
            hint = "; set connect.ssl.ca.location in the connection file" if "CERTIFICATE_VERIFY" in str(error) else ""
            raise OSError(f"{context}no worker responds at {shown}: {error}{hint}") from error
        if not response.is_success:
            hint = _LOGIN_HINT * (response.status_code == 401)
            with suppress(ValueError, LookupError, TypeError):
                hint = hint or f": {printable(str(response.json()['message']))}"
            status = f"{response.status_code} {response.reason_phrase}".strip()
            raise OSError(f"{context}{shown} responds to {method} {path} with {status}{hint}")
        return response.json()

    return get


@contextmanager
def _as_operator(worker_texts: dict[str, str], bootstrap_server: str) -> Iterator[Any]:
    """Yield a worker's settings, and give converters the registry that they would have in `connect run`."""
    from ottla._config.client_file import replaced_client_config
    from ottla.connect.connection import with_connection_file
    from ottla.connect.worker_config import Worker

    settings = Worker(with_connection_file(with_servers(worker_texts, bootstrap_server)))
    connection = settings.connection({}, is_operator=True)
    with replaced_client_config(lambda: connection):
        yield settings


def _parts(config: dict[str, str], worker_texts: dict[str, str], bootstrap_server: str) -> Any:
    """Return the connector's components and the worker's settings, or raise `typer.BadParameter`."""
    from ottla.connect.runtime.parts import make_parts
    from ottla.connect.tasks import checked

    try:
        with _as_operator(worker_texts, bootstrap_server) as settings:
            return make_parts(checked(config, settings.texts), settings.texts), settings
    except ValueError as error:
        raise typer.BadParameter(str(error)) from error


@app.command()
def validate(files: Files, as_json: AsJson = False) -> None:
    """Validate connector configurations, key by key. Needs no worker.

    Example: ottla connect validate lines.yaml
    """
    from ottla.connect import plugins
    from ottla.connect.validation import errors_of, known_keys, typos, warnings_of
    from ottla.connect.validation import validate as check

    found = _read(files)
    wrong: dict[str, Sequence[tuple[str, str]]] = {}
    for name, config in found.connectors.items():
        try:
            plugin = plugins.find(config.get("connector.class", ""), "source", "sink")
            with _as_operator(found.worker, BOOTSTRAP_DEFAULT) as settings:
                result = check(plugin, config, settings.texts, is_exactly_once=settings.config.is_exactly_once)
            wrong[name] = [*typos(config, known_keys(config)), *errors_of(result)]
            for _, message in warnings_of(result):
                typer.echo(f"{name}: warning: {message}", err=True)
        except ValueError as error:
            wrong[name] = [("connector.class", str(error))]
    if as_json:
        print_json({name: dict(errors) for name, errors in wrong.items()})
    else:
        for name, errors in wrong.items():
            print(f"{name}: {'valid' if not errors else f'{len(errors)} errors'}")
            for key, message in errors:
                print(f"  {key}: {message}")
    if any(wrong.values()):
        raise typer.Exit(1)


@app.command()
def preview(
    words: Annotated[list[str], typer.Argument(help="The row count (default 10), and files or a connector name.")],
    bootstrap_server: BootstrapOverFile = BOOTSTRAP_DEFAULT,
    connector: Connector = None,
    url: Url = None,
    timeout: Annotated[timedelta, duration_option("--timeout", "The time to wait for the next row.")] = timedelta(
        seconds=5
    ),
) -> None:
    """Show what a connector would write, and write nothing.

    Example: ottla connect preview 10 lines.yaml
    """
    import json

    import trio

    from ottla.connect.api import ConfigError, ConnectError, ConnectRecord
    from ottla.connect.convert.json_values import write_json
    from ottla.connect.pipeline import StageError
    from ottla.connect.runtime.preview import preview as run_preview

    counts = [int(word) for word in words if word.isdecimal() and not _are_files([word])]
    places = [word for word in words if not word.isdecimal() or _are_files([word])]
    if len(counts) > 1 or not places:
        raise typer.BadParameter("preview takes a number of rows and a file, or the name of a connector")
    parts, settings = _parts(*_chosen(places, connector, url, bootstrap_server), bootstrap_server)

    def show(record: ConnectRecord | StageError) -> None:
        if isinstance(record, StageError):
            print(json.dumps({"error": str(record)}, ensure_ascii=False), flush=True)
            return
        row = {"topic": record.topic, "key": record.key, "value": record.value}
        row |= {"headers": {header.key: header.value for header in record.headers}} if record.headers else {}
        print(write_json(row).decode(), flush=True)

    async def main() -> int:
        count = counts[0] if counts else 10
        consumer = settings.consumer_settings({}, is_operator=True)
        return await run_preview(parts, consumer, count=count, idle_timeout_s=timeout.total_seconds(), show=show)

    try:
        if not trio.run(main):
            print_notice(f"no records arrived within {timeout.total_seconds():g} s")
    except (ConnectError, ConfigError) as error:
        raise typer.BadParameter(str(error)) from error


@app.command()
def verify(
    words: Annotated[list[str], typer.Argument(help="Files, or the name of a CDC source or of an SQL sink.")],
    bootstrap_server: BootstrapOverFile = BOOTSTRAP_DEFAULT,
    connector: Connector = None,
    source: Annotated[str | None, typer.Option(help="The source of a sink, if there are several.")] = None,
    url: Url = None,
    as_json: AsJson = False,
) -> None:
    """Compare a source's tables with its topics, or with an SQL sink's tables, and name the rows that differ.

    Example: ottla connect verify shop
    """

    def source_of_sink() -> Any:
        if _are_files(words):
            name = source or connect_verify.source_among(_read(list(map(Path, words))).connectors)
            return _parts(*_chosen(words, name, url, bootstrap_server), bootstrap_server)[0]
        listed = _getter(url, bootstrap_server)("/connectors?expand=info")
        name = source or connect_verify.source_among({name: one["info"]["config"] for name, one in listed.items()})
        return _parts(*_chosen([name], None, url, bootstrap_server), bootstrap_server)[0]

    parts, settings = _parts(*_chosen(words, connector, url, bootstrap_server), bootstrap_server)
    connect_verify.verify(parts, settings.consumer_settings({}, is_operator=True), source_of_sink, as_json=as_json)


def _replay_here(config: dict[str, str], worker_texts: dict[str, str], bootstrap_server: str) -> tuple[int, int, int]:
    import trio

    from ottla.connect.api import ConnectError
    from ottla.connect.runtime.replay import DeadLetter
    from ottla.connect.runtime.replay import replay as send_again
    from ottla.connect.tasks import resolved

    parts, settings = _parts(config, worker_texts, bootstrap_server)

    def report(letter: DeadLetter, error: Exception) -> None:
        typer.echo(f"{letter.topic}-{letter.partition}@{letter.offset} failed again: {error}", err=True)

    async def main() -> tuple[int, int, int]:
        texts = resolved(config, settings.texts)
        consumer = settings.consumer_settings(texts, is_operator=True)
        return await send_again(parts, consumer, settings.producer_settings(texts, is_operator=True), on_failure=report)

    try:
        return trio.run(main)
    except (ConnectError, ValueError) as error:
        raise typer.BadParameter(str(error)) from error


@app.command()
def replay(
    words: Annotated[list[str], typer.Argument(help="Files, or the name of a connector.")],
    bootstrap_server: BootstrapOverFile = BOOTSTRAP_DEFAULT,
    connector: Connector = None,
    url: Url = None,
    as_json: AsJson = False,
) -> None:
    """Replay a connector's dead letter queue after the cause of the failures is fixed.

    A connector that is given by name is replayed by its worker, with the worker's brokers, secrets and files.
    One that is given as a file is replayed by this command.

    Example: ottla connect replay my-sink
    """
    if _are_files(words):
        arrived, failed, skipped = _replay_here(*_chosen(words, connector, url, bootstrap_server), bootstrap_server)
    else:
        if bootstrap_server != BOOTSTRAP_DEFAULT:
            typer.echo("--bootstrap-server has no effect: the worker replays, with its own brokers.", err=True)
        get = _getter(url, bootstrap_server, context=f"{words[0]} is not a file, and ")
        get(f"{_path_of(words)}/status")  # fails soon if the worker hangs
        found = _getter(url, bootstrap_server, method="POST", timeout_s=REPLAY_TIMEOUT_S)(f"{_path_of(words)}/replay")
        arrived, failed, skipped = found["sent"], found["failed"], found.get("skipped", 0)
        if failed:
            typer.echo("The worker's log says why each dead letter failed again.", err=True)
    counts = {"sent": arrived, "failed": failed} | ({"skipped": skipped} if skipped else {})
    more = f", {skipped} skipped (replaced by newer records, or from another connector)" if skipped else ""
    print_done(f"{arrived} sent, {failed} failed again{more}", as_json=as_json, **counts)
    if failed:
        raise typer.Exit(1)


@app.command()
def status(url: Url = None, as_json: AsJson = False) -> None:
    """Show the status of connectors and tasks: failures first with their cause, and the progress of snapshots.

    The exit status is 1 if a connector or a task has failed.

    Example: ottla connect status
    """
    from ottla.cli.output import print_rows
    from ottla.connect.worker.progress import progress_text

    get = _getter(url, BOOTSTRAP_DEFAULT)
    progress = {(row["connector"], row["task"]): progress_text(row) for row in get("/progress")}
    rows = []
    for name, found in get("/connectors?expand=status").items():
        if "status" not in found:
            continue
        parts = [("", found["status"]["connector"]), *((task["id"], task) for task in found["status"]["tasks"])]
        for number, part in parts:
            reason = part.get("trace", "").split("\n", 1)[0] or progress.get((name, number), "")
            row = {"connector": name, "task": number, "state": part["state"], "worker": part["worker_id"]}
            rows.append(row | {"what": reason})
    rows.sort(key=lambda row: row["state"] != "FAILED")
    print_rows(
        rows, ["connector", "task", "state", "worker", "what"], as_json=as_json, empty="There are no connectors."
    )
    if any(row["state"] == "FAILED" for row in rows):
        raise typer.Exit(1)
