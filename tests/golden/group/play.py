"""Plays a scenario against a broker and records its responses, with placeholders for run-specific values."""

from __future__ import annotations

import re
import time
import uuid
from collections.abc import Mapping
from typing import Any

from msgspec import Struct, structs

from ottla._protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from ottla._protocol.versions import ApiKey
from ottla.errors import ErrorCode
from tests.golden.group.steps import Receive, Send, Step, Wait
from tests.kit.wire import ClosedByBroker, Wire

TOPIC = "golden"
DESCRIBE_RETRIES_MAX = 10
_UUID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}")


def substitute(value: Any, names: Mapping[str, Any]) -> Any:
    """Replace the placeholders in a message with their values."""
    if isinstance(value, str) and value.startswith("$"):
        for name in sorted(names, key=len, reverse=True):
            if value == f"${name}":
                return names[name]
            if value.startswith(f"${name}"):
                return str(names[name]) + value[len(name) + 1 :]
        raise KeyError(value)
    if isinstance(value, tuple):
        return tuple(substitute(v, names) for v in value)
    if isinstance(value, Struct):
        changed = {name: substitute(item, names) for name, item in structs.asdict(value).items()}
        return structs.replace(value, **changed)
    return value


def plain(value: Any, names: Mapping[str, Any]) -> Any:
    """Convert a message to JSON, with placeholders for run-specific values."""
    if isinstance(value, ErrorCode):
        return value.name
    if isinstance(value, str):
        for name, meaning in names.items():
            if isinstance(meaning, str) and meaning:
                value = value.replace(meaning, f"${name}")
        return _UUID.sub("<uuid>", value)
    if isinstance(value, uuid.UUID):
        return next((f"${name}" for name, meaning in names.items() if meaning == value), str(value))
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, tuple | list):
        return [plain(v, names) for v in value]
    if isinstance(value, Struct):
        found = {name: plain(item, names) for name, item in structs.asdict(value).items()}
        if found.get("error_message") not in (None, "", "NONE"):
            found["error_message"] = "<text>"
        # Ottla's own tagged fields are not on the wire while they have their defaults.
        absent = {name for name in ("has_member_events", "member_events") if not found.get(name)}
        return {k: v for k, v in found.items() if k not in {"throttle_time_ms", *absent}}
    return value


def settle_order(api: ApiKey, response: Any, names: Mapping[str, Any]) -> Any:
    """Sort unordered lists, and omit the broker's other groups."""
    if not isinstance(response, dict):
        return response
    if api is ApiKey.LIST_GROUPS:
        response["groups"] = sorted((g for g in response["groups"] if g["group_id"].startswith("$g")), key=str)
    if api is ApiKey.OFFSET_FETCH:
        for group in [response, *response["groups"]]:
            group["topics"] = sorted(group["topics"], key=str)
            for topic in group["topics"]:
                topic["partitions"] = sorted(topic["partitions"], key=str)
    if api is ApiKey.DESCRIBE_GROUPS:
        for group in response["groups"]:
            group["members"] = sorted(group["members"], key=str)
        response["groups"] = sorted(response["groups"], key=str)
    if api is ApiKey.DELETE_GROUPS:
        response["results"] = sorted(response["results"], key=str)
    if api is ApiKey.JOIN_GROUP:
        response["members"] = sorted(response["members"], key=str)
    if api is ApiKey.FIND_COORDINATOR:
        for found in [response, *response["coordinators"]]:
            for key in ("port", "node_id", "host"):
                found[key] = "given" if found[key] not in (-1, "") else found[key]
    return response


class Player:
    """One broker, reached over sockets."""

    def __init__(self, port: int) -> None:
        self._port = port

    def topic_id(self) -> uuid.UUID:
        with Wire(self._port) as wire:
            request = MetadataRequest(topics=(MetadataRequestTopic(name=TOPIC),))
            (topic,) = wire.request(ApiKey.METADATA, 12, request).topics
            assert topic.error_code is ErrorCode.NONE, topic
            assert topic.topic_id is not None
            return topic.topic_id  # type: ignore[no-any-return]

    def play(self, steps: list[Step], *, group_id: str) -> list[Any]:
        """Return the responses in the order of the receiving steps, with "closed" for a closed connection."""
        names: dict[str, Any] = {"g": group_id, "topic": TOPIC, "topic-id": self.topic_id()}
        wires: dict[str, Wire] = {}
        sent: dict[str, Send] = {}
        responses = []
        try:
            for step in steps:
                match step:
                    case Wait(ms):
                        time.sleep(ms / 1000)
                    case Send(connection, api, version, message, client_id):
                        wire = wires.get(connection)
                        if wire is None:
                            wire = wires[connection] = Wire(self._port)
                        sent[connection] = step
                        wire.send(api, version, substitute(message, names), client_id=client_id)
                    case Receive(connection, keep):
                        requested = sent[connection]
                        try:
                            response = wires[connection].receive(requested.api, requested.version)
                            for _ in range(DESCRIBE_RETRIES_MAX):
                                if (
                                    requested.api is not ApiKey.DESCRIBE_GROUPS
                                    or response.groups[0].group_state != "Dead"
                                ):
                                    break
                                # A rejected first join creates the group, and gets its response before the record is
                                # written.
                                time.sleep(0.02)
                                message = substitute(requested.message, names)
                                response = wires[connection].request(requested.api, requested.version, message)
                        except ClosedByBroker:
                            wires.pop(connection).close()
                            responses.append("closed")
                            continue
                        for name, field in keep.items():
                            names[name] = getattr(response, field)
                        responses.append(settle_order(requested.api, plain(response, names), names))
        finally:
            for wire in wires.values():
                wire.close()
        return responses
