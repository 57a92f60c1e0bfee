"""The Redis streams source, with the settings and records of Redis's own connector. Requires `ottla[redis]`."""

from __future__ import annotations

import logging
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from inspect import signature
from typing import Annotated, Any, ClassVar, Final

import redis

from ottla._auth.tls import UNWANTED_CHECKS
from ottla.connect.api import (
    BYTES,
    STRING,
    ConfigError,
    ConnectError,
    Connector,
    RetriableError,
    Secret,
    Setting,
    SourceRecord,
    SourceTask,
    map_of,
    struct,
)
from ottla.connect.connectors.changes.envelope import topic_name
from ottla.connect.connectors.redis.position import Position, Stream, advance, beginning, checksum_of, loss
from ottla.connect.paths import url_paths
from ottla.connect.settings import other_tls_keys

log = logging.getLogger("ottla.connect.redis")

_UNAVAILABLE: Final = re.compile(r"Link with MASTER is down|Redis is busy|Redis is loading")


def _check_start(text: str) -> str | None:
    return None if re.fullmatch(r"\$|\d+-\d+", text) else "Expected an id such as 0-0, or $"


@dataclass(frozen=True, kw_only=True)
class RedisConfig:
    rejected_keys = (other_tls_keys("redis", "use redis.tls, or rediss:// in redis.uri"),)
    unsupported: ClassVar[Mapping[str, tuple[str, ...]]] = {
        "redis.cacert": (),
        "redis.cluster": ("false",),
        "redis.insecure": ("false",),
        "redis.key.cert": (),
        "redis.key.file": (),
        "redis.stream.consumer.group": (),
        "redis.stream.delivery": ("at-least-once",),
    }

    redis_uri: Annotated[Secret, Setting("redis://HOST:PORT/DATABASE, or rediss:// for TLS.", paths=url_paths)]
    redis_tls: Annotated[bool, Setting("Use TLS even if redis.uri begins with redis://.")] = False
    redis_username: Annotated[str | None, Setting("A user with read access to the streams.")] = None
    redis_password: Annotated[Secret | None, Setting("The password.")] = None
    redis_stream_name: Annotated[tuple[str, ...], Setting("The streams to read. They are divided among the tasks.")]
    redis_stream_offset: Annotated[str, Setting("The id to start after, or $ for the end.", check=_check_start)] = "0-0"
    topic: Annotated[str, Setting("The topic to write to; ${stream} is the stream's name.")] = "${stream}"
    batch_size: Annotated[int, Setting("Maximum number of entries per stream and poll.", minimum=1)] = 500
    body_format: Annotated[str, Setting("The type of the entries' values.", choices=("string", "bytes"))] = "string"
    on_data_loss: Annotated[str, Setting("What to do when unread entries were trimmed.", choices=("fail", "warn"))] = (
        "fail"
    )


@contextmanager
def _explained() -> Iterator[None]:
    try:
        yield
    except redis.AuthenticationError as error:
        raise ConfigError("redis.password", f"Redis rejected redis.username and redis.password: {error}") from error
    except redis.exceptions.NoPermissionError as error:
        grant = "ACL SETUSER NAME ~STREAM +xread +xrange +xinfo +multi +exec"
        raise ConfigError("redis.username", f"redis.username needs {grant}: {error}") from error
    except redis.RedisError as error:
        is_down = isinstance(error, redis.ConnectionError | redis.TimeoutError) or _UNAVAILABLE.search(str(error))
        kind = RetriableError if is_down else ConnectError
        raise kind(f"The Redis at redis.uri cannot be read: {error}") from error


def _tls_options() -> dict[str, Any]:
    """Return the driver's keywords for TLS. The options of the URI take precedence."""
    options: dict[str, Any] = {"ssl_check_hostname": True}  # before redis-py 6, this is not the default
    # Before redis-py 7, Python's checks cannot be relaxed. kombu and Superset require such a version.
    if "ssl_exclude_verify_flags" in signature(redis.SSLConnection).parameters:
        options["ssl_exclude_verify_flags"] = [UNWANTED_CHECKS]
    return options


def _connect(config: RedisConfig) -> Any:
    password = config.redis_password and config.redis_password.reveal()
    uri = config.redis_uri.reveal()
    if config.redis_tls:
        uri = re.sub(r"^redis://", "rediss://", uri)
    tls = _tls_options() if uri.startswith("rediss://") else {}
    try:
        return redis.Redis.from_url(
            uri, username=config.redis_username, password=password, socket_timeout=30, protocol=2, **tls
        )
    except ValueError:  # the driver's message may quote the password
        raise ConfigError("redis.uri", "redis.uri must look like redis://HOST:PORT/DATABASE") from None


def _read(client: Any, name: str, first: str, count: int) -> tuple[Stream, list[Any]]:
    """Return the state of a stream and its entries from the id `first`, read atomically."""
    try:
        info, entries = client.pipeline().xinfo_stream(name).xrange(name, first, count=count).execute(False)
    except redis.exceptions.OutOfMemoryError:
        # A full server rejects transactions, but also writes. Reading the state last reveals a concurrent trim.
        entries = client.xrange(name, first, count=count)
        (info,) = client.pipeline(transaction=False).xinfo_stream(name).execute(False)
        if isinstance(info, Exception) and "no such key" not in str(info):
            raise info from None
    if isinstance(entries, Exception):
        raise ConfigError("redis.stream.name", f"{name} in redis.stream.name is not a stream: {entries}")
    if isinstance(info, Exception):
        return Stream(), []
    if "entries-added" not in info:
        raise ConfigError("redis.uri", "redis.uri must name Redis 7 or later: older servers hide trimmed entries")
    first_id = info["first-entry"][0].decode() if info["length"] else None
    last_id, deleted_id = info["last-generated-id"].decode(), info["max-deleted-entry-id"].decode()
    return Stream(info["entries-added"], info["length"], first_id, last_id, deleted_id), entries


def _text(data: bytes) -> str | bytes:
    """Decode UTF-8. Invalid data stays bytes, so the converter rejects the record and `errors.tolerance` applies."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        return data


class RedisTask(SourceTask[RedisConfig]):
    """A task that reads without a consumer group. Its only state is the `Position` in each stream."""

    def start(self) -> None:
        self._client = _connect(self.config)
        body = map_of(STRING, STRING if self.config.body_format == "string" else BYTES)
        self._schema = struct(
            {"id": STRING, "body": body, "stream": STRING}, name="com.redis.kafka.connect.stream.Value"
        )
        self._positions: dict[str, Position] = {}
        for name in self.config.redis_stream_name:
            with _explained():
                stream, _ = _read(self._client, name, "0-0", 1)
            offset = self.context.offset({"stream": name})
            if "entries" not in offset:
                offset = beginning(stream, offset.get("id", self.config.redis_stream_offset))._asdict()
                self.context.begin_at({"stream": name}, offset)
            self._positions[name] = Position(offset["id"], offset["entries"], offset.get("checksum"))

    def poll(self) -> list[SourceRecord]:
        with _explained():
            self._client.xread({name: at.id for name, at in self._positions.items()}, count=1, block=500)
            # Read all streams before advancing any position, because a poll that fails is retried.
            count = self.config.batch_size + 1
            found = {name: _read(self._client, name, at.id, count) for name, at in self._positions.items()}
        return [record for name, (stream, entries) in found.items() for record in self._next(name, stream, entries)]

    def _next(self, name: str, stream: Stream, entries: list[Any]) -> Iterator[SourceRecord]:
        config, position = self.config, self._positions[name]
        checksum = checksum_of(entries.pop(0)[1]) if entries and entries[0][0].decode() == position.id else None
        if lost := loss(position, stream, checksum):
            if config.on_data_loss == "fail":
                raise ConnectError(
                    f"Stream {name}: {lost}. Set on.data.loss=warn to continue with the remaining entries."
                )
            log.warning("stream %s: %s", name, lost)
            position, entries = beginning(stream, "0-0"), []
        topic, partition = topic_name(config.topic.replace("${stream}", name)), {"stream": name}
        for entry_id, fields in entries[: config.batch_size]:
            position = advance(position, entry_id.decode(), stream, checksum_of(fields))
            body = {_text(k): _text(v) if config.body_format == "string" else v for k, v in fields.items()}
            yield SourceRecord(
                topic=topic,
                key=position.id,
                key_schema=STRING,
                value={"id": position.id, "body": body, "stream": name},
                value_schema=self._schema,
                source_partition=partition,
                source_offset=position._asdict(),
            )
        self._positions[name] = position

    def stop(self) -> None:
        if hasattr(self, "_client"):
            self._client.close()


class RedisStreamSource(Connector[RedisConfig]):
    """Reads the entries of Redis streams."""

    config_type = RedisConfig
    task_type = RedisTask
    exactly_once = True

    def validate(self) -> None:
        with _explained(), _connect(self.config) as client:
            for name in self.config.redis_stream_name:
                _read(client, name, "0-0", 1)

    def task_configs(self, tasks_max: int) -> Sequence[Mapping[str, str]]:
        names = self.config.redis_stream_name
        return [{"redis.stream.name": ",".join(names[task::tasks_max])} for task in range(min(tasks_max, len(names)))]
