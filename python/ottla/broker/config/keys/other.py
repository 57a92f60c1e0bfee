"""Plugins and metrics."""

from __future__ import annotations

from typing import Final

from ottla._config.definition import CLASS, INT, LIST, LONG, STRING, ConfigKey, at_least, unique_list
from ottla.broker.config.keys.row import CLUSTER_WIDE, LOW, key, unused

OTHER_KEYS: Final[tuple[ConfigKey, ...]] = (
    key("alter.config.policy.class.name", CLASS, None, LOW, "A policy class that validates configuration changes."),
    key("client.quota.callback.class", CLASS, None, LOW, "A class that determines client quotas."),
    key(
        "config.providers",
        LIST,
        "",
        LOW,
        "Config providers, which resolve placeholders in configuration values.",
        valid=unique_list(),
        mode=CLUSTER_WIDE,
    ),
    key("create.topic.policy.class.name", CLASS, None, LOW, "A policy class that validates new topics."),
    unused(
        "kafka.metrics.polling.interval.secs",
        INT,
        "10",
        LOW,
        "Polling interval of the legacy metrics reporters.",
        valid=at_least(1),
    ),
    unused(
        "kafka.metrics.reporters",
        LIST,
        "",
        LOW,
        "Legacy (Yammer) reporter classes that receive the broker's metrics.",
        valid=unique_list(),
    ),
    unused(
        "metric.reporters",
        LIST,
        "org.apache.kafka.common.metrics.JmxReporter",
        LOW,
        "Reporter classes that receive the broker's metrics.",
        valid=unique_list(),
        mode=CLUSTER_WIDE,
    ),
    unused("metrics.num.samples", INT, "2", LOW, "Number of samples for each metric.", valid=at_least(1)),
    unused("metrics.recording.level", STRING, "INFO", LOW, "The recording level of metrics: INFO, DEBUG or TRACE."),
    unused("metrics.sample.window.ms", LONG, "30000", LOW, "Length of each metrics sample.", valid=at_least(1)),
    unused(
        "telemetry.max.bytes",
        INT,
        "1048576",
        LOW,
        "Maximum size of the metrics that a client pushes in one request.",
        valid=at_least(1),
    ),
)
