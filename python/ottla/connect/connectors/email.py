"""The e-mail sink: sends records by template, individually or as digests, with a rate limit."""

from __future__ import annotations

import hashlib
import logging
import re
import smtplib
import ssl
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from email import policy
from email.header import Header
from email.message import EmailMessage
from email.utils import formatdate, getaddresses
from typing import Annotated

from ottla._auth.tls import client_context
from ottla._common.backoff import backoff
from ottla.connect.api import (
    ConfigError,
    ConnectError,
    Connector,
    DataError,
    Guarantee,
    RetriableError,
    Secret,
    Setting,
    SinkRecord,
    SinkTask,
    TopicPartition,
)
from ottla.connect.connectors.certificates import TRUSTED
from ottla.connect.connectors.templates import filled, record_id
from ottla.connect.settings import other_security_keys
from ottla.connect.transform.headers import not_empty

log = logging.getLogger("ottla.connect.email")

DIGEST_RECORDS_MAX = 1_000
"""Maximum number of records per e-mail. The task stops consuming while this many are pending."""
_POLICY = policy.SMTP.clone(refold_source="none", cte_type="7bit")
"""Refolding would parse the subject again."""
_CONTENT_ERROR = re.compile(rb"5\.(3\.4|2\.3|6\.\d+)\b")
"""The enhanced status codes for a message that is too large or has unsupported content (RFC 3463)."""


@dataclass(frozen=True, kw_only=True)
class EmailConfig:
    rejected_keys = (other_security_keys("use security, ssl.ca, user and password"),)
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
        if self.ssl_ca and self.security == "none":
            raise ConfigError("security", "ssl.ca has no effect without TLS: set security to starttls or tls")


def subject_header(text: str) -> str:
    """Encode a subject so that readers show this text. Line breaks and other control characters become spaces."""
    text = re.sub(r"[\x00-\x1f\x7f\x85\u2028\u2029]+", " ", text).strip()
    if text.isascii() and "=?" not in text and len(text) <= 900:  # `=?` would start an encoded word (RFC 2047)
        return text
    return Header(text, "utf-8", header_name="Subject").encode()


def _is_content_error(error: smtplib.SMTPResponseException) -> bool:
    reply = error.smtp_error if isinstance(error.smtp_error, bytes) else error.smtp_error.encode()
    return bool(_CONTENT_ERROR.match(reply)) if reply.startswith(b"5.") else error.smtp_code == 552


@dataclass(slots=True)
class _Deferred:
    """An e-mail that the server has accepted for some recipients, and rejected temporarily for these."""

    records: list[SinkRecord]
    recipients: list[str]
    retry_at: float
    delays_ms: Iterator[float] = field(default_factory=lambda: backoff(2_000, 300_000))


class EmailTask(SinkTask[EmailConfig]):
    """A sink task that sends one e-mail per call, so that its offsets are committed before the next one is sent."""

    _server: smtplib.SMTP | None = None
    """The connection, while more e-mails are due."""

    def start(self) -> None:
        self._waiting: list[SinkRecord] = []
        self._deferred: list[_Deferred] = []
        self._recipients = [address for _, address in getaddresses([", ".join(self.config.to)])]
        self._since = 0.0
        self.put_records_max = self._count_max = DIGEST_RECORDS_MAX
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
        self._retry_deferred()
        if sum(len(mail.records) for mail in self._deferred) >= DIGEST_RECORDS_MAX:
            raise RetriableError(f"the mail server keeps deferring {', '.join(self._deferred[0].recipients)} (`to`)")
        # Records that keep new ones from being consumed are beyond the rate limit, so they go out as a digest.
        is_blocking = bool(records) and len(self._waiting) >= DIGEST_RECORDS_MAX
        has_sent = self._is_due() and self._send_next(as_digest=is_blocking)
        if records and len(self._waiting) >= DIGEST_RECORDS_MAX * (2 if has_sent else 1):
            raise RetriableError(f"{len(self._waiting)} records wait because of max.per.minute")
        if not self._waiting:
            self._since = time.monotonic()
        self._waiting += records
        if self._is_due():
            self.context.request_commit()
        else:
            self.stop()

    def finish(self, partitions: Sequence[TopicPartition]) -> None:
        # Without a digest interval, no record is held back on purpose, and the partitions' next owner sends the rest.
        may_report = True
        while self.config.digest_interval_ms and self._waiting and self._may_send():
            if not self._send_next(may_report=may_report):
                break
            may_report = False

    def stop(self) -> None:
        if self._server is not None:
            self._server.close()
        self._server = None

    def _is_due(self) -> bool:
        is_old = time.monotonic() - self._since >= self.config.digest_interval_ms / 1000
        return bool(self._waiting) and (is_old or len(self._waiting) >= DIGEST_RECORDS_MAX) and self._may_send()

    def _may_send(self) -> bool:
        now = time.monotonic()
        self._sent_at = [at for at in self._sent_at if now - at < 60]
        return len(self._sent_at) < self.config.max_per_minute

    def _send_next(self, *, as_digest: bool = False, may_report: bool = True) -> bool:
        """Send one e-mail, or report one record. A report may fail the task, so all before it must be committed.

        Returns:
            False if the next record is rejected, and may not be reported.
        """
        # The last e-mail allowed in a minute carries all remaining records.
        as_digest |= self.config.digest_interval_ms > 0 or len(self._sent_at) + 1 >= self.config.max_per_minute
        while True:
            records = self._waiting[: self._count_max if as_digest else 1]
            self._server = self._server or self._connect()
            try:
                if recipients := self._send(self._server, records, self._recipients):
                    self._deferred.append(_Deferred(records, recipients, time.monotonic() + 1))
                self._sent_at.append(time.monotonic())
            except ConnectError as error:
                self.stop()
                if not isinstance(error, DataError):
                    raise
                if len(records) > 1:  # retry with a smaller digest: each record may be acceptable on its own
                    self._count_max = len(records) // 2
                    continue
                if not may_report:
                    return False
                self.context.report(records[0], error)
            del self._waiting[: len(records)]
            self._count_max = min(DIGEST_RECORDS_MAX, self._count_max * 2) if self._waiting else DIGEST_RECORDS_MAX
            self.context.request_commit()
            return True

    def _retry_deferred(self) -> None:
        """Resend the e-mails that are due. One greylisted or full mailbox must not delay the other recipients."""
        if not (due := [mail for mail in self._deferred if mail.retry_at <= time.monotonic()]):
            return
        server = self._connect()
        try:
            for mail in due:
                mail.recipients = self._send(server, mail.records, mail.recipients, is_retry=True)
                mail.retry_at = time.monotonic() + next(mail.delays_ms) / 1000
                self.context.request_commit()
        finally:
            self._deferred = [mail for mail in self._deferred if mail.recipients]
            server.close()

    def _mail(self, records: Sequence[SinkRecord]) -> EmailMessage:
        mail = EmailMessage(_POLICY)
        more = f" (and {len(records) - 1} more)" if len(records) > 1 else ""
        mail.set_raw("Subject", subject_header(filled(self.config.subject, records[0]) + more))
        mail["From"], mail["To"] = self.config.sender, ", ".join(self.config.to)
        # Mailboxes drop an e-mail with a known Message-ID, so the id must be unique to these records.
        named = repr([self.context.connector, *(record_id(r, self.context, "-") for r in records)])
        mail["Message-ID"] = f"<{hashlib.sha256(named.encode()).hexdigest()[:32]}@ottla>"
        mail["Date"] = formatdate()
        mail.set_content("\n".join(filled(self.config.body, record) for record in records))
        return mail

    def _send(
        self, server: smtplib.SMTP, records: Sequence[SinkRecord], recipients: list[str], *, is_retry: bool = False
    ) -> list[str]:
        """Send one e-mail, and return the recipients for which it must be sent again.

        Raises:
            DataError: The server rejected its size or content.
        """
        try:
            rejected = server.send_message(self._mail(records), to_addrs=recipients)
            again = [address for address, (code, _) in rejected.items() if code < 500]
        except smtplib.SMTPRecipientsRefused as error:
            rejected = error.recipients
            again = [address for address in recipients if address not in rejected or rejected[address][0] < 500]
            if not is_retry:
                kind = RetriableError if again else ConnectError
                raise kind(f"the mail server rejected the addresses of `to`: {rejected}") from error
        except (smtplib.SMTPSenderRefused, smtplib.SMTPDataError) as error:
            if error.smtp_code < 500:
                raise RetriableError(f"the mail server cannot accept the e-mail now: {error}") from error
            if _is_content_error(error) and not is_retry:
                raise DataError(f"the mail server rejected the e-mail: {error}") from error
            raise ConnectError(f"the mail server rejected the e-mail: {error}; check `from` and user") from error
        except (OSError, smtplib.SMTPException) as error:
            raise RetriableError(f"sending to the mail server failed: {error}") from error
        for address, reply in rejected.items():
            if address in again:
                log.warning("the mail server deferred %s (`to`), so the e-mail will be resent: %s", address, reply)
            else:
                log.error("the mail server rejected %s (`to`): %s", address, reply)
        return again

    def flush(self) -> Mapping[TopicPartition, int] | None:
        held: dict[TopicPartition, int] = {}
        for records in (*(mail.records for mail in self._deferred), self._waiting):
            for record in records:
                held.setdefault(record.origin, record.offset)
        return held

    def close(self, partitions: Sequence[TopicPartition]) -> None:
        gone = set(partitions)
        self._waiting = [r for r in self._waiting if r.origin not in gone]
        for mail in self._deferred:
            mail.records = [r for r in mail.records if r.origin not in gone]
        self._deferred = [mail for mail in self._deferred if mail.records]


class EmailSink(Connector[EmailConfig]):
    """Sends records as e-mails."""

    config_type = EmailConfig
    task_type = EmailTask
    guarantees = (Guarantee("at least once", cannot_prevent="a repeated e-mail; it has the same `Message-ID`"),)

    def task_configs(self, tasks_max: int) -> Sequence[Mapping[str, str]]:
        return [{}]  # a single task, because the rate limit applies to the whole connector
