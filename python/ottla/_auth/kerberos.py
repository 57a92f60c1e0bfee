"""Both sides of the SASL mechanism GSSAPI (RFC 4752), on the system's Kerberos library.

The two sides first establish a Kerberos context. Then they agree on no security layer, as Kafka does: TLS encrypts.
"""

from __future__ import annotations

import threading
import uuid
from collections.abc import Sequence
from typing import Any, Final

from ottla._auth.principals import InvalidRules, KerberosRule, name_of_kerberos
from ottla._auth.sasl import Exchange, refused
from ottla._auth.scram import AuthenticationFailed
from ottla.errors import ErrorCode, KafkaError

_NO_LAYER: Final = b"\x01\0\0\0"
"""The bit for no security layer, and a buffer size of 0."""
_KDC_UNREACHABLE: Final = -1765328228 & 0xFFFFFFFF
"""KRB5_KDC_UNREACH."""


def _library() -> Any:
    """Raises: ValueError."""
    try:
        import gssapi
    except ImportError:
        raise ValueError("GSSAPI needs the extra ottla[kerberos]") from None
    return gssapi


def _name(principal: str | None) -> Any:
    gssapi = _library()
    return None if principal in (None, "*") else gssapi.Name(principal, gssapi.NameType.kerberos_principal)


def _step(context: Any, token: bytes | None) -> bytes:
    """Raises: GSSError, at once; by default the library raises some errors only on the next call."""
    context.__DEFER_STEP_ERRORS__ = False
    return context.step(token) or b""


class KerberosLogin:
    """A client's credentials: a keytab, from which tickets are renewed as needed, or the ticket cache of `kinit`."""

    def __init__(
        self, *, service: str, principal: str | None = None, keytab: str | None = None, ticket_cache: str | None = None
    ) -> None:
        """Args: service: The first part of the brokers' principals. Raises: ValueError (the library is missing)."""
        self._gssapi = _library()
        self._service, self._principal = service, principal
        self._lock = threading.Lock()
        self._store = {"ccache": ticket_cache} if ticket_cache else None
        if keytab:
            self._store = {"client_keytab": keytab, "ccache": f"MEMORY:{uuid.uuid4().hex}"}

    def begin(self, host: str) -> Exchange:
        """Get a ticket for the broker at `host`. SLOW: may ask the KDC. Raises: KafkaError."""
        gssapi = self._gssapi
        kerberos, flags = gssapi.MechType.kerberos, gssapi.RequirementFlag
        try:
            with self._lock:
                own = gssapi.Credentials(
                    name=_name(self._principal), usage="initiate", mechs=[kerberos], store=self._store
                )
                context = gssapi.SecurityContext(
                    name=gssapi.Name(f"{self._service}@{host}", gssapi.NameType.hostbased_service),
                    creds=own,
                    mech=kerberos,
                    flags=[flags.mutual_authentication, flags.integrity],
                    usage="initiate",
                )
                return self._exchange(context, _step(context, None))
        except gssapi.exceptions.GSSError as error:
            is_away = error.min_code == _KDC_UNREACHABLE
            code = ErrorCode.NETWORK_EXCEPTION if is_away else ErrorCode.SASL_AUTHENTICATION_FAILED
            raise KafkaError(code, f"Kerberos gives no ticket for {self._service}/{host}: {error}") from None

    def _exchange(self, context: Any, first: bytes) -> Exchange:
        try:
            answer = yield first
            while not context.complete:
                answer = yield _step(context, answer)
            offer = self._gssapi.raw.unwrap(context, answer).message
            if len(offer) != len(_NO_LAYER) or not offer[0] & _NO_LAYER[0]:
                raise refused("the broker insists on a GSSAPI security layer")
            yield context.wrap(_NO_LAYER, False).message
        except self._gssapi.exceptions.GSSError as error:
            raise refused(f"the broker did not prove its Kerberos identity: {error}") from None


def acceptor_credentials(principal: str | None, keytab: str | None) -> Any:
    """The broker's keys. SLOW: reads the keytab. Raises: ValueError."""
    gssapi = _library()
    try:
        store = {"keytab": keytab} if keytab else None
        return gssapi.Credentials(name=_name(principal), usage="accept", mechs=[gssapi.MechType.kerberos], store=store)
    except gssapi.exceptions.GSSError as error:
        raise ValueError(f"{keytab or 'the default keytab'} has no key of {principal}: {error}") from None


class KerberosServer:
    """The server's side of one exchange."""

    def __init__(self, *, principal: str | None, keytab: str | None, rules: Sequence[KerberosRule]) -> None:
        self._principal, self._keytab, self._rules = principal, keytab, rules
        self._context: Any = None
        self._has_offered = False
        self.name = ""
        """The client's short name, once `is_complete`."""
        self.is_complete = False

    def respond(self, message: bytes) -> bytes:
        """Take the client's next message. SLOW: uses the keytab and the replay cache. Raises: AuthenticationFailed."""
        gssapi = _library()
        try:
            if self._context is None:
                credentials = acceptor_credentials(self._principal, self._keytab)
                self._context = gssapi.SecurityContext(creds=credentials, usage="accept")
            context = self._context
            if not context.complete and ((token := _step(context, message)) or not context.complete):
                return token
            if not self._has_offered:
                self._has_offered = True
                return bytes(context.wrap(_NO_LAYER, False).message)
            # Like Kafka, the broker ignores the authorization id behind the choice: the ticket alone names the client.
            if gssapi.raw.unwrap(context, message).message[:1] != _NO_LAYER[:1]:
                raise AuthenticationFailed("the client asks for a GSSAPI security layer")
            client = str(context.initiator_name)
            if "\\" in client or client.startswith("WELLKNOWN/"):
                raise AuthenticationFailed(f"{client!r} is anonymous, or has escaped characters")
            self.name = name_of_kerberos(client, self._rules, realm=str(context.target_name).rpartition("@")[2])
        except (gssapi.exceptions.GSSError, gssapi.exceptions.GeneralError, InvalidRules, ValueError) as error:
            raise AuthenticationFailed(f"Kerberos: {error}") from None
        self.is_complete = True
        return b""
