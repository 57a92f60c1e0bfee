"""Lightweight connectors against real endpoints: rotating files, sockets, HTTP, a mail server."""

from __future__ import annotations

import json
import socket
import socketserver
import threading
import urllib.error
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

from ottla.client.sync import Producer
from tests.kit.connect_worker import alone, lines_of, read_json_values
from tests.kit.ports import free_port
from tests.kit.waiting import wait_until


def config_file(tmp_path: Path, **connectors: dict[str, Any]) -> Path:
    file = tmp_path / "connectors.json"
    file.write_text(json.dumps({"worker": {"offset.flush.interval.ms": 300}, "connectors": connectors}))
    return file


@pytest.mark.slow
def test_logs_through_rotation_and_restart(servers: str, tmp_path: Path) -> None:
    log = tmp_path / "access.log"
    lines = [f'::1 - - [20/Dec/2026:12:00:01 +0000] "GET /{n} HTTP/1.1" 200 1\n' for n in range(8)]
    log.write_text("".join(lines[:2]))
    settings = {"connector.class": "ottla.LogFileSource", "files": str(log), "topic": "access", "format": "access"}
    config = config_file(tmp_path, logs=settings)
    with alone(servers, tmp_path, config) as worker:
        worker.rest.until("/connectors/logs/offsets", lambda found: found["offsets"] != [])
        with log.open("a") as old:
            log.rename(tmp_path / "access.log.1")
            log.write_text(lines[3])
            old.write(lines[2])  # the server has not opened the new file yet
        assert [row["path"] for row in read_json_values(servers, "access", 4)] == [f"/{n}" for n in range(4)]
    log.rename(tmp_path / "access.log.1")
    with (tmp_path / "access.log.1").open("a") as old:
        old.write(lines[4])
    log.write_text(lines[5])
    with alone(servers, tmp_path, config):
        rows = read_json_values(servers, "access", 2)
    assert [row["path"] for row in rows] == ["/4", "/5"]


@pytest.mark.slow
def test_syslog(servers: str, tmp_path: Path) -> None:
    port = free_port()
    settings = {"connector.class": "ottla.SyslogSource", "port": port, "topic": "syslog"}
    with alone(servers, tmp_path, config_file(tmp_path, syslog=settings)) as worker:
        worker.rest.until_running("syslog")

        def is_listening() -> bool:
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", port)) == 0

        wait_until(is_listening, "the port is not open")
        with socket.create_connection(("127.0.0.1", port)) as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
            tcp.sendall(b"<165>1 2026-12-20T12:00:01Z web app - - - by tcp\n")
            udp.sendto(b"<34>Dec 20 12:00:01 web su: by udp", ("127.0.0.1", port))
            rows = read_json_values(servers, "syslog", 2)
    assert {row["message"] for row in rows} == {"by tcp", "by udp"}


@pytest.mark.slow
def test_http_push_responds_after_the_write(servers: str, tmp_path: Path) -> None:
    port = free_port()
    settings = {"connector.class": "ottla.HttpPushSource", "port": port, "topic": "pushed", "token": "secret"}

    def post(token: str) -> int:
        headers = {"Content-Type": "application/json", "Authorization": f"Bearer {token}"}
        request = urllib.request.Request(f"http://127.0.0.1:{port}/orders", b'[{"id":1},{"id":2}]', headers)
        try:
            with urllib.request.urlopen(request, timeout=30) as response:
                return int(response.status)
        except urllib.error.HTTPError as rejected:
            with rejected:
                return rejected.code
        except OSError:
            return 0

    with alone(servers, tmp_path, config_file(tmp_path, push=settings)) as worker:
        wait_until(lambda: post("wrong") == 401, "the port is not open")
        assert post("secret") == 204
        assert worker.rest.request("GET", "/connectors/push/config")[2]["token"] == "[hidden]"
    assert read_json_values(servers, "pushed", 2) == [{"id": 1}, {"id": 2}]


@pytest.mark.slow
def test_http_sink_retries_and_reports_rejected_records(servers: str, tmp_path: Path) -> None:
    taken: list[Any] = []
    responses = [503, 200, 400]

    class Hook(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["Content-Length"]))
            status = responses.pop(0) if responses else 200
            taken.append((json.loads(body), status))
            self.send_response(status)
            self.send_header("Content-Length", "0")
            self.end_headers()

        def log_message(self, *_: Any) -> None:
            """Suppress request logging."""

    with ThreadingHTTPServer(("127.0.0.1", 0), Hook) as server, Producer(servers) as producer:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        for number in range(3):
            producer.send("hooks", b'{"n":%d}' % number)
        settings = {
            "connector.class": "ottla.HttpSink",
            "topics": "hooks",
            "url": f"http://127.0.0.1:{server.server_port}/",
            "errors.tolerance": "all",
            "errors.deadletterqueue.topic.name": "hooks-dead",
        }
        producer.flush()
        with alone(servers, tmp_path, config_file(tmp_path, hook=settings)):
            wait_until(lambda: len(taken) == 4, f"{taken}")
        server.shutdown()
    assert taken == [({"n": 0}, 503), ({"n": 0}, 200), ({"n": 1}, 400), ({"n": 2}, 200)]
    assert read_json_values(servers, "hooks-dead", 1) == [{"n": 1}]


@pytest.mark.slow
def test_mails(servers: str, tmp_path: Path) -> None:
    mails: list[str] = []

    class MailServer(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            self.wfile.write(b"220 test\r\n")
            while line := self.rfile.readline().strip():
                if line.upper() == b"DATA":
                    self.wfile.write(b"354 go on\r\n")
                    text = b""
                    while (part := self.rfile.readline()) != b".\r\n":
                        text += part
                    mails.append(text.decode())
                self.wfile.write(b"221 bye\r\n" if line.upper() == b"QUIT" else b"250 ok\r\n")

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), MailServer) as server, Producer(servers) as producer:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        for number in range(3):
            producer.send("alarms", b'{"disk":"sd%d"}' % number)
        producer.flush()
        settings = {
            "connector.class": "ottla.EmailSink",
            "topics": "alarms",
            "port": server.server_address[1],
            "host": "127.0.0.1",
            "from": "ottla@example.org",
            "to": "ann@example.org",
            "subject": "{value.disk} is full",
            "digest.interval.ms": 500,
        }
        with alone(servers, tmp_path, config_file(tmp_path, mail=settings)):
            wait_until(lambda: len(mails) == 1, f"{mails}")
        server.shutdown()
    assert "Subject: sd0 is full (and 2 more)" in mails[0]
    assert "{disk=sd2}" in mails[0]


@pytest.mark.slow
def test_files_hold_each_record_once_through_kills(servers: str, tmp_path: Path) -> None:
    target, count = tmp_path / "files", 500
    settings = {
        "connector.class": "ottla.FilesSink",
        "topics": "kept",
        "directory": str(target),
        "max.bytes": 300,
        "max.age.ms": 1000,
        "consumer.override.session.timeout.ms": 6000,
        "consumer.override.group.protocol": "classic",
    }
    config = config_file(tmp_path, files=settings)

    def finished() -> list[str]:
        return [line for file in sorted(target.glob("[!.]*")) for line in lines_of(file)]

    with Producer(servers) as producer:
        for number in range(count):
            producer.send("kept", b"%d" % number)
        producer.flush()
        with alone(servers, tmp_path, config) as worker:
            wait_until(lambda: len(finished()) > 50, "no files")
            worker.kill()
        for number in range(count, count + 50):
            producer.send("kept", b"%d" % number)
    with alone(servers, tmp_path, config):
        wait_until(lambda: len(finished()) >= count + 50, "records are missing")
    assert finished() == [str(number) for number in range(count + 50)]
