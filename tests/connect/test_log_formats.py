"""Parsing log lines, and where to resume after a rotation."""

from __future__ import annotations

from datetime import UTC, datetime
from itertools import groupby

import pytest
import trio

from ottla.connect.api import SourceRecord
from ottla.connect.connectors.log_files.formats import FORMATS
from ottla.connect.connectors.syslog import SyslogConfig, SyslogTask
from ottla.connect.connectors.syslog.format import SCHEMA, Frames, FramingError, parse
from ottla.connect.convert.json_values import encoder
from ottla.connect.runtime.source import Context
from tests.systems.servers import free_port

NOON = datetime(2026, 12, 20, 12, 0, 1, tzinfo=UTC)
COMBINED = (
    '10.0.0.7 - ann [20/Dec/2026:13:00:01 +0100] "GET /cart?id=1 HTTP/1.1" 200 512 "https://shop/" "curl/8 \\"x\\""'
)


def test_an_access_log_is_read_as_apache_nginx_and_tomcat_write_it() -> None:
    found = FORMATS["access"].parse(COMBINED)
    wanted = {"host": "10.0.0.7", "user": "ann", "time": NOON, "method": "GET", "path": "/cart?id=1", "status": 200}
    assert {name: found[name] for name in wanted} == wanted
    assert (found["bytes"], found["referer"], found["protocol"]) == (512, "https://shop/", "HTTP/1.1")
    tomcat = FORMATS["access"].parse('::1 - - [20/Dec/2026:12:00:01 +0000] "-" 400 -')
    assert (tomcat["method"], tomcat["path"], tomcat["bytes"], tomcat["time"]) == (None, None, 0, NOON)


@pytest.mark.parametrize(
    ("name", "line", "wanted"),
    [
        (
            "nginx-error",
            "2026/12/20 12:00:01 [error] 31#31: *7 open() failed",
            {"time": NOON, "level": "error", "process": 31, "text": "*7 open() failed"},
        ),
        (
            "apache-error",
            "[Sun Dec 20 12:00:01.000000 2026] [core:warn] [pid 9:tid 1] [client ::1:5] AH1: x",
            {"time": NOON, "level": "warn", "module": "core", "client": "::1:5", "text": "AH1: x"},
        ),
        (
            "tomcat",
            "20-Dec-2026 12:00:01.000 SEVERE [main] org.a.B.c Failed\n\tat x",
            {"time": NOON, "level": "SEVERE", "thread": "main", "logger": "org.a.B.c", "text": "Failed\n\tat x"},
        ),
    ],
)
def test_error_logs(name: str, line: str, wanted: dict[str, object]) -> None:
    found = FORMATS[name].parse(line)
    assert {key: found[key] for key in wanted} == wanted
    assert found["message"] == line


@pytest.mark.parametrize("name", [name for name, found in FORMATS.items() if found.schema is not None])
def test_an_unparsable_line_is_kept_whole_and_fits_the_schema(name: str) -> None:
    schema = FORMATS[name].schema
    assert schema is not None
    for line in ("", "rubbish", COMBINED, '[99/Foo/0000:99:99:99 +0000] "'):
        found = FORMATS[name].parse(line)
        assert found["message"] == line
        encoder(schema)(found)


def test_syslog_in_both_forms() -> None:
    modern = b'<165>1 2026-12-20T12:00:01Z web app 42 ID7 [ex@1 k="a\\"b"][o@1 x="1"] \xef\xbb\xbfhello'
    found = parse(modern, sender="::1", year=2026)
    assert found == {
        "message": "hello",
        "facility": 20,
        "severity": "notice",
        "time": NOON,
        "host": "web",
        "application": "app",
        "process": "42",
        "message_id": "ID7",
        "data": {"ex@1.k": 'a"b', "o@1.x": "1"},
        "sender": "::1",
    }
    old = parse(b"<34>Dec 20 12:00:01 web su[7]: failed", sender="::1", year=2026)
    assert (old["time"], old["application"], old["process"], old["message"]) == (NOON, "su", "7", "failed")
    for found in (old, parse(b"rubbish", sender="::1", year=2026)):
        encoder(SCHEMA)(found)


def test_length_and_line_framing_accept_any_chunking() -> None:
    for stream, wanted in ((b"5 hello3 a\nb", [b"hello", b"a\nb"]), (b"<1>one\n<1>two\r\n", [b"<1>one", b"<1>two"])):
        frames = Frames()
        assert [m for i in range(len(stream)) for m in frames.feed(stream[i : i + 1])] == wanted
    with pytest.raises(FramingError):
        Frames().feed(b"99999999999 x")


@pytest.mark.parametrize("first", [b"POST /a?b HTTP/1.1\r\n", b"GET / HTTP/1.0\r\n", b"\x16\x03\x01\n"])
def test_syslog_rejects_the_connection_of_a_browser(first: bytes) -> None:
    frames = Frames()
    assert frames.feed(first[:2]) == []
    with pytest.raises(FramingError, match="HTTP or TLS"):
        frames.feed(first[2:] + b"<14>from a web page\n")
    assert Frames().feed(b"<14>a\n" + first) == [b"<14>a", first.rstrip()]


def test_no_line_stops_the_source() -> None:
    assert FORMATS["access"].parse('h - - [01/Jan/2026:00:00:00 +9999] "GET / HTTP/1.1" 200 1')["time"] is None
    for line in (r'{"a": "\ud800"}', '{"a":' * 500 + "1" + "}" * 500, '{"a": %s}' % ("9" * 5000)):
        assert FORMATS["json"].parse(line) == {"message": line}
    assert FORMATS["json"].parse(r'{"a": "\ud83d\ude00"}') == {"a": "😀"}


def test_the_parts_of_a_syslog_message_share_a_key_and_are_numbered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ottla.connect.connectors.syslog.record_bytes_max", lambda *_: 3000)
    task, records = SyslogTask(SyslogConfig(topic="t", port=free_port()), Context("c", 0)), list[SourceRecord]()

    async def receive() -> None:
        await task.start()
        try:
            async with await trio.open_tcp_stream("127.0.0.1", task.config.port) as stream:
                await stream.send_all(b"%b\n%b\nlast\n" % (b"a" * 5000, b"b" * 5000))
                while not records or records[-1].value["message"] != "last":
                    records.extend(await task.poll())
        finally:
            await task.stop()

    trio.run(receive)
    messages = [list(parts) for _, parts in groupby(records[:-1], lambda record: record.key)]
    assert ["".join(part.value["message"] for part in parts) for parts in messages] == ["a" * 5000, "b" * 5000]
    for parts in messages:
        assert [part.headers[0].value for part in parts] == list(range(len(parts)))
        assert [len(part.headers) for part in parts] == [2] * (len(parts) - 1) + [1]
