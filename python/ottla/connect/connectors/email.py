"""The e-mail sink: sends records by template, individually or as digests, with a rate limit."""

from __future__ import annotations

import hashlib
import logging
import smtplib
import ssl
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from email.message import EmailMessage
from email.utils import formatdate
from typing import Annotated

from ottla._auth.tls import client_context
from ottla.connect.api import (
    ConfigError,
    ConnectError,
    Connector,
    DataError,
    RetriableError,
    Secret,
    Setting,
    SinkRecord,
    SinkTask,
    TopicPartition,
)
from ottla.connect.connectors.certificates import TRUSTED
from ottla.connect.connectors.templates import filled
from ottla.connect.transform.headers import not_empty

log = logging.getLogger("ottla.connect.email")

DIGEST_RECORDS_MAX = 1_000
"""Maximum number of records per e-mail. The task stops consuming while this many are pending."""


@dataclass(frozen=True, kw_only=True)
class EmailConfig:
    host: Annotated[str, Setting("The host name of the SMTP server.")]
    port: Annotated[int, Setting("The port of the SMTP server.", minimum=1, maximum=65_535)] = 25
    security: Annotated[str, Setting("How the connection is encrypted.", choices=("none", "starttls", "tls"))] = "none"
    user: Annotated[str | None, Setting("The user name for authentication.")] = None
    password: Annotated[Secret | None, Setting("The user's password.")] = None
    ssl_ca: Annotated[str | None, TRUSTED] = None
    sender: Annotated[str, Setting("The sender address.", name="from")]
    to: Annotated[tuple[str, ...], Setting("The recipient addresses.", check=not_empty)]
    subject: Annotated[str, Setting("Subject template, with `{topic}`, `{key}`, `{value}` and `{value.FIELD}`.")] = (
        "{topic}"
    )
    body: Annotated[str, Setting("Body template for each record, with the same placeholders as subject.")] = "{value}"
    digest_interval_ms: Annotated[int, Setting("Time to collect records for one e-mail.", minimum=0)] = 0
    max_per_minute: Annotated[
        int, Setting("Maximum e-mails per minute. Excess records are sent as a digest.", minimum=1)
    ] = 30

    def __post_init__(self) -> None:
        if self.password is not None and self.security == "none":
            raise ConfigError("security", "security must be starttls or tls to protect the password")


class EmailTask(SinkTask[EmailConfig]):
    """A sink task that commits offsets only for e-mails that the server has accepted."""

    def start(self) -> None:
        self._waiting: list[SinkRecord] = []
        self._since = 0.0
        self._sent_at: list[float] = []
        self._connect().quit()  # report a wrong password at startup, not at the first record

    def _connect(self) -> smtplib.SMTP:
        config = self.config
        try:
            context = None if config.security == "none" else client_context(config.ssl_ca)
            if config.security == "tls":
                server: smtplib.SMTP = smtplib.SMTP_SSL(config.host, config.port, timeout=30, context=context)
            else:
                server = smtplib.SMTP(config.host, config.port, timeout=30)
            with ExitStack() as on_error:
                on_error.callback(server.close)
                if config.security == "starttls":
                    server.starttls(context=context)
                if config.user is not None:
                    server.login(config.user, config.password.reveal() if config.password else "")
                on_error.pop_all()
        except smtplib.SMTPAuthenticationError as error:
            raise ConnectError(f"{config.host} rejected user and password: {error.smtp_code}") from error
        except (ssl.SSLCertVerificationError, smtplib.SMTPNotSupportedError) as error:
            raise ConnectError(f"{config.host} cannot be used: {error}; check security and ssl.ca") from error
        except (OSError, smtplib.SMTPException) as error:
            raise RetriableError(f"the mail server {config.host}:{config.port} cannot be used: {error}") from error
        return server

    def put(self, records: Sequence[SinkRecord]) -> None:
        # Send first and buffer the new records last, so that a retried call buffers nothing twice.
        is_full = len(self._waiting) >= DIGEST_RECORDS_MAX
        if is_full or time.monotonic() - self._since >= self.config.digest_interval_ms / 1000:
            self._send_some()
        if len(self._waiting) >= DIGEST_RECORDS_MAX:
            raise RetriableError(f"{len(self._waiting)} records wait because of max.per.minute")
        if not self._waiting:
            self._since = time.monotonic()
        self._waiting += records

    def finish(self, partitions: Sequence[TopicPartition]) -> None:
        self._send_some()

    def _may_send(self) -> bool:
        now = time.monotonic()
        self._sent_at = [at for at in self._sent_at if now - at < 60]
        return len(self._sent_at) < self.config.max_per_minute

    def _send_some(self) -> None:
        """Send pending records up to the rate limit. After a RetriableError, sent records are not sent again."""
        server = None
        try:
            while self._waiting and self._may_send():
                # The last e-mail allowed in a minute carries all remaining records.
                is_last = len(self._sent_at) + 1 >= self.config.max_per_minute
                count = DIGEST_RECORDS_MAX if self.config.digest_interval_ms or is_last else 1
                server = server or self._connect()
                self._send(server, self._waiting[:count])
                del self._waiting[:count]
                self._sent_at.append(time.monotonic())
                self.context.request_commit()
        finally:
            if server is not None:
                server.close()

    def _send(self, server: smtplib.SMTP, records: Sequence[SinkRecord]) -> None:
        mail = EmailMessage()
        subject = filled(self.config.subject, records[0])
        if len(records) > 1:
            subject += f" (and {len(records) - 1} more)"
        mail["Subject"] = " ".join(subject.split())
        mail["From"], mail["To"] = self.config.sender, ", ".join(self.config.to)
        # Mailboxes drop an e-mail with a known Message-ID, so the id must be unique to these records.
        named = repr([self.context.connector, *((*r.origin, r.offset, r.timestamp_ms) for r in records)])
        mail["Message-ID"] = f"<{hashlib.sha256(named.encode()).hexdigest()[:32]}@ottla>"
        mail["Date"] = formatdate()
        mail.set_content("\n".join(filled(self.config.body, record) for record in records))
        try:
            if refused := server.send_message(mail):
                log.error("the mail server rejected some addresses of `to`: %s", refused)
        except smtplib.SMTPRecipientsRefused as error:
            kind = RetriableError if any(code < 500 for code, _ in error.recipients.values()) else ConnectError
            raise kind(f"the mail server rejected the addresses of `to`: {error.recipients}") from error
        except (smtplib.SMTPSenderRefused, smtplib.SMTPDataError) as error:
            if error.smtp_code < 500:
                raise RetriableError(f"the mail server cannot accept the e-mail now: {error}") from error
            if isinstance(error, smtplib.SMTPSenderRefused) and error.smtp_code != 552:  # 552: the mail is too large
                raise ConnectError(f"the mail server rejected the sender: {error}; check `from` and user") from error
            for record in records:
                self.context.report(record, DataError(f"the mail server rejected the e-mail: {error}"))
        except (OSError, smtplib.SMTPException) as error:
            raise RetriableError(f"sending to the mail server failed: {error}") from error

    def flush(self) -> Mapping[TopicPartition, int] | None:
        held: dict[TopicPartition, int] = {}
        for record in self._waiting:
            held.setdefault(record.origin, record.offset)
        return held

    def close(self, partitions: Sequence[TopicPartition]) -> None:
        gone = set(partitions)
        self._waiting = [r for r in self._waiting if r.origin not in gone]


class EmailSink(Connector[EmailConfig]):
    """Sends records as e-mails."""

    config_type = EmailConfig
    task_type = EmailTask

    def task_configs(self, tasks_max: int) -> Sequence[Mapping[str, str]]:
        return [{}]  # a single task, because the rate limit applies to the whole connector
