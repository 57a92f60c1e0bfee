"""The status of an instance as JSON: topology, tasks, counts and restore progress. docs/streams.md lists the fields."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from ottla.streams.node_specs import NodeSpec, ProcessorSpec, SourceSpec
from ottla.streams.runtime.environment import Environment
from ottla.streams.runtime.stream_task import StreamTask
from ottla.streams.runtime.thread import StreamThread
from ottla.streams.topology import Topology


def status(environment: Environment, state: str, threads: Sequence[StreamThread]) -> dict[str, Any]:
    """Reads only counters, so any thread can call it while the stream threads are busy."""
    topology, settings = environment.topology, environment.settings
    members = () if environment.assigned is None else environment.assigned.members.values()
    return {
        "application_id": settings.application_id,
        "process_id": environment.state.process_id,
        "state": state,
        "paused": environment.is_paused(),
        "instances": sorted({member.host for member in members if member.host}),
        "subtopologies": [
            {
                "id": number,
                "global": topology.is_global(names),
                "nodes": [_node(topology, topology.nodes[name], settings.application_id) for name in names],
            }
            for number, names in enumerate(topology.subtopologies())
        ],
        "threads": [{"name": thread.name, "state": thread.state} for thread in threads],
        "tasks": [_task(task, thread.name) for thread in threads for task in thread.tasks.copy().values()],
    }


def _node(topology: Topology, spec: NodeSpec, application_id: str) -> dict[str, Any]:
    topics: Sequence[str] = ()
    if isinstance(spec, SourceSpec):
        kind, topics = "source", spec.topics if spec.pattern is None else [spec.pattern.pattern]
    elif isinstance(spec, ProcessorSpec):
        kind = "processor"
    else:
        kind, topics = "sink", [spec.topic] if isinstance(spec.topic, str) else []
    return {
        "name": spec.name,
        "kind": kind,
        "parents": list(spec.parents),
        "topics": [topology.full_topic_name(topic, application_id) for topic in topics],
        "stores": list(spec.stores) if isinstance(spec, ProcessorSpec) else [],
    }


def _task(task: StreamTask, thread: str) -> dict[str, Any]:
    restoration = task.restoration()
    return {
        "id": str(task.task_id),
        "subtopology": task.task_id.subtopology,
        "partition": task.task_id.partition,
        "thread": thread,
        "state": "standby" if task.is_standby else "running" if task.is_running else "restoring",
        "stream_time_ms": task.task.context.stream_time,
        "records": task.task.record_counts(),
        "dropped": [
            {"node": node, "reason": reason, "records": count}
            for (node, reason), count in dict(task.task.context.dropped).items()
        ],
        "restore": {
            "restored_records": restoration.restored_records,
            "remaining_records": restoration.remaining_records,
            "remaining_ms": restoration.remaining_ms,
        },
    }
