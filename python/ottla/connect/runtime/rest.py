"""Kafka Connect's REST API."""

from __future__ import annotations

import json
import logging
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import asdict
from functools import partial
from hmac import compare_digest
from importlib.metadata import version as version_of
from typing import Any, Final
from urllib.parse import quote, unquote

import trio
from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route
from starlette.types import ASGIApp

from ottla._auth.acl import Operation
from ottla._auth.scram import AuthenticationFailed, AuthenticationUnavailable
from ottla._config.definition import java_double
from ottla._http.asgi import Handler, KeepEncodedPaths, flag, routes
from ottla._http.credentials import Credentials
from ottla._http.server import login_failure
from ottla._logins import Denied
from ottla.client.lowlevel import is_confidential
from ottla.connect import plugins
from ottla.connect.errors import RestError, bad_request
from ottla.connect.plugin_versions import version_problem
from ottla.connect.plugins import UnknownPlugin
from ottla.connect.runtime.authorization import NEEDS, Need, authorize, restricted_user, visible
from ottla.connect.runtime.loggers import LEVELS
from ottla.connect.runtime.operations import VALIDATION_TIMEOUT_S, Operations
from ottla.connect.runtime.task_run import TaskRun, now_ms
from ottla.connect.runtime.worker import Worker
from ottla.connect.secrets import check_submission, masked, secrets_of, without_provided
from ottla.connect.settings import HIDDEN, USER
from ottla.connect.validation import definition, plugin_keys, validate
from ottla.connect.worker.codec import TaskId
from ottla.connect.worker.configs import TargetState, logger_record
from ottla.errors import KafkaError

log = logging.getLogger("ottla.connect.rest")

FORWARD_TIMEOUT_S: Final = 90.0
BODY_BYTES_MAX: Final = 16 * 1024 * 1024
_INITIAL: Final = {"RUNNING": TargetState.STARTED, "PAUSED": TargetState.PAUSED, "STOPPED": TargetState.STOPPED}


def json_response(content: object, status: int = 200, headers: Mapping[str, str] | None = None) -> Response:
    return Response(
        json.dumps(content, ensure_ascii=False), status, media_type="application/json", headers=dict(headers or {})
    )


def _name(request: Request) -> str:
    return unquote(request.path_params["name"])


def _number(request: Request) -> int:
    text = request.path_params["task"]
    if not text.isascii() or not text.isdigit():
        raise RestError(404, "HTTP 404 Not Found")
    return int(text)


async def read_body(request: Request) -> Any:
    """Parse a request's JSON body. Invalid JSON gets status 500, as in Kafka Connect."""
    if request.headers.get("content-type", "").split(";")[0].strip().lower() != "application/json":
        raise RestError(415, "HTTP 415 Unsupported Media Type: the body has to be application/json")
    body = await request.body()
    try:
        return json.loads(body)
    except (ValueError, RecursionError) as error:
        raise RestError(500, f"the body is not valid JSON: {error}") from None


def config_of(body: Any, *, with_nulls: bool = False) -> dict[str, Any]:
    """Convert a JSON configuration's values to strings. Nulls are allowed only with `with_nulls`."""
    if not isinstance(body, dict):
        raise RestError(500, "a configuration is a JSON object")
    found: dict[str, Any] = {}
    for key, value in body.items():
        if isinstance(value, dict | list):
            raise RestError(500, f"the value of {key!r} is not a string")
        if value is None and not with_nulls:
            raise bad_request(f"the value of {key!r} is null")
        if isinstance(value, bool):
            value = str(value).lower()
        found[key] = java_double(value) if isinstance(value, float) else None if value is None else str(value)
    return found


class Pages:
    """The request handlers, one per endpoint. `RestError` and `KafkaError` become error responses."""

    def __init__(self, worker: Worker, operations: Operations, cluster_id: str) -> None:
        self._worker, self._operations, self._cluster_id = worker, operations, cluster_id
        self._modified_ms: dict[str, int] = {}
        self._replaying: set[str] = set()

    async def root(self, request: Request) -> Response:
        return json_response({"version": version_of("ottla"), "commit": "", "kafka_cluster_id": self._cluster_id})

    async def health(self, request: Request) -> Response:
        return json_response({"status": "healthy", "message": "The worker has read its topics and is ready."})

    async def connectors(self, request: Request) -> Response:
        wanted, names = request.query_params.getlist("expand"), await visible(request, self._operations.names)
        if not wanted:
            return json_response(names)
        with_info = set(await visible(request, names, Operation.DESCRIBE_CONFIGS) if "info" in wanted else ())
        make = {"info": self._operations.info, "status": self._operations.status}
        found: dict[str, dict[str, Any]] = {}
        for name in names:
            found[name] = {}
            for word in wanted:
                if word == "status" or (word == "info" and name in with_info):
                    try:
                        found[name][word] = make[word](name)
                    except RestError:  # the connector is being created or deleted
                        log.debug("%s has no %s", name, word)
        return json_response(found)

    async def create(self, request: Request) -> Response:
        body = await read_body(request)
        if (
            not isinstance(body, dict)
            or not isinstance(body.get("config"), dict)
            or not isinstance(body.get("name"), str | None)
        ):
            raise RestError(500, "the body has to have a name and a config")
        if unknown := body.keys() - {"name", "config", "initial_state"}:
            raise RestError(500, f"the body has the unknown field {sorted(unknown)[0]!r}")
        state = body.get("initial_state")
        if state is not None and str(state).upper() not in _INITIAL:
            raise RestError(500, f"initial_state is {state!r}: it is one of {', '.join(_INITIAL)}")
        name, config = (body.get("name") or "").strip(), config_of(body["config"])
        if config.setdefault("name", name) != name:
            text = (
                f"Connector name configuration ({config['name']}) doesn't match connector name in the request ({name})"
            )
            raise bad_request(text)
        await authorize(request, Operation.ALTER_CONFIGS, name)
        target = _INITIAL[str(state).upper()] if state else None
        made = await self._operations.create(name, config, target, user=await restricted_user(request))
        return json_response(made, 201, {"Location": f"/connectors/{quote(name, safe='')}"})

    async def connector(self, request: Request) -> Response:
        return json_response(self._operations.info(_name(request)))

    async def config(self, request: Request) -> Response:
        return json_response(self._operations.info(_name(request))["config"])

    async def put_config(self, request: Request) -> Response:
        name, config = _name(request), config_of(await read_body(request))
        if config.setdefault("name", name) != name:
            text = f"Connector name configuration ({config['name']}) doesn't match connector name in the URL ({name})"
            raise bad_request(text)
        is_new, made = await self._operations.put(name, config, user=await restricted_user(request))
        location = {"Location": f"/connectors/{quote(name, safe='')}"} if is_new else {}
        return json_response(made, 201 if is_new else 200, location)

    async def patch_config(self, request: Request) -> Response:
        changes = config_of(await read_body(request), with_nulls=True)
        return json_response(await self._operations.patch(_name(request), changes, user=await restricted_user(request)))

    async def compare_config(self, request: Request) -> Response:
        """Return the keys whose stored values differ from the given ones, secrets included. An Ottla extension."""
        given = config_of(await read_body(request))
        stored = self._operations.config(_name(request))
        same = {key for key in given.keys() & stored.keys() if compare_digest(ascii(given[key]), ascii(stored[key]))}
        if await restricted_user(request) not in (None, stored.get(USER)):
            same -= self._worker.access_of(stored).call(secrets_of, stored)  # another user could otherwise test guesses
        return json_response({"changed": sorted((given.keys() | stored.keys()) - same)})

    async def delete(self, request: Request) -> Response:
        await self._operations.delete(_name(request))
        return Response(status_code=204)

    async def status(self, request: Request) -> Response:
        return json_response(self._operations.status(_name(request)))

    async def _runs(self, request: Request) -> list[tuple[TaskId, TaskRun]]:
        """Return this worker's tasks that the request's user may see."""
        names = set(await visible(request, {task.connector for task in self._worker.tasks}))
        return [(task, run) for task, run in self._worker.tasks.items() if task.connector in names]

    async def progress(self, request: Request) -> Response:
        """Return the snapshot progress of this worker's tasks. An Ottla extension."""
        runs = await self._runs(request)
        return json_response(
            [{"connector": t.connector, "task": t.task} | r.progress.to_dict() for t, r in runs if r.progress]
        )

    async def metrics(self, request: Request) -> Response:
        """Return the state of this worker's tasks in Prometheus's text format. An Ottla extension."""
        runs = await self._runs(request)
        gauges: dict[str, dict[Any, float]] = {
            "failed": {task: int(run.is_failed) for task, run in runs},
            "stalled_seconds": {task: (now_ms() - (run.stalled_since_ms or now_ms())) / 1000 for task, run in runs},
        }
        lines = []
        for name, values in gauges.items():
            lines.append(f"# TYPE ottla_connect_task_{name} gauge")
            for (connector, number), value in values.items():
                labels = f'connector={json.dumps(connector, ensure_ascii=False)},task="{number}"'
                lines.append(f"ottla_connect_task_{name}{{{labels}}} {value}")
        return Response("\n".join([*lines, ""]), media_type="text/plain; version=0.0.4")

    async def converters(self, request: Request) -> Response:
        """Return the worker's converter settings, for `preview` and `replay`. An Ottla extension."""
        settings = self._worker.settings
        shown = masked(settings.converter_settings())
        provided = [key for key in shown if key in settings.written and settings.written[key] != settings.texts[key]]
        return json_response(shown | dict.fromkeys(provided, HIDDEN))

    async def access(self, request: Request) -> Response:
        """Return a connector's permissions, which `preview` and `replay` enforce. An Ottla extension."""
        access = self._worker.access_of(self._operations.config(_name(request)))
        return json_response(asdict(access))

    async def replay(self, request: Request) -> Response:
        """Replay a connector's dead letter queue. An Ottla extension."""
        name = _name(request)
        config = self._operations.config(name)
        if name in self._replaying:
            raise RestError(409, f"The dead letters of {name} are being replayed already.")
        self._replaying.add(name)
        try:
            outcome = await self._worker.replay(name, config)
        except Exception as error:
            outcome = {"status": 400 if isinstance(error, ValueError) else 500, "error": str(error)}
        finally:
            self._replaying.discard(name)
        if "error" in outcome:
            raise RestError(outcome["status"], without_provided(outcome["error"], self._worker.provided(name)))
        return json_response({key: count for key, count in outcome.items() if count or key != "skipped"})

    async def tasks(self, request: Request) -> Response:
        return json_response(self._operations.tasks(_name(request)))

    async def task_status(self, request: Request) -> Response:
        return json_response(self._operations.task_status(_name(request), _number(request)))

    async def restart_task(self, request: Request) -> Response:
        await self._operations.restart_task(_name(request), _number(request))
        return Response(status_code=204)

    async def restart(self, request: Request) -> Response:
        found = await self._operations.restart(
            _name(request), include_tasks=flag(request, "includeTasks"), only_failed=flag(request, "onlyFailed")
        )
        return Response(status_code=204) if found is None else json_response(found, 202)

    async def pause(self, request: Request) -> Response:
        await self._operations.set_target(_name(request), TargetState.PAUSED)
        return Response(status_code=202)

    async def resume(self, request: Request) -> Response:
        await self._operations.set_target(_name(request), TargetState.STARTED)
        return Response(status_code=202)

    async def stop(self, request: Request) -> Response:
        await self._operations.set_target(_name(request), TargetState.STOPPED)
        return Response(status_code=204)

    async def topics(self, request: Request) -> Response:
        return json_response(await self._operations.topics(_name(request)))

    async def reset_topics(self, request: Request) -> Response:
        await self._operations.reset_topics(_name(request))
        return Response(status_code=202)

    async def offsets(self, request: Request) -> Response:
        return json_response(await self._operations.offsets(_name(request)))

    async def alter_offsets(self, request: Request) -> Response:
        body = await read_body(request)
        offsets = body.get("offsets") if isinstance(body, dict) else None
        if not offsets:
            raise bad_request("Partitions / offsets need to be provided for an alter offsets request")
        pairs = []
        for part in offsets if isinstance(offsets, list) else [offsets]:
            partition, offset = (part.get("partition"), part.get("offset")) if isinstance(part, dict) else (None, None)
            if not isinstance(partition, dict) or not isinstance(offset, dict | None):
                raise bad_request('offsets are a list of {"partition": {...}, "offset": {...}}')
            pairs.append((partition, offset))
        return json_response({"message": await self._operations.alter_offsets(_name(request), pairs)})

    async def reset_offsets(self, request: Request) -> Response:
        return json_response({"message": await self._operations.reset_offsets(_name(request))})

    # plugins

    async def plugins(self, request: Request) -> Response:
        only = request.query_params.get("connectorsOnly", "true").lower() != "false"
        found = [p for p in plugins.plugins() if not only or p.kind in ("source", "sink")]
        return json_response([{"class": p.name, "type": p.kind, "version": p.version} for p in found])

    async def plugin_config(self, request: Request) -> Response:
        try:
            keys = plugin_keys(plugin := plugins.find(_name(request)))
            keys = [key for key in keys if key.name not in getattr(plugin.load().config_type, "unlisted", ())]
        except UnknownPlugin as error:
            raise RestError(404, f"Unknown plugin {_name(request)}: {error}") from None
        if problem := version_problem(request.query_params.get("version", ""), plugin.version):
            raise bad_request(f"Invalid version for {plugin.name}: {problem}")
        return json_response([definition(key) for key in keys])

    async def validate(self, request: Request) -> Response:
        wanted, config = _name(request), config_of(await read_body(request))
        await authorize(request, Operation.ALTER_CONFIGS, config.get("name", ""))
        check_submission(config, {}, await restricted_user(request))
        if not (class_name := config.get("connector.class")):
            raise RestError(500, "the body has no connector.class")
        try:
            plugin = plugins.find(wanted, "source", "sink")
            await _in_thread(plugin.load)
            same = wanted in (class_name, class_name.rpartition(".")[2], _short(class_name))
        except UnknownPlugin as error:
            raise bad_request(str(error)) from None
        if not same:
            raise bad_request(f"connector.class is {class_name}, and the request is for {wanted}")
        settings = self._worker.settings
        with trio.move_on_after(VALIDATION_TIMEOUT_S):
            found = await _in_thread(
                validate, plugin, config, settings.texts, is_exactly_once=settings.config.is_exactly_once
            )
            return json_response(found)
        raise RestError(500, "the validation of the connector's configuration timed out")

    # loggers

    def _logger(self, name: str) -> dict[str, Any]:
        logger = logging.getLogger(None if name == "root" else name)
        level = next((word for word, value in LEVELS.items() if value <= logger.getEffectiveLevel()), "TRACE")
        return {"level": level, "last_modified": self._modified_ms.get(name)}

    async def loggers(self, request: Request) -> Response:
        known = {"root", *self._modified_ms, *(n for n in logging.root.manager.loggerDict if n.startswith("ottla"))}
        return json_response({name: self._logger(name) for name in sorted(known)})

    async def logger(self, request: Request) -> Response:
        name = _name(request)
        if name != "root" and name not in self._modified_ms and name not in logging.root.manager.loggerDict:
            raise RestError(404, f"Logger {name} not found.")
        return json_response(self._logger(name))

    async def set_logger(self, request: Request) -> Response:
        name, body = _name(request), await read_body(request)
        level = str(body.get("level") or "").upper() if isinstance(body, dict) else ""
        if not level:
            raise bad_request("Desired 'level' parameter was not specified in request.")
        if level not in LEVELS:
            raise RestError(404, f"invalid log level '{level}'.")
        if request.query_params.get("scope", "").lower() == "cluster":
            await self._worker.storage.write_configs([logger_record(name, level)])
            return Response(status_code=204)
        changed = [] if self._logger(name)["level"] == level and name in self._modified_ms else [name]
        if changed:
            self._modified_ms[name] = time.time_ns() // 1_000_000
            await self._worker.set_level(name, level)
        return json_response(changed)


def _short(class_name: str) -> str:
    return class_name.rpartition(".")[2].removesuffix("Connector")


async def _in_thread(function: Callable[..., Any], *arguments: Any, **named: Any) -> Any:
    return await trio.to_thread.run_sync(lambda: function(*arguments, **named), abandon_on_cancel=True)


class _Forwarding:
    """Forwarding of write requests to the leader, and of task restarts to the task's owner."""

    def __init__(self, worker: Worker, credentials: Credentials) -> None:
        self._worker, self._credentials = worker, credentials

    def _url(self, request: Request) -> str | None:
        """Return the URL of the worker to forward to, or None. Raise `RestError` during a rebalance."""
        worker, path = self._worker, request.url.path
        if worker.is_standalone or request.method in ("GET", "HEAD") or not path.startswith("/connectors"):
            return None
        if request.query_params.get("forward", "").lower() == "false":
            return None
        if worker.members is None:
            raise RestError(409, "The group of workers is changing (rebalance): retry the request")
        whose = worker.members.leader
        if "task" in request.path_params:
            task = TaskId(_name(request), _number(request))
            status = worker.storage.statuses.tasks.get(task)
            whose = status.worker_id if status is not None else whose
        return worker.members.urls.get(whose) if whose != worker.worker_id else None

    def _is_worker(self, url: str) -> bool:
        """Return whether a status names this address. Joining the group needs only Read, which many users have."""
        statuses, address = self._worker.storage.statuses, url.partition("://")[2]
        return any(one.worker_id == address for one in (*statuses.connectors.values(), *statuses.tasks.values()))

    async def __call__(self, request: Request) -> Response | None:
        """Forward the request and return the response, or return None if this worker handles it."""
        url = self._url(request)
        if url is None:
            return None
        if "Authorization" in request.headers and not self._is_worker(url):
            await self._worker.storage.catch_up()
            return None
        if request.scope.get("auth") is not None and not is_confidential(url):
            raise RestError(500, f"the login is not forwarded to {url} without TLS: advertise an HTTPS listener there")
        query = "&".join(part for part in (request.url.query, "forward=false") if part)
        # As in Kafka, the other worker checks the caller's own login.
        headers = {name: request.headers[name] for name in ("Content-Type", "Authorization") if name in request.headers}
        target = f"{url}{request.scope['path']}?{query}"
        body = await request.body()
        response: Response = await _in_thread(_forward, self._credentials, request.method, target, headers, body)
        with suppress(KafkaError):
            await self._worker.storage.catch_up()  # read-your-writes for the client's next request
        return response


def _forward(credentials: Credentials, method: str, url: str, headers: Mapping[str, str], body: bytes) -> Response:
    """Send a request to another worker, and return its response. Blocking."""
    try:
        found = credentials.request(
            method, url, timeout_s=FORWARD_TIMEOUT_S, direct=True, headers=headers, content=body
        )
    except OSError as error:
        raise RestError(409, f"the leader of the workers does not respond (rebalance): {error}") from error
    location = {"Location": found.headers["Location"]} if "Location" in found.headers else None
    return Response(found.content, found.status_code, location, "application/json" if found.content else None)


def route_table(pages: Pages) -> dict[str, dict[str, Handler]]:
    """Return the handlers by path and method."""
    one = "/connectors/{name}"
    return {
        "/": {"GET": pages.root},
        "/health": {"GET": pages.health},
        "/connectors": {"GET": pages.connectors, "POST": pages.create},
        one: {"GET": pages.connector, "DELETE": pages.delete},
        one + "/config": {"GET": pages.config, "PUT": pages.put_config, "PATCH": pages.patch_config},
        one + "/config/compare": {"POST": pages.compare_config},
        one + "/status": {"GET": pages.status},
        one + "/tasks": {"GET": pages.tasks},
        one + "/tasks/{task}/status": {"GET": pages.task_status},
        one + "/tasks/{task}/restart": {"POST": pages.restart_task},
        one + "/restart": {"POST": pages.restart},
        one + "/replay": {"POST": pages.replay},
        one + "/access": {"GET": pages.access},
        one + "/pause": {"PUT": pages.pause},
        one + "/resume": {"PUT": pages.resume},
        one + "/stop": {"PUT": pages.stop},
        one + "/topics": {"GET": pages.topics},
        one + "/topics/reset": {"PUT": pages.reset_topics},
        one + "/offsets": {"GET": pages.offsets, "PATCH": pages.alter_offsets, "DELETE": pages.reset_offsets},
        "/converters": {"GET": pages.converters},
        "/metrics": {"GET": pages.metrics},
        "/progress": {"GET": pages.progress},
        "/connector-plugins": {"GET": pages.plugins},
        "/connector-plugins/{name}/config": {"GET": pages.plugin_config},
        "/connector-plugins/{name}/config/validate": {"PUT": pages.validate},
        "/admin/loggers": {"GET": pages.loggers},
        "/admin/loggers/{name}": {"GET": pages.logger, "PUT": pages.set_logger},
    }


def _routes(pages: Pages, forwarding: _Forwarding) -> list[Route]:
    async def serve(need: Need | Operation, handler: Handler, request: Request) -> Response:
        await authorize(request, need, _name(request) if isinstance(need, Operation) else "")
        return await forwarding(request) or await handler(request)

    return routes(
        {
            path: {m: partial(serve, NEEDS.get((m, path), Need.ADMINISTRATOR), one) for m, one in methods.items()}
            for path, methods in route_table(pages).items()
        }
    )


async def _on_denial(request: Request, error: Exception) -> Response:
    return json_response({"error_code": 403, "message": str(error)}, 403)


async def _on_login_error(request: Request, error: Exception) -> Response:
    return login_failure(error)


async def _on_rest_error(request: Request, error: Exception) -> Response:
    assert isinstance(error, RestError)
    return json_response({"error_code": error.status, "message": error.message}, error.status)


async def _on_kafka_error(request: Request, error: Exception) -> Response:
    return json_response({"error_code": 500, "message": f"the worker cannot reach its topics: {error}"}, 500)


async def _on_failure(request: Request, error: Exception) -> Response:
    return json_response({"error_code": 500, "message": f"{type(error).__name__}: {error}"}, 500)


async def _on_http_error(request: Request, error: Exception) -> Response:
    assert isinstance(error, HTTPException)
    text = f"HTTP {error.status_code} {error.detail}"
    return json_response({"error_code": error.status_code, "message": text}, error.status_code)


def application(worker: Worker, operations: Operations, cluster_id: str, credentials: Credentials) -> ASGIApp:
    """Create the REST API of a worker that has read its topics. It forwards requests with `credentials`."""
    made = Starlette(
        routes=_routes(Pages(worker, operations, cluster_id), _Forwarding(worker, credentials)),
        exception_handlers={
            RestError: _on_rest_error,
            Denied: _on_denial,
            AuthenticationFailed: _on_login_error,
            AuthenticationUnavailable: _on_login_error,
            KafkaError: _on_kafka_error,
            HTTPException: _on_http_error,
            Exception: _on_failure,
        },
    )
    return KeepEncodedPaths(made)
