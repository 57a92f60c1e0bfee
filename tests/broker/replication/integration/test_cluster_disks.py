"""A leader's disk drops what it had not synced, or fills up: the other replicas take over."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from ottla.client.sync import Producer
from ottla.testing.cluster import LocalCluster
from tests.kit.operating import PATIENT, create, partition, wait_formed, wait_in_sync, wait_values
from tests.kit.preload import preload
from tests.kit.waiting import wait_until

LOSSY_DISK = r"""
#define _GNU_SOURCE
#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

/* The first sync of the file that LOST_FILE names empties it, and fails. */
int fdatasync(int descriptor) {
    static int has_failed;
    char link[64], path[4096] = {0};
    snprintf(link, sizeof link, "/proc/self/fd/%d", descriptor);
    int is_named = readlink(link, path, sizeof path - 1) > 0 && strstr(path, getenv("LOST_FILE"));
    if (!is_named || has_failed++ || truncate(path, 0)) return syscall(SYS_fdatasync, descriptor);
    errno = EIO;
    return -1;
}
"""


@pytest.mark.slow
def test_a_leader_that_lost_a_segment_fetches_it_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    preload(LOSSY_DISK, tmp_path, monkeypatch)
    monkeypatch.setenv("LOST_FILE", f"node-1/t-0/{0:020}.log")
    values = [bytes([number]) * 100_000 for number in range(11)]
    with LocalCluster(tmp_path, brokers=3, settings=PATIENT) as cluster:
        wait_formed(cluster)
        leader, other = cluster.nodes[1], cluster.nodes[2]
        create(leader, "t", (1, 2, 3), values[:10], segment_bytes=str(1 << 20), min_insync_replicas="2")
        with Producer(cluster.bootstrap_servers) as producer:
            producer.send_and_wait("t", values[10])  # starts the second segment, which syncs the first one
        wait_until(lambda: "log_recovered" in leader.output_path.read_text(), leader.output_path.read_text)
        wait_in_sync(other, "t", (1, 2, 3))
        for node in cluster.nodes.values():
            wait_values(node, "t", values)
        assert "the disk has lost offsets 0 to " in leader.output_path.read_text()
        assert partition(other, "t").leader_id != 1


@pytest.mark.soak
def test_a_leader_with_a_full_disk_is_replaced_and_rejoins(tmp_path: Path) -> None:
    (disk := tmp_path / "node-1").mkdir()
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=40m", "tmpfs", disk], check=False).returncode != 0:
        pytest.skip("mounting a tmpfs takes rights that this user does not have")
    try:
        with LocalCluster(tmp_path, brokers=3, settings=PATIENT) as cluster:
            wait_formed(cluster)
            other, values = cluster.nodes[2], [bytes(500_000)] * 60
            create(other, "t", (1, 2, 3), values, min_insync_replicas="2")
            wait_in_sync(other, "t", (2, 3))
            subprocess.run(["mount", "-o", "remount,size=100m", disk], check=True)
            wait_in_sync(other, "t", (1, 2, 3))
    finally:
        subprocess.run(["umount", "--lazy", disk], check=True)
