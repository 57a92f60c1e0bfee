"""Both sides of the SASL mechanism GSSAPI (RFC 4752), using the system's Kerberos library.

The two sides first establish a Kerberos context. Then they negotiate no security layer, as Kafka does: encryption is
left to TLS.
"""

from __future__ import annotations

import threading
import uuid
from collections.abc import Sequence
from typing import Any, Final

from ottla._auth.principals import InvalidRules, KerberosRule, name_of_kerberos
from ottla._auth.sasl import Exchange, authentication_failed
from ottla._auth.scram import AuthenticationFailed
from ottla.errors import ErrorCode, KafkaError

_NO_LAYER: Final = b"\x01\0\0\0"
"""The bit for no security layer, and a buffer size of 0."""
_KDC_UNREACHABLE: Final = -1765328228 & 0xFFFFFFFF
"""KRB5_KDC_UNREACH."""


def _library() -> Any:
    """Import `gssapi`, or raise `ValueError` if it is not installed."""
    try:
        import gssapi
    except ImportError:
        raise ValueError("GSSAPI needs the extra ottla[kerberos]") from None
    return gssapi


def _name(principal: str | None) -> Any:
    gssapi = _library()
    return None if principal in (None, "*") else gssapi.Name(principal, gssapi.NameType.kerberos_principal)


def _step(context: Any, token: bytes | None) -> bytes:
    """Advance the context. Raise `GSSError` at once, although the library defers some errors by default."""
    context.__DEFER_STEP_ERRORS__ = False
    return context.step(token) or b""


class KerberosLogin:
    """A client's credentials: a keytab, from which tickets are renewed as needed, or the ticket cache of `kinit`."""

    def __init__(
        self, *, service: str, principal: str | None = None, keytab: str | None = None, ticket_cache: str | None = None
    ) -> None:
        """Create a login.

        Args:
            service: The first component of the brokers' principals.

        Raises:
            ValueError: The `gssapi` library is not installed.
        """
        self._gssapi = _library()
        self._service, self._principal = service, principal
        self._lock = threading.Lock()
        self._store = {"ccache": ticket_cache} if ticket_cache else None
        if keytab:
            self._store = {"client_keytab": keytab, "ccache": f"MEMORY:{uuid.uuid4().hex}"}

    def begin(self, host: str) -> Exchange:
        """Get a ticket for the broker at `host`, or raise `KafkaError`. Blocking: may contact the KDC."""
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
            is_unreachable = error.min_code == _KDC_UNREACHABLE
            code = ErrorCode.NETWORK_EXCEPTION if is_unreachable else ErrorCode.SASL_AUTHENTICATION_FAILED
            raise KafkaError(code, f"Cannot get a Kerberos ticket for {self._service}/{host}: {error}") from None

    def _exchange(self, context: Any, first: bytes) -> Exchange:
        try:
            challenge = yield first
            while not context.complete:
                challenge = yield _step(context, challenge)
            offer = self._gssapi.raw.unwrap(context, challenge).message
            if len(offer) != len(_NO_LAYER) or not offer[0] & _NO_LAYER[0]:
                raise authentication_failed("the broker requires a GSSAPI security layer")
            yield context.wrap(_NO_LAYER, False).message
        except self._gssapi.exceptions.GSSError as error:
            raise authentication_failed(f"the broker did not prove its Kerberos identity: {error}") from None


def acceptor_credentials(principal: str | None, keytab: str | None) -> Any:
    """Load the broker's credentials, or raise `ValueError`. Blocking: reads the keytab."""
    gssapi = _library()
    try:
        store = {"keytab": keytab} if keytab else None
        return gssapi.Credentials(name=_name(principal), usage="accept", mechs=[gssapi.MechType.kerberos], store=store)
    except gssapi.exceptions.GSSError as error:
        raise ValueError(f"{keytab or 'the default keytab'} has no key for {principal}: {error}") from None


class KerberosServer:
    """The server side of one exchange."""

    def __init__(self, *, principal: str | None, keytab: str | None, rules: Sequence[KerberosRule]) -> None:
        self._principal, self._keytab, self._rules = principal, keytab, rules
        self._context: Any = None
        self._has_offered = False
        self.name = ""
        """The client's short name, once `is_complete` is set."""
        self.is_complete = False

    def respond(self, message: bytes) -> bytes:
        """Process a client message, or raise `AuthenticationFailed`. Blocking: uses the keytab and replay cache."""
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
            # Like Kafka, ignore the authorization id that follows the chosen security layer. Only the Kerberos ticket
            # identifies the client.
            if gssapi.raw.unwrap(context, message).message[:1] != _NO_LAYER[:1]:
                raise AuthenticationFailed("the client requests a GSSAPI security layer")
            client = str(context.initiator_name)
            if "\\" in client or client.startswith("WELLKNOWN/"):
                raise AuthenticationFailed(f"{client!r} is anonymous, or has escaped characters")
            self.name = name_of_kerberos(client, self._rules, realm=str(context.target_name).rpartition("@")[2])
        except (gssapi.exceptions.GSSError, gssapi.exceptions.GeneralError, InvalidRules, ValueError) as error:
            raise AuthenticationFailed(f"Kerberos: {error}") from None
        self.is_complete = True
        return b""
