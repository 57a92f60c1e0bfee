"""The OpenSearch and Elasticsearch sink: one document per key or per record. Requires `ottla[connect]`."""

from __future__ import annotations

import logging
import time
from collections.abc import Hashable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from ottla._schemas.values import parse_json_text
from ottla.connect.api import (
    Connector,
    DataError,
    Guarantee,
    RetriableError,
    SchemaType,
    SinkRecord,
    SinkTask,
    TopicPartition,
)
from ottla.connect.connectors.opensearch.appends import Appends
from ottla.connect.connectors.opensearch.bulk import (
    Action,
    Outcome,
    action,
    document,
    document_id,
    mapping,
    without_fields,
)
from ottla.connect.connectors.opensearch.cluster import Cluster
from ottla.connect.connectors.opensearch.config import AivenConfig, ConfluentConfig, OpenSearchConfig
from ottla.connect.connectors.opensearch.keyed import Earlier, Ids
from ottla.connect.connectors.opensearch.versions import Versions, first_writer_version, is_same_topic, next_version
from ottla.connect.connectors.templates import field_of, record_id
from ottla.connect.connectors.upserts import has_fields, is_moved_away
from ottla.connect.connectors.values import is_untyped

log = logging.getLogger("ottla.connect.opensearch")

MAPPING_CHECK_S: Final = 1.0
"""How often the task checks that an index whose mapping it has set was not deleted."""
Conflicts = dict[tuple[str, str | None], tuple[Action, int]]
"""By document: its last action, if that had a version conflict, and the stored version."""


class OpenSearchTask(SinkTask[OpenSearchConfig]):
    """A task whose `put` returns once the cluster has accepted all records."""

    async def start(self) -> None:
        self._cluster = Cluster(self.config, partial(self.context.confirm_ownership, max_age_ms=1_000))
        self._versions, self.put_records_max = Versions(), self.config.batch_size
        self._data_streams: set[str] = set()
        self._mapped: dict[str, float] = {}
        """By index with a mapping: the monotonic time of the next check."""
        self._write_indices: dict[str, str] = {}
        self._warned: set[tuple[str, str]] = set()
        self._ids: dict[str, Ids] = {}
        self._earlier, self._appends = Earlier(), Appends(self._cluster)

    async def stop(self) -> None:
        if hasattr(self, "_cluster"):
            await self._cluster.aclose()

    async def open(self, partitions: Sequence[TopicPartition]) -> None:
        self._versions.on_opened(partitions)
        self._appends.on_opened(partitions)
        self._data_streams |= await self._cluster.data_streams()

    def _is_keyed(self, topic: str, index: str) -> bool:
        is_appended = self.config.creates_data_streams or index in self._data_streams
        return not is_appended and self.config.id_strategy(topic) == "record.key"

    def _ids_of(self, topic: str) -> Ids | None:
        """Return the ids of a topic's documents, if they are keyed."""
        if not self._is_keyed(topic, index := self.config.index_of(topic)):
            return None
        if topic not in self._ids:
            self._ids[topic] = Ids(self._cluster, index, topic, is_checked=self.config.on_key_change == "fail")
        return self._ids[topic]

    def _omitted(self, record: SinkRecord) -> Sequence[str]:
        is_row = isinstance(record.value, dict)
        return self.config.placeholder.columns(record.value, record.value_schema) if is_row else ()

    def target_key(self, record: SinkRecord) -> Hashable | None:
        index = self.config.index_of(record.topic)
        has_effect = record.value is not None or self.config.behavior_on_null_values == "delete"
        with suppress(DataError):
            if has_effect and self._is_keyed(record.topic, index):
                return index, document_id(record.key)
        return None

    def without_newer(self, record: SinkRecord, newer: SinkRecord) -> SinkRecord | None:
        if self.config.write_method == "upsert" and record.value is not None and newer.value is not None:
            with suppress(DataError):
                if rest := without_fields(*(self._document(each, self._omitted(each)) for each in (record, newer))):
                    return record.derive(value=rest, value_schema=None)
        return None

    async def put(self, records: Sequence[SinkRecord]) -> None:
        await self._prepare(records)
        keyed = {topic: self._ids_of(topic) for topic in {record.topic for record in records}}
        with_fields = [ids for topic in {r.topic for r in records if has_fields(r.key)} if (ids := keyed[topic])]
        for ids in with_fields:
            await ids.exchange()
        omitted = [self._omitted(record) if keyed[record.topic] else () for record in records]
        needed = {
            place
            for record, names in zip(records, omitted, strict=True)
            if (names or (record.value is None and is_moved_away(record))) and (own := keyed[record.topic])
            for place in own.candidates(record)
        }
        self._earlier.documents = await self._cluster.documents(sorted(needed)) if needed else {}
        now_ms = time.time_ns() // 1_000_000
        actions = (self._action(record, now_ms, names) for record, names in zip(records, omitted, strict=True))
        conflicts = await self._send(list(filter(None, actions)))
        for ids in with_fields:
            await ids.exchange()
        for _ in range(self.config.max_retries + 1):
            if not conflicts:
                break
            await self.context.confirm_ownership()  # so no successor has written the documents that conflict
            conflicts = await self._send(self._overrides(conflicts))
        if conflicts:
            raise RetriableError(f"Another writer keeps changing {len(conflicts)} documents: check index.name")

    async def _prepare(self, records: Sequence[SinkRecord]) -> None:
        config = self.config
        for topic, record in {r.topic: r for r in reversed(records) if r.value is not None}.items():
            index, schema = config.index_of(topic), record.value_schema
            if config.creates_data_streams and index not in self._data_streams:
                await self._cluster.create_data_stream(index)
                self._data_streams.add(index)
            has_mapping = time.monotonic() < self._mapped.get(index, 0) or index in self._data_streams
            ignores_schema = config.schema_ignore or topic in config.topic_schema_ignore
            if not (has_mapping or ignores_schema) and schema is not None and schema.type is SchemaType.STRUCT:
                if index not in self._mapped or not await self._cluster.exists(index):
                    await self._cluster.create_mapping(index, mapping(schema, converts_times=not config.is_compatible))
                self._mapped[index] = time.monotonic() + MAPPING_CHECK_S

    def _document(self, record: SinkRecord, omitted: Sequence[str] = ()) -> dict[str, Any]:
        value = record.value | dict.fromkeys(omitted) if omitted else record.value
        schema = None if self.config.is_compatible else record.value_schema
        if schema is not None and is_untyped(schema):  # such as a JSON Schema that allows an object or a list
            value, schema = parse_json_text(value), None
        source = document(value, schema)
        if not isinstance(source, dict):
            # Text or bytes with a schema are most likely a whole document that the converter has not parsed.
            if self.config.is_compatible or (schema is not None and isinstance(value, str | bytes)):
                raise DataError(f"A document is an object, and this record's value is of type {type(source).__name__}")
            return {"value": source}
        return {name: part for name, part in source.items() if name not in omitted} if omitted else source

    def _action(self, record: SinkRecord, now_ms: int, omitted: Sequence[str] = ()) -> Action | None:
        config, index = self.config, self.config.index_of(record.topic)
        is_keyed = self._is_keyed(record.topic, index)
        if record.value is None and not (is_keyed and config.behavior_on_null_values == "delete"):
            if config.behavior_on_null_values == "fail":
                self.context.report(record, DataError("The record has no value (behavior.on.null.values=fail)"))
            return None
        try:
            source = None if record.value is None else self._document(record, omitted)
            if is_keyed:
                return self._keyed_action(record, index, source, omitted, now_ms)
            if source is not None and index in self._data_streams:
                return action(record, "create", index, self._record_id(record), self._timed(record, source, now_ms))
            if self._has_short_ids(record.topic):
                name = f"{record.original_topic}+{record.original_partition}+{record.offset}"
                version = first_writer_version(self.context.topic_ids.get(record.original_topic, ""), now_ms)
                return action(record, "index", index, name, source, version)
            return action(record, "index", index, self._record_id(record), source)
        except DataError as error:
            if config.drop_invalid_message:
                log.warning("%s@%d is skipped (drop.invalid.message): %s", record.origin, record.offset, error)
            elif config.is_compatible:
                self.context.report(record, error)
            else:
                self._reject(record, error)
            return None

    def _keyed_action(self, record: SinkRecord, index: str, source: Any, omitted: Sequence[str], now_ms: int) -> Action:
        ids = self._ids[record.topic]
        name = ids.of(record.key, record)
        if omitted:
            places = ids.candidates(record)
            is_partial = self.config.write_method == "upsert" and len(places) == 1
            if is_partial or (kept := self._earlier.values(omitted, places)) is None:
                return action(record, "update", index, name, source)
            source |= kept
        self._earlier.on_written((index, name), source, ids.destinations(record))
        if self.config.write_method == "upsert":
            return action(record, "delete" if source is None else "update", index, name, source)
        version = self._versions.of(record, self.context.topic_ids, now_ms)
        return action(record, "delete" if source is None else "index", index, name, source, version)

    def _has_short_ids(self, topic: str) -> bool:
        """Return whether a topic's document ids lack the topic id, so that a recreated topic repeats them."""
        return self.config.id_strategy(topic) == "topic.partition.offset"

    def _record_id(self, record: SinkRecord) -> str | None:
        return None if self.config.id_strategy(record.topic) == "none" else record_id(record, self.context, "+")

    def _warn_once(self, index: str, text: str) -> None:
        if (index, text) not in self._warned:
            self._warned.add((index, text))
            log.warning("%s: %s", index, text)

    def _after_id_conflict(self, sent: Action, stored: int) -> Action:
        """Return the action that replaces a record's own document, or keeps that of a deleted topic."""
        if is_same_topic(sent.version or 0, stored):
            return sent.with_version(next_version(stored))
        topic = sent.record.original_topic
        self._warn_once(
            sent.index, f"documents of an earlier topic {topic} stay, and new ones get the topic id in their ids"
        )
        return action(sent.record, "index", sent.index, self._record_id(sent.record), self._document(sent.record))

    def _timed(self, record: SinkRecord, source: dict[str, Any], now_ms: int) -> dict[str, Any]:
        """Add the field `@timestamp`, which a data stream requires."""
        times = (field_of(source, name) for name in (*self.config.data_stream_timestamp_field, "@timestamp"))
        default = now_ms if record.timestamp_ms is None or record.timestamp_ms < 0 else record.timestamp_ms
        return source | {"@timestamp": next((found for found in times if found is not None), default)}

    def _reject(self, record: SinkRecord, error: DataError) -> None:
        if self.config.behavior_on_malformed_documents in ("fail", "report"):
            self.context.report(record, error)
        elif self.config.behavior_on_malformed_documents == "warn":
            log.warning("%s@%d is skipped: %s", record.origin, record.offset, error)

    def _overrides(self, conflicts: Conflicts) -> list[Action]:
        """Return the actions that must win their conflicts, with sufficient versions."""
        overrides, outdated = [], []
        for sent, stored in conflicts.values():
            if self._has_short_ids(sent.record.topic):
                overrides.append(self._after_id_conflict(sent, stored))
                continue
            version = self._versions.override(sent.record, sent.version or 0, stored, self.context.topic_ids)
            if version is None:
                outdated.append(sent.record)
            else:
                overrides.append(sent.with_version(version))
        if outdated:
            text = "%d records change nothing, because their documents come from newer records; the last one is %s@%d"
            log.warning(text, len(outdated), outdated[-1].origin, outdated[-1].offset)
        return overrides

    async def _send(self, actions: Sequence[Action]) -> Conflicts:
        conflicts: Conflicts = {}
        first, size, size_max = 0, 0, self.config.bulk_size_bytes
        for end, made in enumerate(actions, 1):
            size += len(made.lines)
            if end == len(actions) or 0 <= size_max < size:
                await self._send_batch(actions[first:end], conflicts)
                first, size = end, 0
        return conflicts

    async def _warn_of_hazards(self, result: Outcome, batch: Sequence[Action]) -> None:
        """Warn of writes that succeed, but may leave the wrong documents."""
        for sent in result.replaced:
            if sent.version is not None and not sent.is_resent and self._has_short_ids(sent.record.topic):
                self._warn_once(
                    sent.index,
                    "documents of another writer were replaced. If their topic has been deleted since, they were "
                    "unrelated: set key.ignore.id.strategy=topic.id.partition.offset",
                )
        for alias, index in result.indices.items() - self._write_indices.items():
            self._write_indices[alias] = index
            is_keyed = any(sent.index == alias and self._is_keyed(sent.record.topic, alias) for sent in batch)
            if is_keyed and len(await self._cluster.indices_of(alias)) > 1:
                self._warn_once(
                    alias,
                    f"this alias has several indices, and updates and tombstones reach only {index}. Older documents "
                    "of their keys stay: write keyed records to one index (index.name), or set key.ignore=true",
                )

    async def _send_batch(self, batch: Sequence[Action], conflicts: Conflicts) -> None:
        stored: dict[int, int] = {}
        rejected: set[int] = set()
        for result in await self._appends.bulk(batch):
            await self._warn_of_hazards(result, batch)
            stored |= {id(sent): version for sent, version in result.conflicts}
            for sent, reason in result.rejected:
                rejected.add(id(sent))
                self._reject(sent.record, DataError(f"The index rejected the document: {reason}"))
            if result.for_data_streams:
                self._data_streams |= {sent.index for sent in result.for_data_streams}
                now_ms = time.time_ns() // 1_000_000
                await self._send([made for s in result.for_data_streams if (made := self._action(s.record, now_ms))])
        for sent in batch if stored or conflicts else ():
            if id(sent) in stored:
                conflicts[sent.index, sent.id] = sent, stored[id(sent)]
            elif id(sent) not in rejected:
                conflicts.pop((sent.index, sent.id), None)


class OpenSearchSink(Connector[OpenSearchConfig]):
    """Writes records to OpenSearch or Elasticsearch, one document per key."""

    config_type = OpenSearchConfig
    task_type = OpenSearchTask
    guarantees = (
        Guarantee(
            "last record wins",
            cannot_prevent="a request that arrives later than `index.gc_deletes` restores a deleted document",
        ),
        Guarantee(
            "last record wins",
            when="`write.method=upsert`",
            cannot_prevent="a request that arrives late undoes newer updates",
            is_fenced=False,
        ),
        Guarantee(
            "exactly once",
            when="`key.ignore=true`",
            cannot_prevent="with `key.ignore.id.strategy=none`, each redelivery repeats its documents",
        ),
        Guarantee(
            "exactly once",
            when="a data stream",
            cannot_prevent="a rollover before a timed-out or frozen request arrives repeats that batch",
        ),
    )


class AivenSink(OpenSearchSink):
    """Writes records to OpenSearch or Elasticsearch, with the defaults of Aiven's connectors."""

    config_type = AivenConfig


class ConfluentSink(OpenSearchSink):
    """Writes records to OpenSearch or Elasticsearch, with the defaults of Confluent's connector."""

    config_type = ConfluentConfig
