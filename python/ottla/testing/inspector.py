"""What a test says about the topics and groups of a broker, and a readable difference where it is not so.

Each assertion waits for what is on its way. A mismatch shows what was expected (`-`) and what was found (`+`).
"""

from __future__ import annotations

import difflib
import time
import uuid
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, TypeVar

from ottla._common.topic_partition import TopicPartition
from ottla.errors import ErrorCode, KafkaError
from ottla.testing.expected import Expected, as_lines

if TYPE_CHECKING:
    from ottla._native import ConsumerRecord
    from ottla.client import GroupDescription
    from ottla.client.sync import Admin

TIMEOUT_S: Final = 5.0
LOOK_AGAIN_S: Final = 0.005

T = TypeVar("T")


class Inspector:
    """Looks into a broker as an administrator's client. Also for one of another process, and for Apache Kafka:
    `Inspector("localhost:9092")`. Call it from a thread where the test has an event loop that must go on meanwhile."""

    def __init__(self, bootstrap_servers: str = "") -> None:
        self._servers = bootstrap_servers
        self._admin: Admin | None = None

    @property
    def bootstrap_servers(self) -> str:
        return self._servers

    @property
    def admin(self) -> Admin:
        """An administrator's client, opened on first use."""
        if self._admin is None:
            from ottla.client.sync import Admin

            self._admin = Admin(self.bootstrap_servers, client_id="ottla-inspector").__enter__()
        return self._admin

    def close_clients(self) -> None:
        """Close what this has opened."""
        admin, self._admin = self._admin, None
        if admin is not None:
            admin.__exit__(None, None, None)

    def create_topic(
        self, name: str | None = None, *, partitions: int = 1, configs: Mapping[str, str] | None = None
    ) -> str:
        """Create a topic and return its name. None: one that no other test has. Raises: KafkaError."""
        from ottla.client import NewTopic

        name = name or f"topic-{uuid.uuid4().hex[:12]}"
        self.admin.topics.create([NewTopic(name=name, partitions=partitions, configs=dict(configs or {}))])
        return name

    def records(self, topic: str, *, read_committed: bool = False) -> list[ConsumerRecord]:
        """All records that a topic has now, partition by partition. Raises: KafkaError (there is no such topic)."""
        from ottla.client import EARLIEST, LATEST
        from ottla.client.sync import Consumer

        (view,) = self.admin.topics.describe(topic)
        partitions = [TopicPartition(topic, index) for index in sorted(view.partitions)]
        starts = self.admin.offsets.list_offsets(dict.fromkeys(partitions, EARLIEST))
        ends = self.admin.offsets.list_offsets(dict.fromkeys(partitions, LATEST), read_committed=read_committed)
        left = [at for at in partitions if starts[at].offset < ends[at].offset]
        found: list[ConsumerRecord] = []
        if not left:
            return found
        with Consumer(
            self.bootstrap_servers,
            auto_offset_reset="earliest",
            isolation_level="read_committed" if read_committed else "read_uncommitted",
        ) as consumer:
            consumer.assign(left)
            while any((consumer.position(at) or 0) < ends[at].offset for at in left):
                found += consumer.poll(100)
        within = [record for record in found if record.offset < ends[TopicPartition(topic, record.partition)].offset]
        return sorted(within, key=lambda record: (record.partition, record.offset))

    def assert_records(
        self,
        topic: str,
        expected: Iterable[Expected],
        *,
        in_any_order: bool | None = None,
        read_committed: bool = False,
        timeout_s: float = TIMEOUT_S,
    ) -> list[ConsumerRecord]:
        """A topic has these records and no others; returns them.

        ```
        broker.assert_records("orders", ["first", ("ann", "second"), {"value": b"third", "headers": (("h", b"1"),)}])
        broker.assert_records("payments", [{"id": 1}, ("ann", {"id": 2}), {"partition": 0, "value": [1, 2]}])
        ```

        Args:
            expected: For each record its value, a tuple of key and value, or a mapping of some of its fields. A key or
                value that is text, bytes or None is compared as bytes. Any other is compared with the record's JSON.
            in_any_order: None: only where the topic has several partitions, whose records have no common order.
        """
        __tracebackhide__ = True
        if isinstance(expected, Mapping):
            raise TypeError(f"expected is a list of records: did you mean [{expected!r}]?")
        wanted = list(expected)

        def look() -> tuple[list[str], list[str], list[ConsumerRecord]]:
            found = _if_there(lambda: self.records(topic, read_committed=read_committed)) or []
            is_loose = in_any_order
            if is_loose is None:
                is_loose = len({record.partition for record in found}) > 1
            return *as_lines(wanted, found, in_any_order=is_loose), found

        return _wait_equal(look, f"the records of {topic}", timeout_s)

    def assert_committed(
        self, group_id: str, expected: Mapping[str | tuple[str, int], int | None], *, timeout_s: float = TIMEOUT_S
    ) -> None:
        """A group has committed these offsets: `{("orders", 0): 10}`; None: none yet.

        A topic without a partition stands for the sum of all its partitions' offsets: `{"orders": 10}`.
        """
        __tracebackhide__ = True

        def look() -> tuple[list[str], list[str], None]:
            offsets = _if_there(lambda: self.admin.offsets.committed(group_id, None)) or {}
            found: dict[str | tuple[str, int], int | None] = dict.fromkeys(expected)
            for at, committed in offsets.items():
                if at.topic in expected:
                    found[at.topic] = (found[at.topic] or 0) + committed.offset
                elif (at.topic, at.partition) in expected:
                    found[at.topic, at.partition] = committed.offset
            return _fields(expected), _fields(found), None

        _wait_equal(look, f"the committed offsets of {group_id}", timeout_s)

    def assert_group(
        self,
        group_id: str,
        *,
        state: str | None = None,
        members: int | None = None,
        topics: Sequence[str] | None = None,
        timeout_s: float = TIMEOUT_S,
    ) -> GroupDescription | None:
        """A group is in this state ("Stable", "Empty", "Dead": there is none), has so many members, who read these
        topics. What is None may be as it will. Returns its description."""
        __tracebackhide__ = True
        expected = {"state": state, "members": members, "topics": None if topics is None else sorted(topics)}
        expected = {name: value for name, value in expected.items() if value is not None}

        def look() -> tuple[list[str], list[str], GroupDescription | None]:
            group = _if_there(lambda: self.admin.groups.describe(group_id))
            found = {
                "state": group.state if group else "Dead",
                "members": len(group.members) if group else 0,
                "topics": sorted({topic for member in group.members for topic in member.topics}) if group else [],
            }
            return _fields(expected), _fields({name: found[name] for name in expected}), group

        return _wait_equal(look, f"the group {group_id}", timeout_s)


def _if_there(ask: Callable[[], T]) -> T | None:
    """What there is; None where a topic or a group is missing so far."""
    try:
        return ask()
    except KafkaError as error:
        if error.code not in (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.GROUP_ID_NOT_FOUND):
            raise
        return None


def _wait_equal(look: Callable[[], tuple[list[str], list[str], T]], what: str, timeout_s: float) -> T:
    """Look until both are the same. Raises: AssertionError, with the difference."""
    __tracebackhide__ = True
    deadline_s = time.monotonic() + timeout_s
    while True:
        expected, found, result = look()
        if expected == found:
            return result
        if time.monotonic() >= deadline_s:
            lines = [line.rstrip("\n") for line in difflib.ndiff(expected, found) if not line.startswith("?")]
            raise AssertionError("\n".join([f"{what} differ (- expected, + found):", *(lines or ["  nothing"])]))
        time.sleep(LOOK_AGAIN_S)


def _fields(values: Mapping[Any, Any]) -> list[str]:
    return [f"{_name(name)}: {value!r}" for name, value in values.items()]


def _name(name: Any) -> str:
    return "-".join(map(str, name)) if isinstance(name, tuple) else str(name)
