"""The Redis source against a real server."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from redis import SSLConnection

from ottla.connect.api import ConfigError, ConnectError, DataError, RetriableError
from ottla.connect.connectors.redis import _connect
from ottla.connect.settings import InvalidConfig
from tests.systems.databases import Redis
from tests.systems.pipes import Pipe, Source, connector
from tests.systems.servers import free_port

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


@pytest.mark.parametrize("change", ["recreated", "same ids", "older copy"])
def test_a_replaced_stream_is_noticed_after_it_has_grown(server: Redis, change: str) -> None:
    def add_entries(count: int, value: str) -> None:
        for _ in range(count):
            server.execute("XADD", "shop:clicks", "1-*" if change == "same ids" else "*", "page", value)

    add_entries(2, "old")
    copy = server.execute("DUMP", "shop:clicks")
    add_entries(1, "old")
    with Source(settings(server)) as source:
        source.records(3)
    server.execute("DEL", "shop:clicks")
    if change == "older copy":
        server.execute("RESTORE", "shop:clicks", 0, copy)
    add_entries(5, "new")
    with pytest.raises(ConnectError, match="deleted or set back"), source:
        source.poll()


def test_deleting_entries_that_were_read_is_no_loss(server: Redis) -> None:
    with Source(settings(server), batch_size=2) as source:
        for deleted in (slice(0, 3), slice(2, 3), slice(1, 2)):
            ids = add(server, 3)
            assert [value["id"] for value in source.values(3)] == ids
            server.execute("XDEL", "shop:clicks", *ids[deleted])
        assert source.poll() == []


def test_a_full_server_is_read_and_an_outage_is_retried(server: Redis) -> None:
    ids = add(server, 2)
    server.execute("CONFIG", "SET", "maxmemory", 1)
    with Source(settings(server), batch_size=1, redis_stream_name="shop:clicks,missing") as source:
        assert source.values(1)[0]["id"] == ids[0]
        server.execute("CONFIG", "SET", "replica-serve-stale-data", "no")
        server.execute("REPLICAOF", "127.0.0.1", free_port())
        for _ in range(2):
            with pytest.raises(RetriableError):
                source.poll()
            server.kill()
        server.start()
        assert source.values(1)[0]["id"] == ids[1]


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
