"""The MirrorMaker 2 settings: which topics and groups are replicated, and under which names."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Annotated

from ottla.connect.access import current
from ottla.connect.api import ConfigError, Setting
from ottla.connect.host_logins import check_tickets
from ottla.connect.transform.regex import check_regex, compile_regex


def check_patterns(patterns: Sequence[str]) -> str | None:
    return next(filter(None, map(check_regex, patterns)), None)


def matches(patterns: Sequence[str], name: str) -> bool:
    return any(compile_regex(pattern).fullmatch(name) for pattern in patterns)


@dataclass(frozen=True, kw_only=True)
class MirrorConfig:
    rejected_keys = (
        (r"(topics|groups)\.blacklist$", "use topics.exclude or groups.exclude"),
        (
            r"(source\.)?((consumer|admin)\.)?(security\.protocol|(ssl|sasl)\.[\w.]+)$",
            "use the prefix source.cluster., or producer.override. for the target",
        ),
        (r"source\.cluster\.ssl\.(enabled\.protocols|cipher\.suites|crl\.location)$", "remove it"),
    )
    source_cluster_alias: Annotated[str, Setting("The name of the source cluster.")] = "source"
    source_cluster_bootstrap_servers: Annotated[
        str, Setting("The source brokers. source.cluster.* sets other client settings.")
    ]
    source_cluster: Mapping[str, str] = field(default_factory=dict)
    target_cluster_alias: Annotated[str, Setting("The name of the worker's cluster.")] = "target"
    topics: Annotated[tuple[str, ...], Setting("Patterns of topics to replicate.", check=check_patterns)] = (".*",)
    topics_exclude: Annotated[tuple[str, ...], Setting("Topics to exclude.", check=check_patterns)] = (
        r"mm2.*\.internal",
        r".*\.replica",
        "__.*",
    )
    groups: Annotated[tuple[str, ...], Setting("Patterns of consumer groups.", check=check_patterns)] = (".*",)
    groups_exclude: Annotated[tuple[str, ...], Setting("Groups to exclude.", check=check_patterns)] = (
        "console-consumer-.*",
        "connect-.*",
        "__.*",
    )
    config_properties_exclude: Annotated[
        tuple[str, ...], Setting("Topic settings that are not copied.", check=check_patterns)
    ] = (
        r".*\.throttled\.replicas",
        r"message\.timestamp\..*",
        r"min\.insync\.replicas",
        r"unclean\.leader\..*",
        r"ottla\..*",
    )
    replication_policy_class: Annotated[str, Setting("IdentityReplicationPolicy keeps the topics' names.")] = (
        "org.apache.kafka.connect.mirror.DefaultReplicationPolicy"
    )
    replication_policy_separator: Annotated[str, Setting("The separator between alias and topic name.")] = "."
    replication_factor: Annotated[
        int, Setting("Replicas of new topics, capped at the broker count. -1: the default.")
    ] = 2
    refresh_topics_interval_seconds: Annotated[int, Setting("How often to check for new topics.", minimum=1)] = 60
    sync_topic_configs_enabled: Annotated[bool, Setting("Whether changes of topic settings are copied.")] = True

    def __post_init__(self) -> None:
        if not current().is_operator:
            check_tickets(self.source_cluster, "source.cluster.")
        if not self.replication_policy_class.endswith(("DefaultReplicationPolicy", "IdentityReplicationPolicy")):
            text = "replication.policy.class must be DefaultReplicationPolicy or IdentityReplicationPolicy"
            raise ConfigError("replication.policy.class", text)

    @property
    def runs_topic(self) -> str:
        return f"mm2-offset-runs.{self.source_cluster_alias}.internal"

    @property
    def keeps_names(self) -> bool:
        return self.replication_policy_class.endswith("IdentityReplicationPolicy")

    def remote(self, topic: str) -> str:
        """Return the topic's name in the target cluster."""
        return topic if self.keeps_names else self.source_cluster_alias + self.replication_policy_separator + topic

    def syncs(self, setting: str) -> bool:
        """Return whether a topic setting in the target follows the source."""
        return self.sync_topic_configs_enabled and not matches(self.config_properties_exclude, setting)

    def copies(self, topic: str) -> bool:
        """Return whether to replicate a topic. Topics from the target are skipped, so mirroring can be two-way."""
        if not self.keeps_names and self.target_cluster_alias in topic.split(self.replication_policy_separator)[:-1]:
            return False
        own = (r"mm2-offset-runs\..*", r".*\.checkpoints\.internal")
        return matches(self.topics, topic) and not matches((*self.topics_exclude, *own), topic)
