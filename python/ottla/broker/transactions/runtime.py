"""The transaction coordinator of this broker: transactional ids, in the shards of `__transaction_state`.

The state machine has the logic. This module does its I/O: it allocates producer ids, and writes the markers of prepared
transactions, retrying until every partition has one.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping
from functools import partial
from typing import TYPE_CHECKING, Final, cast

import trio

from ottla._common.backoff import backoff
from ottla._common.topics import SYNC_ENABLE, TRANSACTION_STATE
from ottla._native import DataPlane
from ottla._protocol.messages.create_topics import CreateTopicsRequest, CreateTopicsResponse
from ottla.broker.batching import RequestBatch
from ottla.broker.config import BrokerConfig
from ottla.broker.coordinator.coordinated_topic import CoordinatedTopic, internal_replication_factor
from ottla.broker.coordinator.core.shard import TransactionEnd
from ottla.broker.coordinator.runtime import CoordinatorRuntime
from ottla.broker.metadata.core.features import TRANSACTION_VERSION_FEATURE
from ottla.broker.metadata.core.history import first_producer_id
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.metadata.runtime import Published
from ottla.broker.network.pending_reply import Get, PendingReply
from ottla.broker.observability.event_log import EventLog
from ottla.broker.tasks import start_unless_stopped
from ottla.broker.transactions.core.config import TransactionConfig
from ottla.broker.transactions.producer_ids import ProducerIds
from ottla.errors import ErrorCode

if TYPE_CHECKING:
    from ottla._protocol.messages.end_txn import EndTxnRequest
    from ottla._protocol.messages.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
    from ottla.broker.transactions.core.ending import PendingCompletion
    from ottla.broker.transactions.core.machine import TransactionMachine
    from ottla.broker.transactions.markers import Results
    from ottla.broker.transactions.routing import MarkerRouter

log = EventLog("transaction_coordinator")

TopicPartition = tuple[str, int]

WRITE_TIMEOUT_MS: Final = 5_000
"""Maximum time for a state transition to commit before the client gets a retriable error (a constant in Kafka too)."""
RETRY_MS_MIN: Final = 20
RETRY_MS_MAX: Final = 1_000
"""Bounds of the backoff between attempts to write markers."""
COMPLETIONS_PER_ITERATION: Final = 16
"""Transactions to complete per event loop iteration. Thousands may time out at once, at up to 1 ms each."""
COMPLETIONS_WITHOUT_TASK_MAX: Final = 64
"""With more transactions in progress, each further one is completed by a task, within that limit."""
_REJECTIONS: Final = (ErrorCode.INVALID_PRODUCER_EPOCH, ErrorCode.TRANSACTION_COORDINATOR_FENCED)


class TransactionCoordinator:
    """The transaction coordinator of this broker."""

    def __init__(
        self,
        plane: DataPlane,
        markers: MarkerRouter,
        producer_ids: ProducerIds,
        *,
        node_id: int,
        image: Callable[[], MetadataImage],
        create_topics: Callable[[CreateTopicsRequest], Awaitable[CreateTopicsResponse]],
        config: BrokerConfig,
        is_alone: Callable[[], bool],
        request_batch: RequestBatch | None = None,
    ) -> None:
        """Initialize with no shards.

        Args:
            markers: Writes markers to partitions.
            image: Returns the current metadata.
            create_topics: Creates topics and waits until they are served.
            config: The initial broker configuration; `on_published` updates it.
            is_alone: Returns whether this is a single-broker cluster that cannot grow, so topics have one replica.
            request_batch: Combines the writes of requests that arrive together.
        """
        self._markers = markers
        self._producer_ids = producer_ids
        self._image = image
        self._config = config
        self._machine_config = transaction_config(config, image())
        self._is_alone = is_alone
        self._nursery: trio.Nursery | None = None
        self._completing: set[PendingCompletion] = set()
        self._limiter = trio.CapacityLimiter(COMPLETIONS_PER_ITERATION)
        self.runtime: CoordinatorRuntime[TransactionMachine] = CoordinatorRuntime(
            TRANSACTION_STATE,
            self._new_machine,
            write_timeout_ms=WRITE_TIMEOUT_MS,
            on_decided=self._take_completions,
            request_batch=request_batch,
        )
        self.topic = CoordinatedTopic(
            TRANSACTION_STATE, self.runtime, plane=plane, node_id=node_id, image=image, create_topics=create_topics
        )

    def _new_machine(self) -> TransactionMachine:
        # Imported lazily, because most brokers start without transactions.
        from ottla.broker.transactions.core.machine import TransactionMachine

        return TransactionMachine(self._machine_config)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run the coordinator until cancelled."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            await nursery.start(self.runtime.run)
            task_status.started()

    def on_published(self, published: Published) -> None:
        """Apply new metadata after its partitions are served: leadership and settings."""
        self._config = published.config
        changed = transaction_config(published.config, published.image)
        if changed != self._machine_config:
            self._machine_config = changed
            self.runtime.for_each_machine(lambda machine: setattr(machine, "config", changed))
        if published.delta.base.topics is not published.image.topics or published.is_retry:
            self.topic.follow(published, compression="none")

    # Routing

    def partition_for(self, transactional_id: str) -> int:
        """Return the id's partition. Raise `KafkaError` (NOT_COORDINATOR) if the topic does not exist yet."""
        return self.topic.partition_for(transactional_id)

    async def ensure_topic(self) -> None:
        """Create `__transaction_state` unless it exists. On failure, raise `KafkaError` (COORDINATOR_NOT_AVAILABLE)."""
        if self.topic.exists:
            return
        config = self._config
        replicas = internal_replication_factor(
            config, "transaction.state.log.replication.factor", is_alone=self._is_alone()
        )
        await self.topic.ensure(
            partitions=config.integer("transaction.state.log.num.partitions"),
            replication_factor=replicas,
            configs={
                "cleanup.policy": "compact",
                "compression.type": "uncompressed",
                "min.insync.replicas": str(min(replicas, config.integer("transaction.state.log.min.isr"))),
                "segment.bytes": str(config.integer("transaction.state.log.segment.bytes")),
                "unclean.leader.election.enable": "false",
                # Without its state, a transaction would hang or be committed by its successor. The registry and the
                # redrive of queues use transactions, so this does not follow the brokers' default.
                SYNC_ENABLE: "true",
            },
        )

    # Requests. Each may raise `KafkaError`; see `CoordinatorRuntime.write_nowait`.

    async def init_producer_id(self, request: InitProducerIdRequest) -> InitProducerIdResponse:
        """Initialize a transactional producer."""
        transactional_id = request.transactional_id or ""
        partition = self.topic.partition_for(transactional_id)
        spare = await self.spare_producer_id(transactional_id)
        result = await self.runtime.write(
            partition,
            lambda machine, token, now: machine.init_producer_id(request, token, now, spare_producer_id=spare),
        )
        return cast("InitProducerIdResponse", result)

    def end(self, request: EndTxnRequest, *, client_version: int, spare: int | None) -> object | PendingReply:
        """Commit or abort a transaction. The result is an `EndTxnResponse`. `spare` is from `spare_producer_id`."""
        return self.runtime.write_nowait(
            self.topic.partition_for(request.transactional_id),
            lambda machine, token, now: machine.end(
                request, token, now, client_version=client_version, spare_producer_id=spare
            ),
        )

    def needs_producer_id(self, transactional_id: str) -> bool:
        """Return whether the next transition of the transactional id may need a new producer id."""
        partition = self.topic.partition_for(transactional_id)
        return self.runtime.read(partition, lambda machine, _: machine.needs_producer_id(transactional_id))

    async def spare_producer_id(self, transactional_id: str) -> int | None:
        """Return a new producer id if `needs_producer_id`."""
        return await self._producer_ids.take() if self.needs_producer_id(transactional_id) else None

    def add(
        self,
        transactional_id: str,
        producer_id: int,
        producer_epoch: int,
        partitions: Collection[TopicPartition],
        *,
        client_version: int,
    ) -> object | PendingReply:
        """Add partitions to a transaction, all or none. The result is an `ErrorCode`."""
        return self.runtime.write_nowait(
            self.topic.partition_for(transactional_id),
            lambda machine, token, now: machine.add_partitions(
                transactional_id, producer_id, producer_epoch, partitions, token, now, client_version=client_version
            ),
        )

    def verify(
        self, transactional_id: str, producer_id: int, producer_epoch: int, partitions: Collection[TopicPartition]
    ) -> Mapping[TopicPartition, ErrorCode]:
        """Check for each partition that it is part of the transaction."""
        return self.runtime.read(
            self.topic.partition_for(transactional_id),
            lambda machine, _: machine.verify_partitions(transactional_id, producer_id, producer_epoch, partitions),
        )

    # Ending transactions

    def _take_completions(self, partition: int, machine: TransactionMachine) -> None:
        for completion in machine.take_completions():
            if completion not in self._completing:
                self._begin_completion(partition, completion)

    def _begin_completion(self, partition: int, completion: PendingCompletion) -> None:
        """Write the markers. That needs no task if this broker leads all partitions, and the first attempt succeeds."""
        epoch, found = self.topic.leader_epoch(partition), None
        if epoch is not None and len(self._completing) < COMPLETIONS_WITHOUT_TASK_MAX:
            found = self._markers.write_here(_marker(completion, epoch), sorted(completion.partitions))
        self._completing.add(completion)
        if isinstance(found, PendingReply):
            found.then(partial(self._after_attempt, partition, completion, epoch))
        else:
            self._after_attempt(partition, completion, epoch, lambda: found)

    def _after_attempt(self, partition: int, completion: PendingCompletion, epoch: int | None, get: Get) -> None:
        results: Results | None = get()
        if results is not None and {ErrorCode.NONE}.issuperset(results.values()):
            self._finish_completion(partition, completion, is_written=True)
        elif self._nursery is not None:
            start_unless_stopped(self._nursery, self._complete, partition, completion, epoch, results)

    async def _complete(
        self, partition: int, completion: PendingCompletion, epoch: int | None, results: Results | None
    ) -> None:
        await self._throttle()
        is_written = epoch is not None and await self._write_markers(partition, completion, epoch, results)
        await self._throttle()
        self._finish_completion(partition, completion, is_written=is_written)

    def _finish_completion(self, partition: int, completion: PendingCompletion, *, is_written: bool) -> None:
        self._completing.discard(completion)
        if is_written:
            self.runtime.command(partition, lambda machine, now: machine.complete(completion, now))
            self.runtime.command(partition, lambda machine, now: machine.release(completion.transactional_id, now))
        else:
            # This broker may have regained the shard, and skipped the transaction because it was still in progress.
            self.runtime.command(partition, lambda machine, now: machine.retry_completion(completion, now))

    async def _throttle(self) -> None:
        """Wait for a limiter token, which caps the number of completions in one event loop iteration."""
        if len(self._completing) > COMPLETIONS_PER_ITERATION:
            async with self._limiter:
                pass

    async def _write_markers(
        self, partition: int, completion: PendingCompletion, epoch: int, results: Results | None
    ) -> bool:
        """Write a transaction's markers, retrying until each partition has one or no longer needs one.

        Args:
            results: Those of the first attempt, if there was one.

        Returns:
            False if the coordinator epoch has ended. Another coordinator may have completed the transaction since, and
            a marker with a newer epoch would then end the producer's next transaction.
        """
        left = set(completion.partitions)
        reported: Results = {}
        delays_ms = backoff(RETRY_MS_MIN, RETRY_MS_MAX)
        while left:
            if results is None:
                if self.topic.leader_epoch(partition) != epoch:
                    return False
                results = await self._markers.write(_marker(completion, epoch), sorted(left))
            left = {at for at, error in results.items() if not self._is_settled(at, error, completion)}
            for at, error in results.items():
                if error is not reported.get(at, ErrorCode.NONE) and (at in left or error in _REJECTIONS):
                    about = {"transactional_id": completion.transactional_id, "topic": at[0], "partition": at[1]}
                    log.warning("marker_not_written", reason=error.name, is_open=at in left, **about)
            reported, results = results, None
            if left:
                await trio.sleep(next(delays_ms) / 1000)
        return True

    def _is_settled(self, at: TopicPartition, error: ErrorCode, completion: PendingCompletion) -> bool:
        """Return whether a partition no longer needs a marker."""
        if error is ErrorCode.NONE:
            return True
        if error is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION and self._image().partition(*at) is None:
            return True  # the partition was deleted
        if error in _REJECTIONS:
            # Either the partition has a later marker of this producer, so the transaction is closed there, or a
            # manually sent marker had a bogus coordinator epoch, and the transaction is still open.
            return not self._markers.is_open(at, completion.producer_id, completion.producer_epoch)
        return False


def _marker(completion: PendingCompletion, coordinator_epoch: int) -> TransactionEnd:
    producer = completion.producer_id, completion.producer_epoch
    return TransactionEnd(*producer, completion.commit, coordinator_epoch, completion.transaction_version)


def transaction_config(config: BrokerConfig, image: MetadataImage) -> TransactionConfig:
    """Build the state machine's settings from the broker configuration and the cluster's features."""
    return TransactionConfig(
        transaction_max_timeout_ms=config.integer("transaction.max.timeout.ms"),
        transactional_id_expiration_ms=config.integer("transactional.id.expiration.ms"),
        transaction_remove_expired_transaction_cleanup_interval_ms=config.integer(
            "transaction.remove.expired.transaction.cleanup.interval.ms"
        ),
        add_partitions_to_txn_retry_backoff_max_ms=config.integer("add.partitions.to.txn.retry.backoff.max.ms"),
        transaction_version=image.features.get(TRANSACTION_VERSION_FEATURE, 0),
        first_producer_id=first_producer_id(image.configs),
    )
