"""Rejects a request that would make the broker copy one large value once for each of many small entries."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from operator import attrgetter
from typing import Any, Final

from ottla._protocol.versions import ApiKey
from ottla.broker.network.time_slices import yield_to_loop
from ottla.errors import ErrorCode, KafkaError

REPEATS_MAX: Final = 4
"""How often a request may name a resource. Kafka describes it each time, so a few repeats are served."""
KEY_BYTES_MAX: Final = 32 << 20
"""The total size of the group id in the records of one request, which has a record for each partition."""


def _offsets(request: Any) -> Iterator[Hashable]:
    for group in request.groups or (request,):  # before version 8, the request is its only group
        yield group.group_id
        for topic in group.topics or ():
            name = getattr(topic, "topic_id", None) or topic.name
            yield from ((group.group_id, name, index) for index in topic.partition_indexes)


_DESCRIBED: Final[Mapping[ApiKey, Callable[[Any], Iterable[Hashable]]]] = {
    # Metadata drops equal entries by itself, but one topic id can come with many names.
    ApiKey.METADATA: lambda request: (t.topic_id for t in {t for t in request.topics or () if t.topic_id}),
    ApiKey.OFFSET_FETCH: _offsets,
    ApiKey.DESCRIBE_GROUPS: attrgetter("groups"),
    ApiKey.CONSUMER_GROUP_DESCRIBE: attrgetter("group_ids"),
    ApiKey.SHARE_GROUP_DESCRIBE: attrgetter("group_ids"),
    ApiKey.STREAMS_GROUP_DESCRIBE: attrgetter("group_ids"),
    ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS: lambda request: (group.group_id for group in request.groups),
    ApiKey.DESCRIBE_TRANSACTIONS: attrgetter("transactional_ids"),
    ApiKey.DESCRIBE_PRODUCERS: lambda request: ((t.name, i) for t in request.topics for i in t.partition_indexes),
}
"""The resources in a request, for the APIs whose response has an entry of unbounded size for each."""
_WRITES_OFFSETS: Final = frozenset(
    (ApiKey.OFFSET_COMMIT, ApiKey.TXN_OFFSET_COMMIT, ApiKey.OFFSET_DELETE, ApiKey.ALTER_SHARE_GROUP_OFFSETS)
)
CHECKED: Final = frozenset((*_DESCRIBED, *_WRITES_OFFSETS))


def amplification_error(api: ApiKey, request: Any) -> KafkaError | None:
    """Return the error for a request of an API in `CHECKED` that exceeds `REPEATS_MAX` or `KEY_BYTES_MAX`."""
    if api in _WRITES_OFFSETS:
        if len(request.group_id.encode()) * sum(len(topic.partitions) for topic in request.topics) <= KEY_BYTES_MAX:
            return None
        text = f"The group id, once for each partition, has more than {KEY_BYTES_MAX} bytes: send fewer partitions."
        return KafkaError(ErrorCode.INVALID_REQUEST, text)
    counts = Counter[Hashable]()
    for resource in _DESCRIBED[api](request):
        yield_to_loop()
        counts[resource] += 1
        if counts[resource] > REPEATS_MAX:
            text = f"The request names a resource more than {REPEATS_MAX} times: name each one once."
            return KafkaError(ErrorCode.INVALID_REQUEST, text)
    return None
