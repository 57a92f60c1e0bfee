"""The state of topics that `ottla migrate` has copied from another cluster."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass

from ottla._common.mirrors import known_lag
from ottla._protocol.versions import ApiKey
from ottla.client._network.network import Network
from ottla.client._results import check
from ottla.errors import ErrorCode, KafkaError


@dataclass(frozen=True, slots=True, kw_only=True)
class MirrorPartition:
    """What `ottla migrate` last reported about a partition.

    Attributes:
        lag: The offsets that the copy lacked. None if there has been no report for a minute.
        report_age_ms: The time since the report, or None before the first.
        error: Why the copy has stopped, or None.
    """

    lag: int | None
    report_age_ms: int | None
    error: str | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Mirror:
    """A topic that was copied from another cluster. It is read-only until it is promoted."""

    source_cluster_id: str
    is_read_only: bool
    partitions: Mapping[int, MirrorPartition]

    @property
    def lag(self) -> int | None:
        """The lag of all partitions, or None if that of any is unknown."""
        lags = [partition.lag for partition in self.partitions.values()]
        return None if None in lags else sum(filter(None, lags))

    @property
    def report_age_ms(self) -> int | None:
        """The age of the oldest report, or None if a partition has none."""
        ages_ms = [partition.report_age_ms for partition in self.partitions.values()]
        return None if None in ages_ms else max(filter(None, ages_ms), default=0)


async def describe_mirrors(network: Network, names: Collection[str] | None) -> dict[str, Mirror]:
    """See `TopicsClient.mirrors`."""
    from ottla._protocol.messages.describe_mirrors import DescribeMirrorsRequest, DescribeMirrorsResponse

    request = DescribeMirrorsRequest(names=None if names is None else tuple(names))
    try:
        response: DescribeMirrorsResponse = await network.send_any(ApiKey.DESCRIBE_MIRRORS, request)
    except KafkaError as error:
        if error.code is ErrorCode.UNSUPPORTED_VERSION:
            return {}
        raise
    check(response, "DescribeMirrors")
    return {
        topic.name: Mirror(
            source_cluster_id=topic.source_cluster_id,
            is_read_only=not topic.is_promoted,
            partitions={
                each.partition_index: MirrorPartition(
                    lag=known_lag(each.source_end_offset, each.copied_offset, each.reported_ms, response.now_ms),
                    report_age_ms=None if each.reported_ms < 0 else max(response.now_ms - each.reported_ms, 0),
                    error=each.error or None,
                )
                for each in topic.partitions
            },
        )
        for topic in response.topics
    }
