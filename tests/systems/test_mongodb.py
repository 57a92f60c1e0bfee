"""The MongoDB source against a real replica set."""

from __future__ import annotations

import itertools
import json
from base64 import b64encode
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from bson import DatetimeMS, Decimal128, Int64, ObjectId, encode

from ottla.connect.api import ConfigError, ConnectError
from ottla.connect.pipeline import Transforms
from tests.systems.databases import MongoDb
from tests.systems.pipes import Pipe, Source, connector, folded
from tests.systems.servers import wait_until

pytestmark = pytest.mark.systems


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MongoDb]:
    with MongoDb(tmp_path_factory.mktemp("mongodb"), "--oplogSize=1", "--syncdelay=2") as server:
        yield server


@pytest.fixture
def shop(server: MongoDb) -> Iterator[Any]:
    with server.connect() as client:
        client.drop_database("shop")
        yield client.shop


def settings(server: MongoDb) -> dict[str, Any]:
    return {
        "connector_class": "MongoDb",
        "mongodb_connection_string": server.url,
        "topic_prefix": "db",
        "collection_include_list": "shop.carts",
    }


def test_through_kills(tmp_path: Path, server: MongoDb, shop: Any) -> None:
    shop.carts.insert_many({"_id": n, "n": 0} for n in range(1000))
    numbers, changes = itertools.count(), []

    def write() -> None:
        for n in itertools.islice(numbers, 10):
            shop.carts.insert_one({"_id": 1000 + n})
            shop.carts.update_one({"_id": n}, {"$inc": {"n": 1}})
            shop.carts.delete_one({"_id": 999 - n})
            changes.extend([("c", 1000 + n), ("u", n), ("d", 999 - n)])

    def seen() -> list[tuple[str, int]]:
        return [(value["op"], int(key["id"])) for key, value in pipe.records if value]

    with Pipe(tmp_path, "db.shop.carts", source=settings(server) | {"max_batch_size": 10}) as pipe:
        pipe.through_kills(write, lambda: changes[-1] in seen(), server)
    assert [change for change in seen() if change[0] != "r"] == changes
    assert len(set(seen())) == len(seen())
    assert {int(k): json.loads(v) for k, v in folded(pipe.records).items()} == {d["_id"]: d for d in shop.carts.find()}


def test_a_snapshot_continues_across_ids_of_several_types(server: MongoDb, shop: Any) -> None:
    ids = [None, 1, 2.5, "a", {"x": 1}, ObjectId(), True]
    shop.carts.insert_many({"_id": id_, "n": n} for n, id_ in enumerate(ids))
    source = Source(settings(server), max_batch_size=1)
    for n in range(len(ids)):
        with source:
            assert [json.loads(value["after"])["n"] for value in source.values(1)] == [n]


def read_changes(source: Source, count: int) -> list[tuple[Any, ...]]:
    """Return the collection, `source.snapshot` and the document's values of at least `count` changes, but no signal."""
    found: list[tuple[Any, ...]] = []
    while len(found) < count:
        values = [r.value for r in source.records(1) if r.value and r.value["source"]["collection"] != "signals"]
        found += [
            (v["source"]["collection"], v["source"]["snapshot"], *json.loads(v["after"]).values()) for v in values
        ]
    return found


def test_incremental_snapshots_by_signal(server: MongoDb, shop: Any) -> None:
    def signal(kind: str, condition: Any = None) -> None:
        conditions = [{"data-collection": "shop.carts", "filter": condition}]
        shop.signals.insert_one(
            {"type": kind, "data": {"data-collections": ["shop.carts"], "additional-conditions": conditions}}
        )

    shop.carts.insert_many({"_id": id_, "n": 0} for id_ in (0, 1, 2, 3, "a", "b"))
    more = {"snapshot_mode": "no_data", "incremental_snapshot_chunk_size": 2}
    with (source := Source(settings(server), signal_data_collection="shop.signals", **more)):
        shop.signals.insert_one({"type": "execute-snapshot", "data": "["})
        for condition in ("{", {"$unknown": 1}, {"_id": {"$oid": "x"}}, '{"_id": {"$ne": 0}}'):
            signal("execute-snapshot", condition)
        assert read_changes(source, 2) == [("carts", "incremental", 1, 0), ("carts", "incremental", 2, 0)]
    shop.carts.update_one({"_id": 3}, {"$set": {"n": 1}})
    with source:
        assert read_changes(source, 4) == [
            ("carts", None, 3, 1),
            *(("carts", "incremental", *row) for row in ((3, 1), ("a", 0), ("b", 0))),
        ]
        for kind in ("pause-snapshot", "execute-snapshot"):
            signal(kind)
        shop.carts.insert_one({"_id": -1})
        assert read_changes(source, 1) == [("carts", None, -1)]
        signal("resume-snapshot")
        assert [change[2] for change in read_changes(source, 7)] == [-1, 0, 1, 2, 3, "a", "b"]


def test_collections_that_are_added_or_renamed(server: MongoDb, shop: Any, caplog: pytest.LogCaptureFixture) -> None:
    shop.carts.insert_many({"_id": n} for n in range(3))
    for name in ("later", "old"):
        shop[name].insert_one({"_id": name})
    source = Source(settings(server), collection_include_list="shop.carts,shop.old,shop.a", max_batch_size=1)
    with source:
        found = read_changes(source, 1)
        shop.old.rename("a")
        assert (found + read_changes(source, 3))[3:] == [("a", "incremental", "old")]
        shop.carts.insert_one({"_id": 3})
        read_changes(source, 1)
    assert "shop.a in collection.include.list matches no" in caplog.text
    source.settings["collection_include_list"] += ",shop.later"
    with source:
        assert read_changes(source, 1) == [("later", "incremental", "later")]


def test_transaction_metadata_survives_a_restart(server: MongoDb, shop: Any) -> None:
    """The last transaction gets its END record although no event follows."""
    shop.create_collection("carts")
    with Source(settings(server), provide_transaction_metadata=True, max_batch_size=1) as source:
        source.poll()
    with shop.client.start_session() as session, session.start_transaction():
        shop.carts.insert_many(({"_id": n} for n in range(3)), session=session)
    values: list[Any] = []
    while len(values) < 5:
        with source:
            values += source.values(1)
    begin, *changes, end = values
    assert (begin["status"], end["status"], end["event_count"], end["ts_ms"]) == ("BEGIN", "END", 3, begin["ts_ms"])
    assert [change["transaction"]["total_order"] for change in changes] == [1, 2, 3]
    assert {begin["id"], end["id"]} == {change["transaction"]["id"] for change in changes}


def test_documents_are_unwrapped(server: MongoDb, shop: Any) -> None:
    id_, unwrap = ObjectId(), Transforms({"transforms": "a", "transforms.a.type": "ExtractNewDocumentState"})
    with Source(settings(server), snapshot_mode="no_data", capture_target="shop") as source:
        shop.other.insert_one({})
        shop.client.drop_database("shop")  # ends the change stream
        shop.carts.insert_one(
            {"_id": id_, "n": Int64(5), "at": DatetimeMS(2**60), "sum": Decimal128("1.10"), "b": b"1"}
        )
        shop.carts.delete_one({})
        created, deleted, tombstone = map(unwrap.apply, source.records(3))
    assert created.value == {"_id": str(id_), "n": 5, "at": 2**60, "sum": "1.10", "b": b"1"}
    assert (deleted.key, deleted.value, tombstone) == ({"id": str(id_)}, None, None)


def test_a_truncated_oplog(server: MongoDb, shop: Any) -> None:
    with Source(settings(server)) as source:
        source.poll()
    shop.carts.insert_one({"_id": 1})
    written = shop.command("ping")["operationTime"]

    def is_truncated() -> bool:
        shop.other.insert_one({"filling": "x" * 200_000})
        return bool(shop.client.local["oplog.rs"].find_one()["ts"] > written)

    wait_until(is_truncated, lambda: "the oplog is whole")
    with pytest.raises(ConnectError, match=r"snapshot\.mode=when_needed"), source:
        source.poll()
    source.settings["snapshot_mode"] = "when_needed"
    with source:
        assert [value["op"] for value in source.values(1)] == ["r"]


def test_bad_settings(tmp_path: Path) -> None:
    with MongoDb(tmp_path, "--auth", replica_set=False) as server:
        with server.connect() as client:
            client.admin.command("createUser", "root", pwd="secret", roles=["root"])
        for more, remedy in (
            ({}, "readAnyDatabase"),
            ({"mongodb_user": "root", "mongodb_password": "wrong"}, "mongodb.password"),
            ({"mongodb_user": "root", "mongodb_password": "secret"}, "--replSet"),
            ({"mongodb_connection_string": "mongo://127.0.0.1"}, "must look like"),
        ):
            with pytest.raises(ConfigError, match=remedy):
                connector(settings(server), **more).validate()
    with pytest.raises(ConnectError, match=r"mongodb\.connection\.string"):
        connector(settings(server), mongodb_server_selection_timeout_ms=100).validate()


def test_large_events(server: MongoDb, shop: Any) -> None:
    """An update event has the new value twice, and MongoDB limits an event to 16 MB."""
    shop.client.admin.command("replSetResizeOplog", minRetentionHours=1)  # the events exceed the oplog's size
    with Source(settings(server), snapshot_mode="no_data") as source:
        for collection in (shop.other, shop.carts):
            collection.insert_one({"_id": 1})
            collection.update_one({}, {"$set": {"large": "x" * 9_000_000}})
        _, updated = (record.value for record in source.records(2))
    shop.client.admin.command("replSetResizeOplog", minRetentionHours=0)
    assert len(updated["after"]) > len(updated["updateDescription"]["updatedFields"]) > 9_000_000


@pytest.mark.parametrize("has_token", [True, False])
def test_an_offset_of_debezium(server: MongoDb, shop: Any, has_token: bool) -> None:
    with shop.watch() as stream:
        shop.carts.insert_one({"_id": 1})
        event = stream.next()
    shop.carts.insert_one({"_id": 2})
    offset = {"sec": event["clusterTime"].time, "ord": event["clusterTime"].inc + (not has_token)}
    if has_token:
        offset["resume_token"] = b64encode(encode(event["_id"])).decode()
    source = Source(settings(server))
    source.context.on_offsets([({"server_id": "db"}, offset)])
    with source:
        assert [record.key for record in source.records(1)] == [{"id": "2"}]


@pytest.mark.parametrize("more", [{}, {"capture_target": "shop"}])
def test_the_collection_of_the_last_event_is_removed_from_the_list(server: MongoDb, shop: Any, more: Any) -> None:
    """The server resumes after an event only if the stream's filter lets that event pass."""
    with Source(settings(server), collection_include_list="shop.carts,shop.old", max_batch_size=1, **more) as source:
        source.poll()
        shop.old.insert_one({"_id": 1})
        source.records(1)
    shop.carts.insert_one({"_id": 2})
    source.settings["collection_include_list"] = "shop.carts"
    with source:
        assert read_changes(source, 1) == [("carts", None, 2)]


def test_a_restart_after_the_watched_database_was_dropped(server: MongoDb, shop: Any) -> None:
    shop.carts.insert_one({"_id": 0})
    source = Source(settings(server), snapshot_mode="no_data", capture_target="shop")
    for n in range(1, 3):
        with source:
            shop.client.drop_database("shop")
            for _ in range(n):
                source.poll()
            source.context.on_offsets([({"server_id": "db"}, source.task.offset)])
        shop.carts.insert_one({"_id": n})
        with source:
            assert read_changes(source, 1) == [("carts", None, n)]
