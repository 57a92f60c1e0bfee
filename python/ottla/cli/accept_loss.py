"""`ottla topics accept-loss`: bring back a partition whose up-to-date replicas are permanently lost."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Final

import typer

from ottla._common.topics import ELECTION_ACCEPT_LOSS
from ottla.cli.clients import run_admin
from ottla.cli.completion import complete_topics
from ottla.cli.confirmation import Yes, confirm
from ottla.cli.options import BOOTSTRAP_DEFAULT, AsJson, Bootstrap
from ottla.cli.output import print_done, print_notice
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla.client import Admin

TIMEOUT_MS: Final = 30_000


def accept_loss(
    name: Annotated[str, typer.Argument(help="The topic's name.", autocompletion=complete_topics)],
    partition: Annotated[int, typer.Argument(help="The partition's index.")],
    bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT,
    yes: Yes = False,
    as_json: AsJson = False,
) -> None:
    """Bring an offline partition back without the records on its lost disks or brokers.

    An out-of-sync replica becomes the leader if one is live. Otherwise the partition starts again, empty, at offset 0.

    Example: ottla topics accept-loss clicks 3
    """
    from ottla.client import LATEST, TopicPartition

    confirm(f"Permanently discard the records of {name}-{partition} that no live broker has?", yes=yes)
    at = TopicPartition(name, partition)

    async def main(admin: Admin) -> tuple[int | None, int]:
        await _elect(admin, name, partition)
        end_offset = (await admin.offsets.list_offsets({at: LATEST}))[at].offset
        return admin.network.view.leader(at), end_offset

    leader, end_offset = run_admin(bootstrap_server, main, topics=[name])
    text = f"{name}-{partition} is led by broker {leader}, and continues at offset {end_offset}."
    print_done(text, as_json=as_json, topic=name, partition=partition, leader=leader, end_offset=end_offset)
    print_notice("groups that have committed a higher offset would skip new records: see `ottla groups reset-offsets`")


async def _elect(admin: Admin, name: str, partition: int) -> None:
    """Request the election, or raise `KafkaError`."""
    from ottla._protocol.messages.elect_leaders import ElectLeadersRequest, TopicPartitions
    from ottla._protocol.versions import ApiKey

    wanted = (TopicPartitions(topic=name, partitions=(partition,)),)
    request = ElectLeadersRequest(election_type=ELECTION_ACCEPT_LOSS, topic_partitions=wanted, timeout_ms=TIMEOUT_MS)
    response = await admin.network.send_any(ApiKey.ELECT_LEADERS, request)
    for topic in response.replica_election_results:
        for result in topic.partition_result:
            if result.error_code is not ErrorCode.NONE:
                raise KafkaError(result.error_code, result.error_message)
    if response.error_code is not ErrorCode.NONE:
        raise KafkaError(response.error_code, "the election failed; only Ottla's controller can accept a loss")
