"""The task of the MongoDB connector. All calls block."""

from __future__ import annotations

import json
import logging
import re
import time
from base64 import b64decode
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import islice
from typing import Any, Final

import bson
from bson import json_util
from bson.errors import BSONError
from pymongo import MongoClient, errors
from pymongo.change_stream import ChangeStream

from ottla.connect.api import ConfigError, ConnectError, Json, SourceRecord
from ottla.connect.connectors.changes.chunks import Chunk, Scan, Snapshot
from ottla.connect.connectors.changes.config import list_expression
from ottla.connect.connectors.changes.envelope import TableId
from ottla.connect.connectors.changes.signals import lists_offset, on_signal, queue_added
from ottla.connect.connectors.changes.task import (
    INITIAL_SNAPSHOT,
    LOST,
    WAIT_S,
    Batches,
    ChangesTask,
    ServerDown,
    now_ms,
)
from ottla.connect.connectors.changes.transactions import Transactions
from ottla.connect.connectors.mongodb.config import MongoDbConfig
from ottla.connect.connectors.mongodb.events import OPERATIONS, records_of, transaction_of

log = logging.getLogger("ottla.connect.mongodb")

_HISTORY_LOST: Final = (280, 286)
_NO_SNAPSHOT: Final = (239, 246)
_ADDRESS: Final = "mongodb.connection.string"
_REMEDIES: Final = {
    13: ("mongodb.user", "mongodb.user needs the role readAnyDatabase, or read on the database in capture.target"),
    18: ("mongodb.password", "MongoDB rejected mongodb.user and mongodb.password; check mongodb.authsource too"),
    47: ("capture.mode", "capture.mode needs changeStreamPreAndPostImages on the collection: set it with collMod"),
    40573: (_ADDRESS, f"{_ADDRESS} names a server without an oplog: start it with --replSet and run rs.initiate()"),
}


@contextmanager
def explained() -> Iterator[None]:
    try:
        yield
    except errors.OperationFailure as error:
        message = (error.details or {}).get("errmsg", error)
        if error.code in _REMEDIES:
            name, remedy = _REMEDIES[error.code]
            raise ConfigError(name, f"{remedy}. Server error: {message}") from error
        if error.code in _HISTORY_LOST:
            raise ConnectError(f"The oplog no longer holds this connector's position. {LOST}: {message}") from error
        raise ConnectError(f"MongoDB error: {message}") from error
    except errors.ConnectionFailure as error:
        raise ServerDown(f"No primary responds at {_ADDRESS}: {str(error).partition(', Topology')[0]}") from error


def open_client(config: MongoDbConfig) -> MongoClient[Any]:
    options: dict[str, Any] = {
        "username": config.mongodb_user,
        "password": config.mongodb_password and config.mongodb_password.reveal(),
        "authSource": config.mongodb_authsource,
        "tls": config.mongodb_ssl_enabled,
        "serverSelectionTimeoutMS": config.mongodb_server_selection_timeout_ms,
        "socketTimeoutMS": 120_000,
        "readConcernLevel": "majority",
        "datetime_conversion": "DATETIME_AUTO",  # otherwise a date after the year 9999 blocks the stream permanently
    }
    try:
        return MongoClient(config.mongodb_connection_string.reveal(), **{k: v for k, v in options.items() if v})
    except (errors.ConfigurationError, ValueError):  # the driver's message may quote the password
        raise ConfigError(_ADDRESS, f"{_ADDRESS} must look like mongodb://HOST:PORT/?replicaSet=NAME") from None


def _pipeline(config: MongoDbConfig, token: str | None) -> list[Json]:
    """Have the server drop the events of other collections, before it looks up their documents."""

    def is_captured(place: str) -> Json:
        database = f"${place}.db"
        name = {"$concat": [database, ".", {"$ifNull": [f"${place}.coll", ""]}]}
        tests: list[Json] = [{"$eq": [{"$type": database}, "string"]}]
        for value, listed, is_wanted in (
            (database, config.database_include_list, True),
            (database, config.database_exclude_list, False),
            (name, config.collection_include_list, True),
            (name, config.collection_exclude_list, False),
        ):
            if listed:
                match = {"input": value, "regex": f"^(?:{list_expression(listed)})$", "options": "i"}
                tests.append({"$eq": [{"$regexMatch": match}, is_wanted]})
        return {"$expr": {"$and": tests}}

    wanted: list[Json] = [{"operationType": "invalidate"}, is_captured("ns"), is_captured("to")]
    if config.signal_data_collection:
        database, _, collection = config.signal_data_collection.partition(".")
        wanted.append({"ns.db": database, "ns.coll": collection})
    if token:  # the server resumes only after an event that passes the filter, which may have changed since
        wanted.append({"clusterTime": bson.Timestamp(*divmod(_token_position(token), 1 << 32))})
    return [{"$match": {"$or": wanted}}]


def _position(time: bson.Timestamp) -> int:
    return time.time << 32 | time.inc


def _token_position(token: str) -> int:
    """A resume token starts with a type byte and its cluster time."""
    return int(token[2:18], 16)


def _id_text(document: Json) -> str:
    return bson.encode({"_id": document["_id"]}).hex()


def _condition_of(filters: list[Any]) -> str:
    """Join the filters of a signal, each a query document or its text in extended JSON."""
    return json_util.dumps({"$and": [json.loads(each) if isinstance(each, str) else each for each in filters]})


def _imported(offset: Json) -> Json:
    """Convert Debezium's offset, whose token is a BSON document in base64, or which has only a time."""
    if offset.get("initsync") or offset.get("snapshot"):  # Debezium did not finish its snapshot
        return {}
    token = offset.get("resume_token")
    if not token:
        return {"sec": offset["sec"], "ord": offset["ord"]}
    return {"resume_token": token if re.fullmatch("[0-9A-Fa-f]+", token) else bson.decode(b64decode(token))["_data"]}


def watch(client: MongoClient[Any], config: MongoDbConfig, offset: Json) -> ChangeStream[Any]:
    """Open the change stream after an offset, or at the current time."""
    pipeline = _pipeline(config, token := offset.get("resume_token"))
    if client.server_info()["versionArray"] >= [7]:  # an event may exceed 16 MB, since it has up to three documents
        pipeline.append({"$changeStreamSplitLargeEvent": {}})
    full = "updateLookup" if config.capture_mode_full_update_type == "lookup" else "required"
    return (client[config.capture_target] if config.capture_target else client).watch(
        pipeline,
        start_at_operation_time=bson.Timestamp(offset["sec"], max(offset["ord"], 0)) if "sec" in offset else None,
        full_document=full if "update_full" in config.capture_mode else None,
        full_document_before_change="whenAvailable" if "pre_image" in config.capture_mode else None,
        start_after={"_data": token} if token else None,
        max_await_time_ms=100,
    )


class MongoDbTask(ChangesTask[MongoDbConfig]):
    """The task of the MongoDB source.

    The offset has `resume_token`. During the snapshot, `snapshot` and `snapshot_key` are the last collection and `_id`
    read. `snapshot_end` is the cluster time at which it ended. `LogTask` describes the other entries.
    """

    explained = staticmethod(explained)

    def connect(self, offset: Json) -> Json:
        self._client = self.resources.enter_context(open_client(self.config))
        offset = _imported(offset) if "sec" in offset else offset
        try:
            with watch(self._client, self.config, offset) as stream:
                stream.try_next()  # the first read detects a lost position and guarantees a resume token
                token: Any = stream.resume_token
        except errors.OperationFailure as error:
            if not offset or error.code not in _HISTORY_LOST or self.config.snapshot_mode != "when_needed":
                raise
            log.warning("the oplog no longer holds the position: reading all documents again")
            return self.connect({})
        initial = INITIAL_SNAPSHOT if offset.get("snapshot") else ()
        self._chunks = Snapshot((), {name: value for name, value in offset.items() if name not in initial})
        queue_added(self.config, self._chunks, offset, self._collections())
        self._lists = lists_offset(self.config)
        self._reached = 0
        """The cluster time up to which all events have been read."""
        start = offset or {"resume_token": token["_data"], "snapshot": self.config.takes_snapshot}
        return {name: value for name, value in start.items() if name != "lists"} | {
            **self._chunks.offset,
            **self._lists,
        }

    def _collections(self) -> list[TableId]:
        config, client = self.config, self._client
        databases = [config.capture_target] if config.capture_target else client.list_database_names()
        found = (
            TableId(database, name)
            for database in filter(config.wants_database, databases)
            for name in client[database].list_collection_names(filter={"type": "collection"})
        )
        return list(filter(config.wants, found))

    def snapshot(self) -> Batches:
        client, left = self._client, self.tables_left(self._collections())
        self.rows_expected = sum(client[database][name].estimated_document_count() for database, name in left)
        with client.start_session(causal_consistency=True) as session:
            client.admin.command("ping", session=session)  # later reads include every write before the resume token
            for found, last in left.items():
                collection = client[found.database][found.table]
                with collection.find(session=session).hint([("_id", 1)]).sort("_id") as cursor:
                    if last:  # `$gt` would match only ids of the same BSON type
                        cursor.min(list(bson.decode(bytes.fromhex(last), client.codec_options).items()))
                    while documents := list(islice(cursor, self.config.max_batch_size)):
                        self.count_rows(len(documents))
                        yield self._read(found, documents, last)
        self.offset = {**self.offset, "snapshot_end": _position(client.admin.command("ping")["operationTime"])}

    def _read(self, collection: TableId, documents: list[Json], last: str | None) -> list[SourceRecord]:
        records = []
        for document in documents:
            if (key := _id_text(document)) != last:
                self.offset = {**self.offset, "snapshot": str(collection), "snapshot_key": key}
                records += self._snapshot_records(collection, [document], "true")
        return records

    def _snapshot_records(self, collection: TableId, documents: Sequence[Json], kind: str) -> list[SourceRecord]:
        shared = {
            "operationType": "read",
            "ns": {"db": collection.database, "coll": collection.table},
            "snapshot": kind,
        }
        events = ({**shared, "documentKey": document, "fullDocument": document} for document in documents)
        return [record for event in events for record in records_of(self.config, event, self.offset, now_ms=now_ms())]

    def changes(self) -> Batches:
        names = ("resume_token", "sec", "ord")
        self._resume: Json = {name: self.offset[name] for name in names if name in self.offset}
        self._snapshot_end: int = self.offset.get("snapshot_end", 0)
        self._transactions = Transactions(self.config, self.offset if self.config.provide_transaction_metadata else {})
        while True:  # dropping the watched database ends a stream
            with watch(self._client, self.config, self._resume) as stream:
                while stream.alive:
                    yield self._next(stream)

    def _update_offset(self) -> None:
        end = {"snapshot_end": self._snapshot_end} if self._reached < self._snapshot_end else {}
        self.offset = {**self._resume, **end, **self._chunks.offset, **self._lists, **self._transactions.offset}

    def _next(self, stream: Any) -> list[SourceRecord]:
        if scan := self._chunks.next_scan():
            self._read_chunk(scan)
        if records := self._take_chunk():
            return records
        until = time.monotonic() + WAIT_S
        while stream.alive and len(records) < self.config.max_batch_size and time.monotonic() < until:
            event = stream.try_next()
            while event is not None and (split := event.pop("splitEvent", None)) and split["fragment"] < split["of"]:
                event |= stream.next()
            token = stream.resume_token["_data"]
            # More events of a transaction may have the same time.
            self._reached = max(self._reached, _token_position(token) - (event is not None))
            transaction = transaction_of(event) if event and self.config.provide_transaction_metadata else None
            if self._transactions.current not in (None, transaction):
                # The stream has no event for a commit. All events of a transaction have its commit time.
                committed = _token_position(self._resume["resume_token"])
                if event is None and _token_position(token) <= committed:
                    break
                records += self._stamped(self._transactions.end((committed >> 32) * 1000))
            records += self._take_chunk()
            self._resume, made = {"resume_token": token}, []
            if event is not None and self._on_event(event):
                made = records_of(self.config, event, {}, now_ms=now_ms())
                if transaction:
                    made = self._transactions.numbered(
                        made, TableId(event["ns"]["db"], event["ns"]["coll"]), transaction
                    )
            records += self._stamped(made)
            if event is None or self._chunks.next_scan():
                break
        return records

    def _stamped(self, records: list[SourceRecord]) -> list[SourceRecord]:
        """Advance the offset, and give it to the records."""
        self._update_offset()
        for record in records:
            record.source_offset = self.offset
        return records

    def _on_event(self, event: Json) -> bool:
        """Handle signals and renamed collections. Return whether the event needs a record."""
        config, kind = self.config, event["operationType"]
        places = [TableId(event[at]["db"], event[at].get("coll", "")) for at in ("ns", "to") if at in event]
        if not any(map(config.wants, places)):
            return False
        if kind == "insert" and config.has_signals(places[0]):
            signal = event["fullDocument"]
            on_signal(self._chunks, [*map(signal.get, ("_id", "type", "data"))], self._collections, _condition_of)
        if kind in OPERATIONS:
            return OPERATIONS[kind] not in config.skipped_operations
        log.warning("%s of %s: the topics do not show this", kind, " to ".join(map(str, places)))
        if kind == "rename":
            new = places[1] if config.wants(places[1]) else None
            self._chunks.on_renamed(places[0], new)
            if new and self._reached < self._snapshot_end:  # the initial snapshot may have missed it under both names
                self._chunks.add(new)
        return False

    # Incremental snapshots

    def _read_chunk(self, scan: Scan) -> None:
        """Read documents as of one cluster time. They are held until the change stream has reached that time."""
        database, after = self._client[scan.table.database], self._chunks.after
        query: dict[str, Any] = {"find": scan.table.table, "hint": {"_id": 1}, "sort": {"_id": 1}, "singleBatch": True}
        query["limit"] = query["batchSize"] = self.config.incremental_snapshot_chunk_size
        try:
            query["filter"] = json_util.loads(scan.condition or "{}")
            if after:
                query["min"] = last = bson.decode(bytes.fromhex(after[0]), database.codec_options)
                query["filter"] = {"$and": [query["filter"], {"_id": {"$ne": last["_id"]}}]}
            options: Any = database.codec_options
            try:
                reply = database.command(query, readConcern={"level": "snapshot"}, codec_options=options)
            except errors.OperationFailure as error:
                if error.code not in _NO_SNAPSHOT:
                    raise
                # These documents may be ahead of the stream, which then repeats their changes.
                reply = database.command(query, readConcern={"level": "majority"}, codec_options=options)
        except (errors.OperationFailure, BSONError, ValueError, TypeError, ArithmeticError) as error:
            if scan.condition is None:
                raise
            log.error("the incremental snapshot of %s is abandoned: check its filter: %s", scan.table, error)
            self._chunks.finish_table()
            return
        documents, at = reply["cursor"]["firstBatch"], reply["cursor"].get("atClusterTime")
        self._chunks.pending = Chunk(
            table=None,
            rows=documents,
            until=_position(at) if at else 0,
            last_key=[_id_text(documents[-1])] if documents else after,
            is_last=not documents,  # a response also ends at 16 MB
        )

    def _take_chunk(self) -> list[SourceRecord]:
        scans = self._chunks.scans
        if (chunk := self._chunks.take(self._reached)) is None:
            return []
        self._update_offset()
        return self._snapshot_records(scans[0].table, chunk.rows, "incremental")
