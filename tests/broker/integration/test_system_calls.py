"""Short and interrupted system calls, which POSIX allows, are invisible to clients."""

from __future__ import annotations

import os
import struct
from pathlib import Path

import pytest

from ottla._native import build_batch
from ottla._protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from ottla._protocol.versions import ApiKey
from ottla.errors import ErrorCode
from ottla.testing.broker import BrokerProcess
from tests.kit.kills import battle
from tests.kit.preload import preload
from tests.kit.wire import Wire

APPENDS = 2000
NAMES = ("pread", "pwrite", "pwritev", "recv", "sendmsg", "sendfile")
WEAK_CALLS = r"""
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <sys/uio.h>

static int none[12], *counts = none;

__attribute__((constructor)) static void open_counts(void) {
    const char *path = getenv("WEAK_CALLS_FILE");
    int file = path ? open(path, O_RDWR) : -1;
    void *shared = file < 0 ? MAP_FAILED : mmap(0, sizeof none, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (shared != MAP_FAILED) counts = shared;
}

enum { WHOLE, SHORT, INTERRUPTED };

/* Of each kind every second call is weak, in one way and the other in turn; `call` is its place in the counts. */
static int weakness(int call) {
    static unsigned calls[6];
    static const int ways[4] = {WHOLE, SHORT, WHOLE, INTERRUPTED};
    int how = ways[__sync_fetch_and_add(&calls[call], 1) % 4];
    if (how == WHOLE) return WHOLE;
    __sync_fetch_and_add(&counts[2 * call + how - 1], 1);
    if (how == INTERRUPTED) errno = EINTR;
    return how;
}

#define WEAKEN(call, length) \
    switch (weakness(call)) { \
        case INTERRUPTED: return -1; \
        case SHORT: length = (length) / 3 + ((length) > 0); \
    }
#define REAL(name) static __typeof__(name) *real; if (!real) real = (__typeof__(name) *)dlsym(RTLD_NEXT, #name)

ssize_t pread64(int file, void *to, size_t length, off64_t at) {
    REAL(pread64);
    WEAKEN(0, length);
    return real(file, to, length, at);
}
ssize_t pwrite64(int file, const void *from, size_t length, off64_t at) {
    REAL(pwrite64);
    WEAKEN(1, length);
    return real(file, from, length, at);
}
ssize_t pwritev(int file, const struct iovec *from, int count, off_t at) {
    REAL(pwritev);
    struct iovec first = from[0];
    switch (weakness(2)) {
        case INTERRUPTED: return -1;
        case SHORT:
            first.iov_len = first.iov_len / 3 + (first.iov_len > 0);
            return real(file, &first, 1, at);
    }
    return real(file, from, count, at);
}
ssize_t recv(int socket, void *to, size_t length, int flags) {
    REAL(recv);
    WEAKEN(3, length);
    return real(socket, to, length, flags);
}
ssize_t sendmsg(int socket, const struct msghdr *message, int flags) {
    REAL(sendmsg);
    struct msghdr weak = *message;
    WEAKEN(4, weak.msg_iovlen);
    return real(socket, &weak, flags);
}
ssize_t sendfile64(int socket, int file, off64_t *at, size_t length) {
    REAL(sendfile64);
    WEAKEN(5, length);
    return real(socket, file, at, length);
}
"""


@pytest.fixture
def weak_calls(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return a file that counts short and interrupted calls to `NAMES` in brokers started from now on."""
    counts = tmp_path / "counts"
    counts.write_bytes(bytes(8 * len(NAMES)))
    preload(WEAK_CALLS, tmp_path, monkeypatch)
    monkeypatch.setenv("WEAK_CALLS_FILE", str(counts))
    return counts


def write_together(broker: BrokerProcess) -> None:
    """Produce without waiting for responses, so that many appends are written at once."""
    with Wire(broker.port) as wire:
        wire.create("together")
        for number in range(APPENDS):
            records = build_batch([(None, b"%d" % number, 1_700_000_000_000, ())])
            data = TopicProduceData(name="together", partition_data=(PartitionProduceData(records=records),))
            wire.send(ApiKey.PRODUCE, 9, ProduceRequest(acks=-1, timeout_ms=10_000, topic_data=(data,)))
        for _ in range(APPENDS):
            response = wire.receive(ApiKey.PRODUCE, 9).responses[0].partition_responses[0]
            assert response.error_code is ErrorCode.NONE
        assert wire.values("together") == [b"%d" % number for number in range(APPENDS)]


@pytest.mark.slow
def test_acknowledged_data_survives_short_and_interrupted_system_calls(tmp_path: Path, weak_calls: Path) -> None:
    with BrokerProcess(tmp_path / "together") as broker:
        write_together(broker)
    assert battle(tmp_path / "data", seed=2, kills=2, seconds=60) == 2
    short_and_interrupted = dict(zip(NAMES, struct.iter_unpack("ii", weak_calls.read_bytes()), strict=True))
    if os.environ.get("PLAIN_SYSTEM_CALLS") == "1":
        assert short_and_interrupted.pop("sendfile") == (0, 0)
    assert all(min(both) > 0 for both in short_and_interrupted.values()), short_and_interrupted
