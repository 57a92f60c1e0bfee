"""Copies of Ottla's metrics under the names that Prometheus' JMX exporter gives Kafka's.

The names are those of the exporter's example rules for Kafka, which Strimzi also uses: lower case, with `PerSec`
replaced by `_total`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from ottla.broker.observability.metrics import Family, Labels

_REPLICAS: Final = "kafka_server_replicamanager_"
_CONTROLLER: Final = "kafka_controller_kafkacontroller_"
_TOPICS: Final = "kafka_server_brokertopicmetrics_"
_SAME: Final = {
    "ottla_leader_partitions": f"{_REPLICAS}leadercount",
    "ottla_under_replicated_partitions": f"{_REPLICAS}underreplicatedpartitions",
    "ottla_under_min_isr_partitions": f"{_REPLICAS}underminisrpartitioncount",
    "ottla_at_min_isr_partitions": f"{_REPLICAS}atminisrpartitioncount",
    "ottla_reassigning_partitions": f"{_REPLICAS}reassigningpartitions",
    "ottla_partitions_with_late_transactions": f"{_REPLICAS}partitionswithlatetransactionscount",
    "ottla_isr_shrinks_total": f"{_REPLICAS}isrshrinks_total",
    "ottla_isr_expands_total": f"{_REPLICAS}isrexpands_total",
    "ottla_active_controller": f"{_CONTROLLER}activecontrollercount",
    "ottla_unclean_leader_elections_total": "kafka_controller_controllerstats_uncleanleaderelections_total",
    "ottla_controller_id": "kafka_server_raftmetrics_current_leader",
    "ottla_controller_epoch": "kafka_server_raftmetrics_current_epoch",
    "ottla_log_size_bytes": "kafka_log_log_size",
    "ottla_log_start_offset": "kafka_log_log_logstartoffset",
    "ottla_log_end_offset": "kafka_log_log_logendoffset",
    "ottla_requests_total": "kafka_network_requestmetrics_requests_total",
    "ottla_response_errors_total": "kafka_network_requestmetrics_errors_total",
}
_OF_CLUSTER: Final = {
    "ottla_offline_partitions": f"{_CONTROLLER}offlinepartitionscount",
    "ottla_preferred_replica_imbalance": f"{_CONTROLLER}preferredreplicaimbalancecount",
    "ottla_active_brokers": f"{_CONTROLLER}activebrokercount",
    "ottla_fenced_brokers": f"{_CONTROLLER}fencedbrokercount",
    "ottla_topics": f"{_CONTROLLER}globaltopiccount",
    "ottla_partitions": f"{_CONTROLLER}globalpartitioncount",
}
"""Dashboards add these up over all nodes, so they are 0 except on the active controller."""
_BY_TOPIC: Final = {
    "ottla_topic_bytes_in_total": f"{_TOPICS}bytesin_total",
    "ottla_topic_bytes_out_total": f"{_TOPICS}bytesout_total",
    "ottla_topic_records_in_total": f"{_TOPICS}messagesin_total",
}
"""As in Kafka, a sample without a topic has the broker's total."""
_TOTALS: Final = {
    "ottla_topic_replication_bytes_out_total": f"{_TOPICS}replicationbytesout_total",
    "ottla_log_dir_offline": "kafka_log_logmanager_offlinelogdirectorycount",
    "ottla_connections": "kafka_server_socket_server_metrics_connection_count",
}


def _renamed(labels: Labels) -> Labels:
    """Replace `api="LIST_OFFSETS"` with `request="ListOffsets"`."""
    if "api" not in labels:
        return labels
    return {"request": labels["api"].title().replace("_", "")} | {k: v for k, v in labels.items() if k != "api"}


def jmx_families(families: Sequence[Family]) -> Iterator[Family]:
    """Yield a copy of each family that Kafka has too."""
    is_controller = any(f.name == "ottla_active_controller" and f.total for f in families)
    names = _SAME | _OF_CLUSTER | _BY_TOPIC | _TOTALS
    for family in families:
        if family.name not in names:
            continue
        copy = Family(names[family.name], family.kind, f"See {family.name}.")
        for _, labels, value in () if family.name in _TOTALS else family.samples:
            copy.add(0 if family.name in _OF_CLUSTER and not is_controller else value, _renamed(labels))
        yield copy.add(family.total) if family.name in _BY_TOPIC or family.name in _TOTALS else copy
        if family.name == "ottla_log_size_bytes":
            yield Family(f"{_REPLICAS}partitioncount", "gauge", "Replicas on this broker.").add(len(family.samples))
