"""The Linux calls and their portable fallbacks agree, and nothing else in the package depends on Linux."""

from __future__ import annotations

import os
import re
import resource
import subprocess
import sys
from pathlib import Path

import pytest

from ottla._common import platform

LINUX_ONLY = re.compile(
    r"""["'](/proc|/sys|/dev/shm)\b|sys\.platform|\b(prctl|F_OFD_\w+|TCP_KEEP\w+|socket\.TCP_USER_TIMEOUT|SIGRT\w+)\b"""
    r"|\b(os|select|signal)\.(sched_\w+|waitid|eventfd|pidfd\w+|memfd\w+|epoll|fdatasync|posix_f\w+|O_DIRECT|sigtimedwait)\b"
)
PROGRAM = """
import os, signal, socket, subprocess, sys
from pathlib import Path
from ottla._common import platform

directory = Path(sys.argv[1]).resolve()
with (directory / "inside").open("w") as inside, open(os.devnull) as outside:
    assert {inside.fileno(), outside.fileno()} <= set(platform.open_descriptors())
    assert [platform.is_file_in(directory, file.fileno()) for file in (inside, outside)] == [True, False]
with subprocess.Popen(["sleep", "600"]) as child:
    child.send_signal(signal.SIGSTOP)
    platform.wait_stopped(child.pid)
    child.kill()
    platform.wait_stopped(child.pid)
assert child.returncode == -signal.SIGKILL
with socket.socket() as sock:
    for option, value in platform.tcp_timeout_options(4000, keepalive=True):
        sock.setsockopt(socket.IPPROTO_TCP, option, value)
content = memoryview(platform.map_memory((3 << 20) + 5))
content[:] = os.urandom(len(content))
for number, part in enumerate((content, content[1:], content[: 2 << 20], content[:7], b"")):
    with (directory / str(number)).open("xb", buffering=0) as file:
        platform.write_uncached(file.fileno(), part)
    assert (directory / str(number)).read_bytes() == part
assert platform.usable_processors() > 0
print(platform.IS_PLAIN, platform.boot_id())
"""


def test_only_one_module_depends_on_linux() -> None:
    own = Path(platform.__file__)
    found = {path: LINUX_ONLY.search(path.read_text()) for path in own.parents[1].rglob("*.py") if path != own}
    assert not {str(path): match[0] for path, match in found.items() if match}


@pytest.mark.parametrize("forced", ["0", "1"])
def test_both_implementations_work(tmp_path: Path, forced: str) -> None:
    environment = os.environ | {"PLAIN_SYSTEM_CALLS": forced}
    output = subprocess.check_output([sys.executable, "-c", PROGRAM, tmp_path], env=environment, text=True, timeout=120)
    is_plain, *boot_id = output.split()
    assert is_plain == str(forced == "1" or sys.platform != "linux")
    assert boot_id in ([platform.boot_id()], []) or not platform.boot_id()  # the fallback needs `sysctl`


def test_an_unlimited_hard_limit_that_the_system_rejects_is_approached(monkeypatch: pytest.MonkeyPatch) -> None:
    limits = [(256, resource.RLIM_INFINITY)]

    def set_limit(_: int, wanted: tuple[int, int]) -> None:
        if not 0 < wanted[0] <= 61_440:
            raise ValueError("current limit exceeds maximum limit")
        limits.append(wanted)

    monkeypatch.setattr(resource, "getrlimit", lambda _: limits[-1])
    monkeypatch.setattr(resource, "setrlimit", set_limit)
    platform.raise_open_file_limit()
    assert limits[1:] == [(61_440, resource.RLIM_INFINITY)]


V2 = "0::/pod/app\n", "30 25 0:26 / {0} rw - cgroup2 cgroup2 rw\n"
V1 = "5:cpuset:/other\n4:cpu,cpuacct:/pod/app\n", "31 25 0:27 / {0} rw shared:9 - cgroup cgroup rw,cpu,cpuacct\n"
V1_OWN_GROUP = V1[0], "31 25 0:27 /pod/app {0} ro - cgroup cgroup rw,cpu,cpuacct\n"


@pytest.mark.parametrize(
    ("layout", "files", "quotas"),
    [
        (V2, {"pod/app/cpu.max": "150000 100000"}, [2]),
        (V2, {"pod/app/cpu.max": "max 100000", "pod/cpu.max": "10000 100000", "other/cpu.max": "9 1"}, [1]),
        (("0::/\n", V2[1]), {"cpu.max": "400000 100000"}, [4]),
        (("0::/../outside\n", V2[1]), {"cpu.max": "300000 100000"}, [3]),
        (V2, {"pod/app/cpu.max": "", "pod/cpu.max": "5 0"}, []),
        (V1, {"pod/app/cpu.cfs_quota_us": "-1", "pod/cpu.cfs_quota_us": "300000"}, [3]),
        (V1_OWN_GROUP, {"cpu.cfs_quota_us": "200000"}, [2]),
        (("", ""), {"cpu.max": "100000 100000"}, []),
    ],
)
def test_the_quotas_of_the_cgroup_and_its_ancestors_are_found(
    tmp_path: Path, layout: tuple[str, str], files: dict[str, str], quotas: list[int]
) -> None:
    (tmp_path / "cgroup").write_text(layout[0])
    (tmp_path / "mountinfo").write_text(
        "20 1 8:1 / / rw - ext4 /dev/a rw\n" + layout[1].format(rf"{tmp_path}/a\040mount")
    )
    for name, text in files.items():
        (path := tmp_path / "a mount" / name).parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text + "\n")
        path.with_name("cpu.cfs_period_us").write_text("100000\n")
    assert platform.cpu_quotas(tmp_path) == quotas


@pytest.mark.skipif(platform.IS_PLAIN, reason="only Linux has cgroups")
@pytest.mark.parametrize(
    ("quotas", "processors", "threads"), [([], 64, None), ([4, 2], 2, "2"), ([100], 64, "64")], ids=str
)
def test_processes_and_thread_pools_follow_the_lowest_limit(
    monkeypatch: pytest.MonkeyPatch, quotas: list[int], processors: int, threads: str | None
) -> None:
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(64)))
    monkeypatch.setattr(platform, "cpu_quotas", lambda: quotas)
    monkeypatch.setattr(os, "environ", {})
    platform.limit_thread_pools()
    assert (platform.usable_processors(), os.environ.get("OMP_NUM_THREADS")) == (processors, threads)
