"""Keys that Kafka does not have."""

from __future__ import annotations

from typing import Final

from ottla._config.definition import BOOLEAN, INT, LIST, LONG, STRING, ConfigKey, at_least, one_of
from ottla.broker.config.keys.row import CLUSTER_WIDE, HIGH, LOW, MEDIUM, key

OWN_KEYS: Final[tuple[ConfigKey, ...]] = (
    key(
        "ottla.balancer.broker.absence.ms",
        LONG,
        "900000",
        LOW,
        "How long a broker may be down before the balancer rebuilds its replicas elsewhere; -1 for never.",
        valid=at_least(-1),
    ),
    key("ottla.balancer.enable", BOOLEAN, "false", MEDIUM, "Whether the controller moves replicas automatically."),
    key("ottla.balancer.interval.ms", LONG, "10000", LOW, "How often the balancer plans moves.", valid=at_least(100)),
    key("ottla.balancer.max.moves", INT, "10", LOW, "Replicas that the balancer copies at a time.", valid=at_least(1)),
    key("ottla.cluster.id", STRING, None, LOW, "The id of a new cluster, which existing data must have too."),
    key(
        "ottla.diskless.interval.ms",
        LONG,
        "250",
        MEDIUM,
        "Minimum time between two write-ahead objects below 8 MiB; lower values cost more requests.",
        valid=at_least(1),
    ),
    key(
        "ottla.http.listeners",
        LIST,
        "",
        MEDIUM,
        "The addresses that serve /metrics, /livez and /readyz, as NAME://host:port; empty disables them. "
        "A listener named HTTPS uses TLS, with the ssl.* settings.",
    ),
    key("ottla.http.allowed.hosts", LIST, "", LOW, "More DNS names under which ottla.http.listeners are reached."),
    key("ottla.http.max.connections", LONG, "64", LOW, "Maximum connections per HTTP listener.", valid=at_least(1)),
    key("ottla.http.password.file", STRING, None, LOW, "A file of user=password lines; /metrics then needs a login."),
    key("ottla.http.oauthbearer.expected.audience", LIST, "", LOW, "The audiences of the tokens for /metrics."),
    key("ottla.http.oauthbearer.expected.issuer", STRING, None, LOW, "The issuer of the tokens for /metrics."),
    key("ottla.http.oauthbearer.jwks.endpoint.url", STRING, None, LOW, "The keys that sign the tokens for /metrics."),
    key(
        "ottla.log.dir.tail.max.bytes",
        LONG,
        "67108864",
        LOW,
        "Maximum bytes that a log directory has accepted but not yet written; above it, producers wait.",
        valid=at_least(1),
    ),
    key(
        "ottla.log.format",
        STRING,
        "text",
        LOW,
        "Format of the broker's application log, one line per event: text or json.",
        valid=one_of("text", "json"),
    ),
    key(
        "ottla.log.level",
        STRING,
        "info",
        LOW,
        "Minimum level of the events in the broker's application log.",
        valid=one_of("DEBUG", "INFO", "WARNING", "ERROR", "CRITICAL", any_case=True),
    ),
    key(
        "ottla.metrics.jmx.names.enable",
        BOOLEAN,
        "false",
        LOW,
        "Whether /metrics also has the names that Prometheus' JMX exporter gives Kafka's metrics.",
    ),
    key(
        "ottla.remote.cache.bytes",
        LONG,
        "268435456",
        LOW,
        "Maximum memory for records that were downloaded from the bucket.",
        valid=at_least(1),
    ),
    key(
        "ottla.remote.delete.delay.ms",
        LONG,
        "600000",
        LOW,
        "How long an object stays in the bucket after it is no longer needed, for readers that still use it.",
        valid=at_least(0),
    ),
    key(
        "ottla.remote.storage.url",
        STRING,
        None,
        MEDIUM,
        "The bucket of tiered and diskless topics: s3://, gs://, az:// or file://. Set it on all nodes.",
    ),
    key("ottla.sasl.oauthbearer.required.scopes", LIST, "", LOW, "Scopes that every OAuth token must have."),
    key(
        "ottla.scrub.bytes.per.second",
        LONG,
        "33554432",
        LOW,
        "Rate at which the segments of each log directory are verified in the background; 0 turns that off.",
        valid=at_least(0),
        mode=CLUSTER_WIDE,
    ),
    key(
        "ottla.scrub.interval.ms",
        LONG,
        "86400000",
        LOW,
        "Maximum pause between two verifications of a log directory. One with little data is verified more often.",
        valid=at_least(100),
        mode=CLUSTER_WIDE,
    ),
    key(
        "ottla.sync.enable",
        BOOLEAN,
        "true",
        HIGH,
        "Whether the high watermark waits until the in-sync replicas have synced a record to disk, so that acks=all "
        "survives a power failure. With false, Kafka's behaviour applies. A topic may set the same key.",
        mode=CLUSTER_WIDE,
    ),
    key(
        "ottla.topic.storage.default",
        STRING,
        "local",
        MEDIUM,
        "The storage of new topics that choose none, internal topics included: local, tiered or diskless.",
        valid=one_of("local", "tiered", "diskless"),
    ),
    key(
        "ottla.unsafe.skip.syncs",
        BOOLEAN,
        "false",
        LOW,
        "For tests: ignores ottla.sync.enable, also where a topic sets it. A power failure then loses records.",
    ),
)
