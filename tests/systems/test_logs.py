"""Log files of a real nginx and a real Tomcat, and syslog from a real rsyslog."""

from __future__ import annotations

import itertools
import socket
import subprocess
import time
from collections import Counter, defaultdict
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest

from tests.systems.applications import Nginx, Rsyslog, Tomcat, WebServer
from tests.systems.pipes import Pipe, Source
from tests.systems.servers import free_port, install, program, wait_until

pytestmark = pytest.mark.systems

LOGS = {"connector_class": "LogFileSource", "topic": "logs", "format": "access"}


def visit(server: WebServer, paths: list[str]) -> None:
    """Make some requests, and wait until the server has logged them."""
    for _ in range(10):
        paths.append(f"/{len(paths)}")
        assert server.get(paths[-1]) == 200
    wait_until(
        lambda: sum(f.read_text().count("\n") for f in server.directory.rglob("access*")) == len(paths), paths.copy
    )


@pytest.mark.light
def test_nginx_through_rotations_and_kills(tmp_path: Path) -> None:
    paths, log = [], tmp_path / "nginx/access.log"

    def write() -> None:
        time.sleep(0.05)  # rotated files are ordered by file time, which has a resolution of a few ms
        log.rename(f"{log}-{len(paths)}")
        log.touch()
        visit(nginx, paths)  # nginx still logs to the renamed file
        nginx.reopen_logs()
        visit(nginx, paths)

    with Nginx(log.parent) as nginx, Pipe(tmp_path, "logs", source=LOGS | {"files": f"{log}*"}) as pipe:
        visit(nginx, paths)
        pipe.through_kills(write, lambda: len(pipe.records) >= len(paths), nginx)
        assert [(value["path"], value["status"]) for value in pipe.values] == [(path, 200) for path in paths]
        nginx.get("/fail")
        with Source(LOGS, files=log.with_name("error.log"), format="nginx-error") as source:
            assert source.values(1)[0]["level"] == "error"


def test_links_similar_names_and_long_lines_through_kills(tmp_path: Path) -> None:
    for name in ("containers", "pods", "logs"):
        (tmp_path / name).mkdir()
    (tmp_path / "containers/web.log").symlink_to(pod := tmp_path / "pods/0.log")
    written, numbers = list[str](), itertools.count()

    def append(path: Path, size: int = 0) -> None:
        written.append(f"{path.name} {next(numbers)} ".ljust(size, "x"))
        with path.open("a") as file:
            file.write(f"{written[-1]}\n")

    def write() -> None:
        for _ in range(2):
            pod.rename(f"{pod}.20261229-{next(numbers):06}")
            append(pod)
        append(tmp_path / "logs/worker.log")
        append(tmp_path / "logs/worker.1.log")
        append(tmp_path / "logs/long.log", 3_500_000)

    def lines() -> list[str]:
        found, parts = [], defaultdict[bytes, list[Any]](list)
        for record, value in zip(pipe.consumed, pipe.values, strict=True):
            if record.key is None:
                found.append(value["message"])
                continue
            (line := parts[record.key]).append((record.partition, value["message"]))
            assert (record.partition, int(dict(record.headers)["ottla.part"])) == (line[0][0], len(line) - 1)
            if "ottla.continued" not in dict(record.headers):
                found.append("".join(text for _, text in line))
        return found

    append(pod)
    files = f"{tmp_path}/containers/*.log,{tmp_path}/logs/*.log"
    pipe = Pipe(tmp_path, "logs", source=LOGS | {"files": files, "format": "text", "on_data_loss": "fail"})
    pipe.partitions = 3
    with pipe:
        pipe.through_kills(write, lambda: len(lines()) >= len(written))
    assert sorted(map(hash, lines())) == sorted(map(hash, written))


def test_tomcat_through_rotations_and_kills(tmp_path: Path) -> None:
    paths, logs = [], tmp_path / "tomcat/logs"
    with (
        Tomcat(logs.parent, ".HH-mm-ss") as tomcat,
        Pipe(tmp_path, "logs", a=LOGS | {"files": logs / "access.*"}) as pipe,
    ):
        visit(tomcat, paths)
        pipe.through_kills(lambda: visit(tomcat, paths), lambda: len(pipe.records) >= len(paths), tomcat)
        assert sorted(value["path"] for value in pipe.values) == sorted(paths)
        with Source(LOGS, files=logs / "catalina.log", format="tomcat", start="end") as source:
            assert tomcat.get("/fail") == 500
            (error,) = source.values(1)
    assert error["level"] == "SEVERE"
    assert "IllegalStateException: out of stock\n" in error["message"]


def test_rsyslog_reconnects_after_each_kill(tmp_path: Path) -> None:
    """Syslog has no acknowledgements, so the promise is at most once: the flow resumes, and nothing comes twice."""
    port, numbers, since = free_port(), itertools.count(), [0]
    ways = {
        "counted": 'protocol="tcp" TCP_Framing="octet-counted" template="RSYSLOG_SyslogProtocol23Format"',
        "lines": 'protocol="tcp"',
        "precise": 'protocol="tcp" template="RSYSLOG_ForwardFormat"',
        "udp": 'protocol="udp"',
    }
    forward = f'type="omfwd" target="127.0.0.1" port="{port}" action.resumeInterval="1"'
    actions = "\n".join(f'if $programname == "{way}" then action({forward} {how})' for way, how in ways.items())

    def has_arrived() -> bool:
        with socket.create_connection(("127.0.0.1", rsyslog.port)) as sender:
            for way in ways:
                sender.sendall(f"<34>Oct 11 22:14:15 web {way}[7]: {next(numbers)}\n".encode())
        return {value["application"] for value in pipe.values if int(value["message"]) > since[-1]} == set(ways)

    source = {"connector_class": "SyslogSource", "topic": "logs", "port": port}
    with Pipe(tmp_path, "logs", source=source) as pipe, Rsyslog(tmp_path / "rsyslog", actions) as rsyslog:
        pipe.until(has_arrived)
        pipe.through_kills(lambda: since.append(next(numbers)), has_arrived, rsyslog)
    assert set(Counter(value["message"] for value in pipe.values).values()) == {1}
    assert {value["host"] for value in pipe.values} == {"web"}


@pytest.mark.parametrize("is_running", [False, True])
@pytest.mark.parametrize(
    "directives",
    [
        "create",
        "create,compress,delaycompress",
        "nocreate,compress",
        "create,extension .log",
        "create,dateext,dateformat -%Y%m%d-%s,compress",
        "create,compress,compresscmd /usr/bin/xz,compressext .xz",
        "copytruncate",
        "copytruncate,compress,delaycompress",
        "copy",
    ],
)
def test_logrotate(tmp_path: Path, directives: str, is_running: bool) -> None:
    """Each file begins with the same long header, and the writer does not append."""
    install("logrotate")
    log, header, written, found = tmp_path / "app.log", "#" * 5000, list[str](), list[str]()
    (config := tmp_path / "conf").write_text("\n".join([f"{log} {{", "rotate 9", *directives.split(","), "}\n"]))
    config.chmod(0o644)

    def read() -> bool:
        found.extend(text for record in source.poll() if (text := record.value["message"]) != header)
        return len(found) >= len(written)

    source = Source(LOGS, files=tmp_path / "*.log", format="text", on_data_loss="fail")
    file = log.open("wb", 0)
    for is_last in (False, False, True):
        with source:
            wait_until(read, found.copy)
        with source if is_running else nullcontext():
            for _ in range(2):
                lines = [f"{n:0200}" for n in range(len(written), len(written) + 1000)]
                file.write("\n".join([header, *lines, ""]).encode())
                written += lines
                if is_running:
                    read()
                time.sleep(1 if "dateext" in directives else 0)  # dated file names have a resolution of one second
                subprocess.run([program("logrotate"), "-f", "-s", tmp_path / "state", config], check=True)
                if "copy" not in directives:
                    file.close()
                    file = log.open("wb", 0)
            if is_last:
                file.close()
    with source:
        wait_until(read, found.copy)
        read()
    assert found == written
