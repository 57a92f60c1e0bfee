"""Corrupt bodies: truncated, too long, or another message. Records whether there is a response."""

from __future__ import annotations

import itertools
from collections.abc import Callable

from ottla._protocol.codec import encode_request, is_flexible
from ottla._protocol.versions import ApiKey
from tests.golden.lab import Lab, Observation, Probe, register_probe
from tests.golden.odd import GoodRequest, good_requests
from tests.golden.probes import (
    odd_cluster,
    odd_commits,
    odd_groups,
    odd_logs,
    odd_members,
    odd_reassignments,
    odd_topics,
    odd_transactions,
)
from tests.golden.wire import CLOSED
from tests.kit.wire import ClosedByBroker

SOURCES = (odd_cluster, odd_commits, odd_groups, odd_logs, odd_members, odd_reassignments, odd_topics, odd_transactions)
"""Imported for the valid requests that they register."""

CORRUPTIONS: dict[str, Callable[[bytes], bytes]] = {
    "last byte missing": lambda body: body[:-1],
    "second half missing": lambda body: body[: len(body) // 2],
    "nothing": lambda body: b"",
    "one byte more": lambda body: body + b"\0",
    "many bytes more": lambda body: body + b"\xff" * 9,
    "all ones": lambda body: b"\xff" * len(body),
    "all zeros": lambda body: bytes(len(body)),
    "first byte inverted": lambda body: bytes(byte ^ 255 if index == 0 else byte for index, byte in enumerate(body)),
    "half of it inverted": lambda body: bytes(byte ^ 255 if index % 2 else byte for index, byte in enumerate(body)),
}

SILENT = {(ApiKey.PRODUCE, "all zeros")}
"""Skipped: acks=0 has no response."""


def observe(lab: Lab, api: ApiKey, version: int, body: bytes) -> Observation:
    with lab.connect() as connection:
        try:
            connection.send_body(api, version, body)
            connection.receive_body(flexible=api is not ApiKey.API_VERSIONS and is_flexible(api, version))
        except ClosedByBroker:
            return CLOSED
    return "responded"


def register(good: GoodRequest) -> None:
    numbers = itertools.count()
    api, name = good.api, f"{good.api.name.lower()}{good.stem}"

    def send(lab: Lab) -> Observation:
        found: dict[str, dict[str, Observation]] = {}
        for version in good.versions():
            for what, corruption in CORRUPTIONS.items():
                if (api, what) not in SILENT:
                    request = good.make(lab, lab.name(f"malformed-{name}-{next(numbers)}"))
                    body = corruption(encode_request(api, version, request))
                    found.setdefault(what, {})[str(version)] = observe(lab, api, version, body)
        return found

    register_probe(Probe("malformed", name, send, None, is_by_version=True))


for _good in good_requests:
    register(_good)
