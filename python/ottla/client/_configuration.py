"""Kafka's configuration names, as Java's clients and librdkafka have them, beside the keywords of this client."""

from __future__ import annotations

import difflib
import functools
import inspect
from collections.abc import Callable, Mapping
from types import UnionType
from typing import (
    Any,
    Concatenate,
    Final,
    Literal,
    ParamSpec,
    TypeVar,
    Union,
    Unpack,
    cast,
    get_args,
    get_origin,
    get_type_hints,
)

from ottla.client._security_settings import SECURITY

P = ParamSpec("P")
S = TypeVar("S")

INT32_MAX: Final = 2**31 - 1
_INT32_ENDINGS: Final = ("_timeout_ms", "_interval_ms", "_wait_ms", "linger_ms")
_RESETS: Final = {
    "smallest": "earliest",
    "beginning": "earliest",
    "largest": "latest",
    "end": "latest",
    "error": "none",
}
"""librdkafka's other names."""


def _flag(value: object) -> bool:
    text = str(value).lower()
    if text not in ("true", "false"):
        raise ValueError("true or false")
    return text == "true"


def _acks(value: object) -> object:
    return "all" if str(value) in ("all", "-1") else int(str(value))


def _whole(value: object) -> int:
    return int(str(value))


def _assignors(value: object) -> list[str]:
    """By librdkafka's names, or by those of Java's classes."""
    names = (name.strip().rpartition(".")[2].removesuffix("Assignor").lower() for name in str(value).split(","))
    return [name.replace("cooperativesticky", "cooperative-sticky") for name in names]


Table = Mapping[str, tuple[str, Callable[[object], object]]]
"""Kafka's name → the keyword, and how a text becomes its value. Without a keyword the value becomes several of them."""

_COMMON: Final[Table] = {
    "bootstrap.servers": ("bootstrap_servers", lambda value: value),
    "metadata.broker.list": ("bootstrap_servers", lambda value: value),
    "client.id": ("client_id", str),
    "request.timeout.ms": ("request_timeout_ms", _whole),
    **SECURITY,
}
ADMIN: Final = _COMMON
PRODUCER: Final[Table] = {
    **_COMMON,
    "key.serializer": ("key_serializer", lambda value: value),
    "value.serializer": ("value_serializer", lambda value: value),
    "message.timeout.ms": ("delivery_timeout_ms", lambda value: _whole(value) or INT32_MAX),  # 0: no limit
    "message.max.bytes": ("max_request_size", _whole),
    "message.send.max.retries": ("retries", _whole),
    "queue.buffering.max.ms": ("linger_ms", lambda value: int(float(str(value)))),
    "queue.buffering.max.kbytes": ("buffer_memory_bytes", lambda value: 1024 * _whole(value)),
    "request.required.acks": ("acks", _acks),
    "compression.codec": ("compression_type", str),
    "retries": ("retries", _whole),
    "retry.backoff.ms": ("retry_backoff_ms", _whole),
    "max.block.ms": ("max_block_ms", _whole),
    "metadata.max.age.ms": ("metadata_max_age_ms", _whole),
    "acks": ("acks", _acks),
    "enable.idempotence": ("enable_idempotence", _flag),
    "compression.type": ("compression_type", str),
    "compression.level": ("compression_level", _whole),
    "linger.ms": ("linger_ms", lambda value: int(float(str(value)))),
    "batch.size": ("batch_size", _whole),
    "buffer.memory": ("buffer_memory_bytes", _whole),
    "max.request.size": ("max_request_size", _whole),
    "delivery.timeout.ms": ("delivery_timeout_ms", _whole),
    "transactional.id": ("transactional_id", str),
    "transaction.timeout.ms": ("transaction_timeout_ms", _whole),
}
_READING: Final[Table] = {
    **_COMMON,
    "group.id": ("group_id", str),
    "key.deserializer": ("key_deserializer", lambda value: value),
    "value.deserializer": ("value_deserializer", lambda value: value),
    "max.poll.records": ("max_poll_records", _whole),
}
CONSUMER: Final[Table] = {
    **_READING,
    "metadata.max.age.ms": ("metadata_max_age_ms", _whole),
    "group.instance.id": ("group_instance_id", str),
    "group.protocol": ("group_protocol", lambda value: str(value).lower()),
    "auto.offset.reset": (
        "auto_offset_reset",
        lambda value: _RESETS.get(str(value), str(value)),
    ),
    "enable.auto.commit": ("enable_auto_commit", _flag),
    "auto.commit.interval.ms": ("auto_commit_interval_ms", _whole),
    "partition.assignment.strategy": ("assignors", _assignors),
    "group.remote.assignor": ("group_remote_assignor", str),
    "session.timeout.ms": ("session_timeout_ms", _whole),
    "heartbeat.interval.ms": ("heartbeat_interval_ms", _whole),
    "max.poll.interval.ms": ("max_poll_interval_ms", _whole),
    "fetch.max.wait.ms": ("fetch_max_wait_ms", _whole),
    "fetch.wait.max.ms": ("fetch_max_wait_ms", _whole),
    "fetch.min.bytes": ("fetch_min_bytes", _whole),
    "fetch.max.bytes": ("fetch_max_bytes", _whole),
    "max.partition.fetch.bytes": ("max_partition_fetch_bytes", _whole),
    "isolation.level": ("isolation_level", str),
    "allow.auto.create.topics": ("allow_auto_create_topics", _flag),
    "client.rack": ("client_rack", str),
}
SHARE_CONSUMER: Final[Table] = {
    **_READING,
    "share.acknowledgement.mode": ("share_acknowledgement_mode", str),
    "fetch.max.wait.ms": ("fetch_max_wait_ms", _whole),
    "fetch.min.bytes": ("fetch_min_bytes", _whole),
    "fetch.max.bytes": ("fetch_max_bytes", _whole),
    "client.rack": ("client_rack", str),
}
WITHOUT_EFFECT: Final = frozenset({"key.serializer", "value.serializer", "key.deserializer", "value.deserializer"})
"""These count only as callables: the names of Java's classes mean bytes here."""
TUNING: Final = frozenset(
    {
        *("check.crcs", "client.dns.lookup", "connections.max.idle.ms", "enable.metrics.push"),
        *("max.in.flight", "max.in.flight.requests.per.connection", "metadata.max.age.ms", "metadata.max.idle.ms"),
        *("receive.buffer.bytes", "send.buffer.bytes", "socket.keepalive.enable", "socket.nagle.disable"),
        "session.timeout.ms",
        *("reconnect.backoff.max.ms", "reconnect.backoff.ms", "retry.backoff.max.ms", "retry.backoff.ms"),
    }
)
"""A client whose table lacks one of these ignores it. None of them changes what is written or read."""


def _shown(name: str, value: object) -> str:
    """Errors end up in logs."""
    return "..." if any(word in name for word in ("password", "secret", "token", "jaas", "key_pem")) else repr(value)


def translate(config: Mapping[str, object], table: Table) -> dict[str, object]:
    """Keywords for settings by Kafka's names; texts will do. Raises ValueError that names the near miss."""
    keywords: dict[str, object] = {}
    for name, value in config.items():
        if (name in WITHOUT_EFFECT and not callable(value)) or (name in TUNING and name not in table):
            continue
        if name not in table:
            raise ValueError(f"this client has no setting {name!r}{_near(name, table)}")
        if value is None:  # as from `os.environ.get`: it must not become the text "None"
            continue
        keyword, convert = table[name]
        try:
            converted = convert(value)
            keywords |= {keyword: converted} if keyword else cast("dict[str, object]", converted)
        except ValueError as error:
            raise ValueError(f"{name}={_shown(name, value)}: {error}") from error
    return keywords


def _near(name: str, names: Mapping[str, object]) -> str:
    found = difflib.get_close_matches(name, names, n=1)
    return f": did you mean {found[0]!r}?" if found else ""


def _fits(value: object, hint: Any) -> bool:
    """Whether a value is of a type, as far as it can be told without looking into collections."""
    kind, parts = get_origin(hint), get_args(hint)
    if kind in (Union, UnionType):
        return any(_fits(value, part) for part in parts)
    if kind is Literal:
        return value in parts and not isinstance(value, bool)
    return isinstance(value, kind or hint) and not isinstance(value, bytes)


@functools.cache
def _hints(init: Callable[..., None]) -> dict[str, Any]:
    """The types of the keywords, with those of a `**settings: Unpack[...]`."""
    hints = get_type_hints(init)
    for hint in list(hints.values()):
        if get_origin(hint) is Unpack:
            hints |= get_type_hints(get_args(hint)[0])
    return hints


def _check(init: Callable[..., None], values: Mapping[str, object]) -> None:
    """Raises ValueError where a choice does not exist, TypeError where a value is of another type."""
    hints = _hints(init)
    for name, value in values.items():
        if name in hints and not _fits(value, hints[name]):
            if choices := [part for part in (hints[name], *get_args(hints[name])) if get_origin(part) is Literal]:
                raise ValueError(
                    f"{name}={_shown(name, value)}: it is one of {', '.join(map(repr, get_args(choices[0])))}"
                )
            expected = hints[name].__name__ if isinstance(hints[name], type) else hints[name]
            raise TypeError(f"{name}={_shown(name, value)}: it is of type {expected}")
        if isinstance(value, int) and value < 0 and name.endswith(("_ms", "_bytes", "_size", "_records")):
            raise ValueError(f"{name}={value}: it cannot be negative")
        if isinstance(value, int) and value > INT32_MAX and name.endswith(_INT32_ENDINGS):
            raise ValueError(f"{name}={value}: it is at most {INT32_MAX}, as in Kafka")


def accepts_config(table: Table) -> Callable[[Callable[Concatenate[S, P], None]], Callable[Concatenate[S, P], None]]:
    """For `__init__`: a mapping in place of the servers holds settings by Kafka's names, keywords go beside it.

    In both, None means that a setting is not set, so `ssl_ca_location=os.environ.get("CA")` works.
    """

    def decorate(init: Callable[Concatenate[S, P], None]) -> Callable[Concatenate[S, P], None]:
        parameters = dict(inspect.signature(init).parameters)

        @functools.wraps(init)
        def wrapper(self: S, /, *args: P.args, **kwargs: P.kwargs) -> None:
            keywords = cast(dict[str, Any], kwargs)
            if unknown := keywords.keys() - parameters.keys():
                names = _hints(init)
                for name in unknown - names.keys():
                    raise TypeError(f"{type(self).__name__} has no argument {name!r}{_near(name, names)}")
            for name in [name for name, value in keywords.items() if value is None and name != "bootstrap_servers"]:
                if name not in parameters or not _fits(None, _hints(init)[name]):
                    del keywords[name]  # not set, as in a mapping
            if args and isinstance(args[0], Mapping):
                settings = translate(args[0], table)
                if both := settings.keys() & keywords.keys():
                    raise TypeError(f"{', '.join(sorted(both))}: given twice")
                if "bootstrap_servers" not in settings:
                    raise ValueError("the configuration has no bootstrap.servers")
                _check(init, settings | keywords)
                cast(Any, init)(self, **settings, **keywords)
            else:
                _check(init, dict(zip(list(parameters)[1:], args, strict=False)) | keywords)
                init(self, *args, **kwargs)

        return wrapper

    return decorate
