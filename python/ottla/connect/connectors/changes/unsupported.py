"""Debezium's settings that change its records or the database, each with the values that need no implementation.

Validation rejects any other value, unless the connector declares the setting. It warns of all other unknown settings,
such as those that tune Debezium's own threads, queues, locks, metrics and schema history.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

_WITHOUT_DEFAULT: Final = """
    column.propagate.source.type datatype.propagate.source.type converters post.processors message.key.columns
    signal.data.collection signal.kafka.topic notification.enabled.channels heartbeat.action.query topic.heartbeat.name
    database.initial.statements database.ssl.keystore database.ssl.truststore database.sslpassword database.sslfactory
    replica.identity.autoset.values slot.stream.params sourceinfo.struct.maker transaction.metadata.factory
    field.renames capture.start.op.time"""
_FALSE: Final = """
    provide.transaction.metadata skip.messages.without.change include.schema.comments include.query slot.drop.on.stop
    gtid.ignore.on.recovery openlineage.integration.enabled lob.enabled
    mongodb.ssl.invalid.hostname.allowed database.ssl database.useSSL driver.ssl driver.useSSL cassandra.ssl.enabled"""

UNSUPPORTED: Final[Mapping[str, tuple[str, ...]]] = {
    **dict.fromkeys(_WITHOUT_DEFAULT.split(), ()),
    **dict.fromkeys(_FALSE.split(), ("false",)),
    "binary.handling.mode": ("bytes",),
    "binlog.buffer.size": ("0",),
    "capture.scope": ("deployment", "database"),
    "cursor.oversize.handling.mode": ("fail", "split"),
    "event.converting.failure.handling.mode": ("fail", "warn"),
    "event.deserialization.failure.handling.mode": ("fail",),
    "event.processing.failure.handling.mode": ("fail",),
    "field.name.adjustment.mode": ("none",),
    "filters.match.mode": ("regex",),
    "flush.lsn.source": ("true",),
    "guardrail.collections.max": ("0",),
    "inconsistent.schema.handling.mode": ("fail",),
    "interval.handling.mode": ("string",),
    "lsn.flush.mode": ("connector", "connector_and_driver"),
    "schema.name.adjustment.mode": ("none",),
    "signal.enabled.channels": ("source",),
    "snapshot.query.mode": ("select_all",),
    "snapshot.tables.order.by.row.count": ("disabled",),
    "table.ignore.builtin": ("true",),
    "topic.naming.strategy": (
        "io.debezium.schema.DefaultTopicNamingStrategy",
        "io.debezium.schema.SchemaTopicNamingStrategy",
    ),
    "unavailable.value.placeholder": ("__debezium_unavailable_value",),
    "xmin.fetch.interval.ms": ("0",),
}
