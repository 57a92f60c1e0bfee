"""The Redis source against a real server."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from redis import SSLConnection

from ottla.connect.api import ConfigError, ConnectError, DataError
from ottla.connect.connectors.redis import _connect
from ottla.connect.settings import InvalidConfig
from tests.systems.databases import Redis
from tests.systems.pipes import Pipe, Source, connector

pytestmark = [pytest.mark.systems, pytest.mark.light]


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Redis]:
    with Redis(tmp_path / "redis") as server:
        yield server


def settings(server: Redis) -> dict[str, Any]:
    return {"connector_class": "RedisStreamSource", "redis_uri": server.url, "redis_stream_name": "shop:clicks"}


def add(server: Redis, count: int, value: bytes = b"home") -> list[str]:
    return [server.execute("XADD", "shop:clicks", "*", "page", value).decode() for _ in range(count)]


def test_through_kills(tmp_path: Path, server: Redis) -> None:
    ids = add(server, 50)
    with Pipe(tmp_path, "shop_clicks", source=settings(server) | {"batch_size": 2}) as pipe:
        pipe.through_kills(lambda: ids.extend(add(server, 20)), lambda: len(pipe.records) >= len(ids), server)
    assert pipe.records == [(id_, {"id": id_, "stream": "shop:clicks", "body": {"page": "home"}}) for id_ in ids]


def test_trimming_is_an_error_only_for_unread_entries(server: Redis) -> None:
    add(server, 3)
    with Source(settings(server), redis_stream_offset="$") as source:
        pass
    ids = add(server, 2)
    server.execute("XTRIM", "shop:clicks", "MAXLEN", 2)
    with source:
        assert [value["id"] for value in source.values(2)] == ids
    ids = add(server, 5)
    server.execute("XTRIM", "shop:clicks", "MAXLEN", 1)
    with pytest.raises(ConnectError, match=r"4 entries .* on\.data\.loss=warn"), source:
        source.poll()
    source.settings["on_data_loss"] = "warn"
    with source:
        assert [value["id"] for value in source.values(1)] == ids[-1:]


def test_binary_values_and_a_deleted_stream(server: Redis) -> None:
    add(server, 1, b"\xff")
    with Source(settings(server)) as source, pytest.raises(DataError, match="body"):
        source.values(1)
    with Source(settings(server), body_format="bytes") as source:
        assert source.values(1)[0]["body"] == {"page": "/w=="}
        server.execute("DEL", "shop:clicks")
        with pytest.raises(ConnectError, match="deleted"):
            source.poll()


def test_bad_settings(server: Redis) -> None:
    server.execute("SET", "text", "1")
    server.execute("ACL", "SETUSER", "reader", "on", ">secret", "+multi", "+exec")
    reader = {"redis_username": "reader", "redis_password": "secret"}
    for more, remedy in (
        ({"redis_stream_name": "text"}, "not a stream"),
        ({"redis_uri": "localhost"}, "must look like"),
        (reader | {"redis_password": "wrong"}, "redis.password"),
        (reader, "ACL SETUSER"),
    ):
        with pytest.raises(ConfigError, match=remedy):
            connector(settings(server), **more).validate()
    with pytest.raises(InvalidConfig, match=r"redis\.cluster is not supported"):
        connector(settings(server), redis_cluster=True)
    assert (
        _connect(connector(settings(server), redis_tls=True).config).connection_pool.connection_class is SSLConnection
    )
    server.execute("ACL", "SETUSER", "reader", "~shop:clicks", "+xread", "+xrange", "+xinfo")
    with Source(settings(server), **reader) as source:
        assert add(server, 1) == [source.values(1)[0]["id"]]
