"""`ottla cluster`."""

from __future__ import annotations

import base64
from pathlib import Path
from typing import Annotated, Any

import typer

from ottla.cli import maintenance
from ottla.cli.clients import open_admin, run_admin
from ottla.cli.options import BOOTSTRAP_DEFAULT, AsJson, Bootstrap, key_values
from ottla.cli.output import print_cause, print_done, print_json, print_notice, print_rows, run
from ottla.cli.reassignment.commands import decommission, rebalance
from ottla.client import Admin
from ottla.errors import ErrorCode, KafkaError

app = typer.Typer(
    add_completion=False,
    no_args_is_help=True,
    help="Start a local cluster, show nodes, move replicas, and manage controllers.",
)


@app.command()
def describe(bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT, as_json: AsJson = False) -> None:
    """Show the cluster's id and its brokers.

    Example: ottla cluster describe -b localhost:9092
    """
    from ottla.console.availability import check_availability

    async def main() -> dict[str, Any]:
        async with open_admin(bootstrap_server) as admin:
            state, found = await check_availability(admin), await admin.describe_cluster()
        print_cause(state.no_controller, as_json=as_json)
        brokers = [
            {"id": b.node_id, "host": b.host, "port": b.port, "rack": b.rack}
            | {"status": "unreachable" if b.node_id in state.unresponsive else "up"}
            for b in found.brokers
        ]
        # Without permission to describe the quorum, only the broker that forwards requests is known.
        controller_id = state.quorum.leader_id if state.quorum else None if state.no_controller else found.controller_id
        return {"cluster_id": found.cluster_id, "controller_id": controller_id, "brokers": brokers}

    cluster = run(main)
    if as_json:
        print_json(cluster)
    else:
        controller = "no controller" if cluster["controller_id"] is None else f"controller {cluster['controller_id']}"
        print(f"cluster {cluster['cluster_id']}, {controller}")
        columns = ["id", "host", "port", "rack", "status"]
        print_rows(cluster["brokers"], columns, as_json=False, empty="There are no brokers.")
    if cluster["controller_id"] is None:
        raise typer.Exit(1)


@app.command()
def up(
    brokers: Annotated[int, typer.Option("--brokers", min=1, help="The number of brokers.")] = 3,
    port: Annotated[
        int,
        typer.Option("--port", help="The first of consecutive broker ports; 0: free ones. Controllers use free ones."),
    ] = 9092,
    data_dir: Annotated[Path, typer.Option("--data-dir", "-d", help="The data directory.")] = Path("./ottla-cluster"),
    secure: Annotated[
        bool, typer.Option("--secure", help="Enable TLS on all links, an admin user and ACLs, and write a client file.")
    ] = False,
    overrides: Annotated[
        list[str] | None, typer.Option("--set", metavar="KEY=VALUE", help="A setting for every node. Repeatable.")
    ] = None,
) -> None:
    """Start a cluster on this machine, show it live, and kill or start its brokers at a prompt.

    Topics get three replicas, or one on each broker if there are fewer. Type `kill 2` to watch a failover.

    Example: ottla cluster up --brokers 3
    """
    from ottla.cli.cluster_up import run as run_cluster

    run_cluster(brokers=brokers, port=port, data_dir=data_dir, secure=secure, settings=key_values(overrides or []))


@app.command("log-dirs")
def log_dirs(bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT, as_json: AsJson = False) -> None:
    """Show the brokers' log directories and their free space.

    Example: ottla cluster log-dirs
    """

    async def main(admin: Admin) -> list[dict[str, Any]]:
        return [
            {
                "broker": d.broker_id,
                "path": d.path,
                "error": d.error.name,
                "partitions": d.partitions_count,
                "partitions_bytes": d.partitions_bytes,
                "total_bytes": d.total_bytes,
                "usable_bytes": d.usable_bytes,
            }
            for d in await admin.describe_log_dirs()
        ]

    columns = ["broker", "path", "error", "partitions", "partitions_bytes", "total_bytes", "usable_bytes"]
    print_rows(run_admin(bootstrap_server, main), columns, as_json=as_json, empty="There are no log directories.")


NodeId = Annotated[int, typer.Argument(help="The node's id.")]


@app.command()
def quorum(bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT, as_json: AsJson = False) -> None:
    """Show the active controller, the other voters, and how far each node lags behind the metadata.

    "silent s" is the time since the active controller heard from a node, or "-" if it has not since its election.

    Example: ottla cluster quorum
    """
    from ottla.console.availability import REMEDY, check_availability

    async def main() -> list[dict[str, Any]]:
        async with open_admin(bootstrap_server) as admin:
            state = await check_availability(admin)
        if state.error is not None:
            raise state.error
        if (found := state.quorum) is None:
            print_cause(f"{state.no_controller} {REMEDY}", as_json=as_json)
            known = dict.fromkeys(state.round_trips_ms, "no leader") | dict.fromkeys(state.unresponsive, "unreachable")
            return [dict.fromkeys(columns) | {"id": node, "status": text} for node, text in sorted(known.items())]
        status = {voter.node_id: "follower" for voter in found.voters} | {found.leader_id: "leader"}
        newest_ms = max(voter.last_fetch_ms for voter in found.voters)  # the leader's clock
        return [
            {
                "id": node.node_id,
                "status": status.get(node.node_id, "observer"),
                "lag": max(0, found.high_watermark - max(node.log_end_offset, 0)),
                "directory_id": base64.urlsafe_b64encode(found.directory_id(node.node_id).bytes).decode().rstrip("="),
                "endpoints": ",".join(
                    f"{host}:{port}" for host, port in found.listeners.get(node.node_id, {}).values()
                ),
                "silent_s": max(0, newest_ms - node.last_fetch_ms) // 1000 if node.last_fetch_ms >= 0 else None,
            }
            for node in found.voters + found.observers
        ]

    columns = ["id", "status", "lag", "directory_id", "endpoints", "silent_s"]
    print_rows(rows := run(main), columns, as_json=as_json, empty="There are no controllers.")
    if all(row["status"] != "leader" for row in rows):
        raise typer.Exit(1)


for command in (rebalance, decommission, maintenance.elect_leaders, maintenance.features, maintenance.ok_to_stop):
    app.command()(command)


@app.command("add-controller")
def add_controller(node_id: NodeId, bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT, as_json: AsJson = False) -> None:
    """Make a running controller a voter.

    Example: ottla cluster add-controller 4
    """

    async def main(admin: Admin) -> None:
        found = await admin.cluster.describe_quorum()
        if node_id not in found.listeners:
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"node {node_id} does not run as a controller of this cluster")
        await admin.cluster.add_voter(node_id, found.directory_id(node_id), found.listeners[node_id])

    run_admin(bootstrap_server, main)
    print_done(f"Node {node_id} is a voter.", as_json=as_json, node_id=node_id)


@app.command("remove-controller")
def remove_controller(
    node_id: NodeId, bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT, as_json: AsJson = False
) -> None:
    """Remove a controller from the voters.

    Example: ottla cluster remove-controller 4
    """

    async def main(admin: Admin) -> None:
        found = await admin.cluster.describe_quorum()
        if node_id not in {voter.node_id for voter in found.voters}:
            raise KafkaError(ErrorCode.VOTER_NOT_FOUND, f"node {node_id} is not a voter")
        await admin.cluster.remove_voter(node_id, found.directory_id(node_id))

    run_admin(bootstrap_server, main)
    print_done(f"Node {node_id} is no longer a voter.", as_json=as_json, node_id=node_id)


@app.command("unregister")
def unregister(node_id: NodeId, bootstrap_server: Bootstrap = BOOTSTRAP_DEFAULT, as_json: AsJson = False) -> None:
    """Unregister a permanently stopped broker. Run `ottla cluster decommission` first.

    Example: ottla cluster unregister 4
    """
    from ottla.console.availability import check_availability
    from ottla.console.formatting import counted

    async def main(admin: Admin) -> None:
        if node_id in (await check_availability(admin, topics=None, with_quorum=False)).round_trips_ms:
            text = f"broker {node_id} is running, and would register again at once: stop it first"
            raise KafkaError(ErrorCode.INVALID_REQUEST, text)
        topics = admin.network.view.topics.values()
        left = sum(node_id in partition.replicas for topic in topics for partition in topic.partitions.values())
        await admin.cluster.unregister_broker(node_id)
        if left:
            remedy = f"`ottla cluster decommission {node_id} --execute` rebuilds them on other brokers"
            print_notice(f"broker {node_id} still has {counted(left, 'replica')}: {remedy}")

    run_admin(bootstrap_server, main)
    print_done(f"Broker {node_id} is unregistered.", as_json=as_json, node_id=node_id)


@app.command()
def recover(
    data_dir: Annotated[Path, typer.Argument(help="The metadata directory of a stopped controller.")],
    execute: Annotated[bool, typer.Option("--execute", help="Recover. Default: only show the log's end.")] = False,
    as_json: AsJson = False,
) -> None:
    """Make one controller the only voter, after the permanent loss of a majority. Metadata that it lacks is lost.

    Example: ottla cluster recover /var/lib/ottla --execute
    """
    from ottla.offline.recover_quorum import REJECTIONS, recover_quorum

    try:
        found = recover_quorum(data_dir, execute=execute)
    except REJECTIONS as error:
        raise typer.BadParameter(str(error)) from error
    if as_json:
        names = ("node_id", "voters", "epoch", "log_end_offset")
        print_json({name: getattr(found, name) for name in names} | {"executed": execute})
        return
    voters = ", ".join(map(str, found.voters))
    print(f"node {found.node_id}: voters {voters}; epoch {found.epoch}; the log ends at offset {found.log_end_offset}")
    print(f"Node {found.node_id} is now the only voter." if execute else "Add --execute to make it the only voter.")
