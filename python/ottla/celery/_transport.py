"""The kombu transport: one connection's settings, its channels, and its place in Celery's event loop."""

from __future__ import annotations

import itertools
import os
import socket
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from importlib.metadata import version
from typing import Any, Final, NamedTuple, TypeVar

from kombu.exceptions import ConnectionError as BrokerConnectionError
from kombu.transport import base
from kombu.utils.url import as_url, url_to_parts

from ottla._adapters import SECURITY_OPTIONS, SEND_OPTIONS, default_servers, is_outage, prefix_of, wait
from ottla.celery import _cluster, _workers
from ottla.celery._channel import Channel, unsupported
from ottla.celery._exchanges import EXCHANGE_TYPES
from ottla.client.lowlevel import Event, block
from ottla.errors import KafkaError

T = TypeVar("T")

HOST: Final = "localhost"
PORT: Final = 9092
DELIVERY_SLICE_S: Final = 0.005
"""How long messages are delivered before Celery's event loop handles acknowledgements and signals."""
KOMBU_OPTIONS: Final = frozenset(
    {
        *("callback", "connect_retries_timeout", "errback", "interval_max", "interval_start", "interval_step"),
        *("max_retries", "retry_errors", "confirm_publish"),
    }
)
"""kombu reads these itself, and copies retry policies into the options. Every publish is confirmed."""
ADVICE: Final = {
    "global_keyprefix": "the path of the URL is the prefix",
    "queue_name_prefix": "the path of the URL is the prefix",
    "visibility_timeout": "remove it, because a worker renews the locks of its tasks",
}


class Address(NamedTuple):
    """The host and the port, as far as a URL names them."""

    host: str | None
    port: int | None


NO_ADDRESS: Final = Address(None, None)
"""That of `ottla://`, which stands for the brokers of the environment or the connection file."""


class Unavailable(BrokerConnectionError):  # type: ignore[misc]
    """The brokers did not complete a request in time. kombu connects again and retries."""


class Transport(base.Transport):  # type: ignore[misc]
    """kombu's `ottla://` transport."""

    driver_type = driver_name = "ottla"
    default_port = PORT
    connection_errors = recoverable_connection_errors = (Unavailable,)
    recoverable_channel_errors = ()
    implements = base.Transport.implements.extend(asynchronous=True, exchange_type=EXCHANGE_TYPES)

    def __init__(self, client: Any, **_: object) -> None:
        self.client = client
        self.channels: list[Channel] = []
        self.exchange_types = {f"amq.{kind}": kind for kind in EXCHANGE_TYPES}
        """Of the exchanges that this connection has declared. kombu does not declare those that AMQP predefines."""
        self._cluster: _cluster.Cluster | None = None
        self._channel_ids = itertools.count(1)
        self._arrived = Event()
        self._pid = os.getpid()
        self._hub: Any = None
        self._sockets: tuple[socket.socket, socket.socket] | None = None
        """The first becomes readable for the event loop when a message arrives."""
        self._is_readable = False
        # kombu reads this from the class to decide who parses the URL, and from the instance to decide who formats it.
        self.can_parse_url = self._address() == NO_ADDRESS
        _workers.prepare(self.driver_type)

    def is_running_worker(self) -> bool:
        """Whether an error of one queue or message is logged, because raising it would end a Celery worker."""
        return _workers.is_running_worker(self.client)

    def driver_version(self) -> str:
        return version("ottla")

    @property
    def default_connection_params(self) -> dict[str, object]:
        """What kombu fills in when it clones a connection, as its pools do. A URL without an address must stay so."""
        if self._address() == NO_ADDRESS:
            return {}
        return {"hostname": HOST, "port": PORT}

    def as_uri(self, uri: object, include_password: bool = False, mask: str = "**") -> str:
        """Return a URL without an address, for Celery's logs. kombu would write `localhost` into it."""
        client = self.client
        password = self._password() if include_password else client.password
        login = {"user": client.userid, "password": password, "sanitize": not include_password, "mask": mask}
        return str(as_url(self.driver_type, path=self._path(), **login))

    def _password(self) -> str | None:
        password: str | None = self.client.password() if callable(self.client.password) else self.client.password
        return password

    def _path(self) -> str:
        return str(self.client.virtual_host or "").strip("/")

    def _address(self) -> Address:
        """Return the address of the URL that kombu has chosen."""
        if not self.client.hostname and NO_ADDRESS in self._alternates():
            return NO_ADDRESS  # after a failover, kombu keeps the port of the previous URL
        return Address(self.client.hostname or None, self.client.port)

    def _alternates(self) -> list[Address]:
        """Return the address of each URL, if there is a list of them."""
        urls = [url_to_parts(url if "://" in url else f"ottla://{url}") for url in self.client.alt]
        return [Address(url.hostname, url.port) for url in urls]

    def _servers_of(self, address: Address) -> list[str]:
        if address == NO_ADDRESS:
            return default_servers(self.client.transport_options)
        host, port = address.host or HOST, address.port or PORT
        return [f"[{host}]:{port}" if ":" in host else f"{host}:{port}"]

    def _servers(self) -> list[str]:
        """Return the brokers of the URL and of its alternates. Those of the URL that kombu has chosen are first."""
        addresses = self._address(), *self._alternates()
        return list(dict.fromkeys(server for address in addresses for server in self._servers_of(address)))

    def _options(self) -> dict[str, Any]:
        """Return the keywords for the clients. Raises `ValueError` for an option that they do not have."""
        client = self.client
        options = {name: value for name, value in client.transport_options.items() if name not in KOMBU_OPTIONS}
        options |= client.ssl if isinstance(client.ssl, dict) else {}
        for name in sorted(options.keys() - SECURITY_OPTIONS - SEND_OPTIONS):
            others = f"it takes {', '.join(sorted(SEND_OPTIONS))} and the client's TLS and SASL settings"
            raise unsupported(f"the option {name!r}", ADVICE.get(name, others))
        if len({url_to_parts(url)[3:6] for url in client.alt if "://" in url}) > 1:
            raise unsupported("URLs that differ in their user, password or path", "they must be those of one cluster")
        if getattr(client, "credential_provider", None) is not None:  # older versions of kombu lack it
            raise unsupported("credential_provider", "use the client's TLS and SASL settings")
        if not client.userid and client.password:
            raise unsupported("a password without a user", "write ottla://USER:PASSWORD@host:port")
        if not client.userid and client.login_method:
            raise unsupported("login_method without a user", "use the option sasl_mechanism")
        if client.userid:
            login = {"sasl_username": client.userid, "sasl_password": self._password()}
            mechanism = client.login_method or "SCRAM-SHA-512"
            options = {"security_protocol": "SASL_SSL", "sasl_mechanism": mechanism, **login, **options}
        return {"client_id": "ottla-celery", **({"security_protocol": "SSL"} if client.ssl else {}), **options}

    @property
    def cluster(self) -> _cluster.Cluster:
        """The clients. A connection that was inherited through a fork gets the child's."""
        if self._cluster is None or self._cluster.pid != os.getpid():
            prefix = prefix_of(self._path())
            self._cluster = _cluster.acquire(self, self._servers(), prefix, self._options())
        return self._cluster

    @contextmanager
    def translating_errors(self) -> Iterator[None]:
        """Have kombu retry what is retriable. Other errors, such as a missing permission, reach the application."""
        try:
            yield
        except TimeoutError as error:
            raise Unavailable(f"{', '.join(self._servers())} did not respond in time") from error
        except KafkaError as error:
            if is_outage(error):
                raise Unavailable(str(error)) from error
            raise

    def wait(self, function: Callable[..., Awaitable[T]], *args: object, timeout_s: float | None = None) -> T:
        with self.translating_errors():
            return wait(function, *args, timeout_s=timeout_s)

    def establish_connection(self) -> Transport:
        cluster, timeout_s = self.cluster, self.client.connect_timeout
        try:
            is_first = len(cluster.users) == 1  # kombu itself tries the alternates of a URL, one at a time
            servers = self._servers_of(self._address())
            self.wait(cluster.probe, ",".join(servers) if is_first else None, timeout_s)
        except BaseException:
            self.close_connection(self)
            raise
        return self

    def close_connection(self, connection: object) -> None:
        try:
            for channel in tuple(self.channels):
                with suppress(Unavailable):
                    channel.close()
        finally:
            cluster, self._cluster = self._cluster, None
            sockets, self._sockets = self._sockets, None
            if sockets is not None:
                if self._pid == os.getpid() and self._hub.readers.get(sockets[0].fileno()):
                    self._hub.remove(sockets[0])
                for one in sockets:
                    one.close()
            if cluster is not None and cluster.pid == os.getpid() and not sys.is_finalizing():
                _cluster.release(self, cluster)

    def create_channel(self, connection: Transport) -> Channel:
        """After a failover to another URL, kombu calls this on the old transport, with the new one as `connection`."""
        connection.channels.append(channel := Channel(connection, next(connection._channel_ids)))
        return channel

    def close_channel(self, channel: Channel) -> None:
        channel.close()

    def wake(self) -> None:
        """Report from any thread that a message may have arrived."""
        self._arrived.set()
        if not self._is_readable and (sockets := self._sockets) is not None:
            self._is_readable = True
            with suppress(OSError):  # the connection is being closed
                sockets[1].send(b"x")

    def _deliver_one(self) -> bool:
        for channel in tuple(self.channels):
            if channel.deliver_one():
                if channel in self.channels:
                    self.channels.remove(channel)
                    self.channels.append(channel)
                return True
        return False

    def drain_events(self, connection: object, timeout: float | None = None, **_: object) -> None:
        """Deliver one message. Raises `TimeoutError` if none arrives within `timeout` seconds."""
        deadline_s = None if timeout is None else time.monotonic() + timeout
        while True:
            self._arrived = arrived = Event()
            if self._deliver_one():
                return
            if deadline_s is not None and time.monotonic() >= deadline_s:
                raise TimeoutError
            block(arrived.wait(None if deadline_s is None else max(deadline_s - time.monotonic(), 0)))

    def register_with_event_loop(self, connection: object, loop: Any) -> None:
        if self._sockets is None:
            self._sockets = socket.socketpair()
            self._sockets[0].setblocking(False)
        self._hub = loop
        loop.add_reader(self._sockets[0], self._on_readable, self._sockets[0])
        self.wake()

    def _on_readable(self, readable: socket.socket) -> None:
        with suppress(BlockingIOError):
            readable.recv(64)
        self._is_readable = False
        deadline_s = time.monotonic() + DELIVERY_SLICE_S
        while self._deliver_one():
            if time.monotonic() > deadline_s:
                self.wake()
                break
