"""A producer that is still open when its process exits delivers its records, or reports how many it did not."""

from __future__ import annotations

import gc
import signal
import subprocess
import sys
import textwrap
import time
import weakref
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import anyio
import pytest

import ottla
from ottla.client import sync
from ottla.client._network.token_source import TokenSource
from ottla.testing.embedded import EmbeddedBroker
from tests.kit.waiting import wait_until

PRELUDE = """
import atexit, os, sys, threading
SERVERS, TOPIC = sys.argv[1:]

def start(*values, servers=SERVERS, **settings):
    from ottla.client.sync import Producer
    producer = Producer(servers, linger_ms=100_000, **settings).start()
    if "transactional_id" in settings:
        producer.begin_transaction()
    for value in values:
        producer.send(TOPIC, value.encode())
    return producer
"""

Start = Callable[[str], subprocess.Popen[str]]


@pytest.fixture(scope="module")
def broker() -> Iterator[EmbeddedBroker]:
    with ottla.embedded(faults=True) as running:
        yield running


@pytest.fixture
def topic(broker: EmbeddedBroker) -> str:
    broker.faults.clear()
    return broker.create_topic(configs={"max.message.bytes": "1000"})


@pytest.fixture
def script(broker: EmbeddedBroker, topic: str, tmp_path: Path) -> Iterator[Start]:
    """Start a script in a new interpreter."""
    with ExitStack() as stack:

        def start(code: str) -> subprocess.Popen[str]:
            (path := tmp_path / "script.py").write_text(PRELUDE + textwrap.dedent(code))
            command = [sys.executable, "-W", "ignore::DeprecationWarning", path, broker.bootstrap_servers, topic]
            process = stack.enter_context(subprocess.Popen(command, stderr=subprocess.PIPE, text=True))
            stack.callback(process.kill)
            return process

        yield start


def finish(process: subprocess.Popen[str], status: int = 0) -> str:
    """Wait for the exit, and return the standard error."""
    errors = process.communicate(timeout=60)[1]
    assert process.returncode == status, errors
    return errors


def stored(broker: EmbeddedBroker, topic: str, *, read_committed: bool = False) -> str:
    """The sorted values of a topic. It does not wait: a process that has exited writes nothing more."""
    return "".join(sorted(record.value.decode() for record in broker.records(topic, read_committed=read_committed)))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("ending", "status", "last_line"),
    [
        ("import gc; gc.collect()", 0, []),
        ("sys.exit(3)", 3, []),
        ("raise ValueError('bug')", 1, ["ValueError: bug"]),
    ],
)
def test_an_exit_flushes_producers_without_a_reference(
    broker: EmbeddedBroker, topic: str, script: Start, ending: str, status: int, last_line: list[str]
) -> None:
    assert finish(script(f"start(*'abc'); start(*'de'); {ending}"), status).splitlines()[-1:] == last_line
    assert stored(broker, topic) == "abcde"


@pytest.mark.parametrize("library", ["asyncio", "trio"])
def test_an_exit_flushes_after_the_event_loop_has_ended(
    broker: EmbeddedBroker, topic: str, script: Start, library: str
) -> None:
    code = f"""
        import anyio
        from ottla.client import Producer
        async def main():
            producer = await Producer(SERVERS, linger_ms=100_000).start()
            await producer.send_many([b"a", b"b"], topic=TOPIC)
        anyio.run(main, backend="{library}")
    """
    assert finish(script(code)) == ""
    assert stored(broker, topic) == "ab"


@pytest.mark.parametrize("library", ["asyncio", "trio"])
def test_an_async_token_provider_works_after_its_event_loop_has_ended(library: str) -> None:
    """The flush at exit may have to log in to a partition's leader."""

    async def provide() -> str:
        await anyio.lowlevel.checkpoint()
        return "token"

    async def open_client() -> None:
        source.use_current_loop()

    source = TokenSource(provide)
    anyio.run(open_client, backend=library)
    assert anyio.run(source.get) == "token"


def test_an_exit_reconnects_without_starting_a_thread(broker: EmbeddedBroker, topic: str, script: Start) -> None:
    """Python 3.12 starts no thread at exit, and the lookup of a host name normally takes one."""
    code = """
        start(*"ab", servers=SERVERS.replace("127.0.0.1", "localhost"))
        def reject(thread):
            raise RuntimeError("can't create new thread at interpreter shutdown")
        threading.Thread.start = reject
    """
    broker.faults.drop("InitProducerId")
    broker.faults.fail("Produce", "NOT_LEADER_OR_FOLLOWER", topic=topic)
    assert finish(script(code)) == ""
    assert (stored(broker, topic), broker.faults.waiting) == ("ab", [])


def test_threads_and_exit_handlers_can_send_close_and_commit(broker: EmbeddedBroker, topic: str, script: Start) -> None:
    code = """
        def registered_before_the_import():
            left_open.send(TOPIC, b"f")
            closed.send(TOPIC, b"g")
            closed.close()
            transactional.commit_transaction()
        atexit.register(registered_before_the_import)
        left_open, closed, transactional = start("a"), start("b"), start("c", transactional_id=TOPIC)
        atexit.register(left_open.send, TOPIC, b"e")
        threading.Thread(target=lambda: (threading.main_thread().join(), left_open.send(TOPIC, b"d"))).start()
    """
    assert finish(script(code)) == ""
    broker.assert_records(topic, "abcdefg", in_any_order=True, read_committed=True, timeout_s=60)


@pytest.mark.skipif(sys.version_info[:2] == (3, 12), reason="the client thread cannot start at exit")
@pytest.mark.parametrize("before", ["", "del sys.modules['threading']"], ids=["with threading", "without"])
def test_an_exit_handler_can_be_the_first_to_import_the_client(
    broker: EmbeddedBroker, topic: str, script: Start, before: str
) -> None:
    assert finish(script(f"atexit.register(start, 'a')\n{before}")) == ""
    assert stored(broker, topic) == "a"


def test_the_flush_precedes_a_handler_that_stops_an_embedded_broker(script: Start) -> None:
    code = """
        import ottla
        broker = ottla.embedded().__enter__()
        start(*"ab", servers=broker.bootstrap_servers)
        atexit.register(broker.__exit__, None, None, None)
        atexit.register(broker.assert_records, TOPIC, "ab", timeout_s=0)
    """
    assert finish(script(code)) == ""


@pytest.mark.parametrize("method", ["fork", "forkserver"])
def test_multiprocessing_children_flush_their_own_records(
    broker: EmbeddedBroker, topic: str, script: Start, method: str
) -> None:
    code = f"""
        import multiprocessing
        from concurrent.futures import ProcessPoolExecutor
        def send(value):
            start(value)
        def send_later(value):
            threading.Thread(target=lambda: (threading.main_thread().join(), send(value))).start()
        if __name__ == "__main__":
            start("a")
            context = multiprocessing.get_context("{method}")
            child = context.Process(target=send_later, args="b")
            child.start()
            child.join()
            with ProcessPoolExecutor(1, context) as pool:
                list(pool.map(send, "cd"))
    """
    assert finish(script(code)) == ""
    assert stored(broker, topic) == "abcd"


def test_a_forked_child_leaves_the_producers_of_its_parent_alone(
    broker: EmbeddedBroker, topic: str, script: Start
) -> None:
    code = """
        never_sent, transactional = start("x"), start("b", transactional_id=TOPIC)
        transactional.flush()
        if os.fork() == 0:
            start("a")
            sys.exit()
        assert os.wait()[1] == 0
        transactional.commit_transaction()
        assert not any(api.failed for api in transactional.statistics().requests.values())
        os._exit(0)
    """
    assert finish(script(code)) == ""
    broker.assert_records(topic, "ba", read_committed=True, timeout_s=60)


def test_an_exit_aborts_an_open_transaction(broker: EmbeddedBroker, topic: str, script: Start) -> None:
    code = """
        start("x", transactional_id=TOPIC, transaction_timeout_ms=600_000).flush()
        start("a")
        start(transactional_id="empty")
    """
    (warning,) = finish(script(code)).splitlines()
    assert "commit_transaction()" in warning
    broker.assert_records(topic, "a", read_committed=True, timeout_s=30)
    assert stored(broker, topic) == "ax"


def test_records_that_fail_at_exit_are_counted(broker: EmbeddedBroker, topic: str, script: Start) -> None:
    (warning,) = finish(script("start('a', 'x' * 2000, 'y' * 2000, client_id='uploads')")).splitlines()
    assert "uploads: 2 records were not delivered" in warning
    assert "max.message.bytes" in warning
    assert stored(broker, topic) == "a"


def test_all_producers_share_one_time_limit(broker: EmbeddedBroker, topic: str, script: Start) -> None:
    code = """
        from ottla.client._producer import at_exit
        at_exit._left_s = 1.1
        for count in range(1, 41):
            start(*"x" * count, client_id=f"p{count}")
    """
    broker.faults.delay("Produce", seconds=600, times=40, topic=topic)
    began_s = time.monotonic()
    errors = finish(script(code))
    assert time.monotonic() - began_s < 30
    for count in range(2, 41):
        assert f"p{count}: {count} records were not delivered" in errors


def test_a_second_ctrl_c_ends_the_wait(broker: EmbeddedBroker, topic: str, script: Start) -> None:
    code = """
        from ottla.client._producer import at_exit
        at_exit._left_s = 600
        start(*"abc")
        raise KeyboardInterrupt
    """
    broker.faults.drop("Produce", times=10_000, topic=topic)
    process = script(code)
    assert process.stderr is not None
    assert any("Press Ctrl-C" in line for line in process.stderr)
    process.send_signal(signal.SIGINT)
    (warning,) = finish(process, -signal.SIGINT).splitlines()
    assert "3 records were not delivered" in warning


def test_a_closed_producer_is_not_kept_alive(broker: EmbeddedBroker, topic: str) -> None:
    with sync.Producer(broker.bootstrap_servers) as producer:
        producer.send(topic, b"a")
    reference = weakref.ref(producer._core)
    del producer
    wait_until(lambda: (gc.collect(), reference() is None)[1])
