"""Input for fuzzing the code that runs before a client is authenticated, and a target that needs no sockets.

`python -m tests.kit.login_fuzzing CORPUS -max_total_time=60` runs the target under atheris (`make fuzz`).
"""

from __future__ import annotations

import gc
import random
import sys
from pathlib import Path
from types import FunctionType
from typing import Any, Final

from ottla._auth.jaas import PLAIN_MODULE
from ottla._auth.scram import AuthenticationFailed
from ottla._protocol.errors import MalformedMessage
from ottla._protocol.header import encode_request_frame
from ottla._protocol.messages.api_versions import ApiVersionsRequest
from ottla._protocol.messages.metadata import MetadataRequest
from ottla._protocol.messages.sasl_authenticate import SaslAuthenticateRequest
from ottla._protocol.messages.sasl_handshake import SaslHandshakeRequest
from ottla._protocol.versions import ApiKey
from ottla.broker.config import BrokerConfig
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.network.connection import CloseConnection, FinalResponse
from ottla.broker.observability.metrics import Metrics
from ottla.broker.rpc.frames import FrameBuffer, framed, parse_request
from ottla.broker.security.authentication import TOKEN, Authentication, SaslAuthenticator
from ottla.broker.security.listener_security import ListenerSecurity

LOGIN: Final = f"{PLAIN_MODULE} required username=node password=unguessable user_node=unguessable;"
TOKENS: Final = {
    "PLAIN": [b"node\0node\0wrong"],
    "SCRAM-SHA-256": [b"n,a=no=2Cde,n=no=2Cde,r=nonce", b"c=biws,r=nonce,p=" + b"A" * 43 + b"="],
    "SCRAM-SHA-512": [b"n,,n=id,r=nonce,tokenauth=true", b"c=biws,r=nonce,x=y,p=AAAA"],
    "OAUTHBEARER": [b"n,a=node,\x01auth=Bearer e30.e30.AAAA\x01key=value\x01\x01", b"\x01"],
}
SERVED: Final = b"!srv"
"""The correlation id of a request that must be served only after authentication."""


def _frame(api: ApiKey, version: int, message: Any, correlation_id: int = 1) -> bytes:
    return encode_request_frame(api, version, message, correlation_id=correlation_id, client_id="fuzz")


FORBIDDEN: Final = framed(_frame(ApiKey.METADATA, 1, MetadataRequest(topics=()), int.from_bytes(SERVED)))
CONVERSATIONS: Final = [
    [
        _frame(ApiKey.API_VERSIONS, 3, ApiVersionsRequest(client_software_name="a", client_software_version="1")),
        _frame(ApiKey.SASL_HANDSHAKE, min(version, 1), SaslHandshakeRequest(mechanism=mechanism)),
        *(
            _frame(ApiKey.SASL_AUTHENTICATE, version, SaslAuthenticateRequest(auth_bytes=t)) if version else t
            for t in tokens
        ),
    ]
    for mechanism, tokens in TOKENS.items()
    for version in range(3)
]
"""Well-formed logins with wrong credentials."""


def mutated(chance: random.Random) -> list[bytes]:
    """Return the frames of one exchange, with bytes changed or removed, or a frame out of order."""
    frames = [bytearray(frame) for frame in chance.choice(CONVERSATIONS)]
    for _ in range(chance.randint(1, 2)):
        frame, kind = chance.choice(frames), chance.randrange(6)
        at = chance.randint(0, len(frame))
        if kind == 0:
            frames.insert(chance.randint(0, len(frames)), bytearray(chance.choice(chance.choice(CONVERSATIONS))))
        elif kind == 1:
            del frame[at:]
        elif kind == 2:
            frame[:2] = chance.choice((-2, -1, 0, 1, 17, 36, 20_000, 20_003)).to_bytes(2, signed=True)
        else:
            frame[at : at + 1] = chance.choice((b"\0", b"\xff", b"\x7f", b",", b"=", chance.randbytes(1)))
    return [framed(bytes(frame)) for frame in frames]


class _UnauthenticatedConnection:
    peer = ("127.0.0.1", 1)
    sends_tokens = False

    def admit(self, _admission: int) -> None:
        self.sends_tokens = True

    def on_authenticated(self, *_: object) -> None:
        raise AssertionError("a client without credentials was let in")


async def _nothing(*_: object) -> None:
    pass


class _Provider:
    """Rejects every token: signatures are left to joserfc."""

    wait = _nothing
    has_tried = property(lambda self: self)

    def check(self, *_: object, **__: object) -> None:
        raise AuthenticationFailed("unknown token")


class _GateWithoutDelay(SaslAuthenticator):
    _fail = _nothing


_CONFIG: Final = BrokerConfig.load({"sasl.enabled.mechanisms": ",".join(TOKENS), "sasl.jaas.config": LOGIN})
_AUTHENTICATION: Final = Authentication(config=lambda: _CONFIG, image=MetadataImage, metrics=Metrics())
_AUTHENTICATION.providers["FUZZ"] = _Provider()


def knock(data: bytes) -> None:
    """Send bytes to an authenticator. It must neither raise nor authenticate the client."""
    authenticator, client = (
        _GateWithoutDelay(_AUTHENTICATION, ListenerSecurity(name="FUZZ", protocol="SASL_SSL")),
        _UnauthenticatedConnection(),
    )
    frames = FrameBuffer().feed(data)
    while True:
        try:
            frame = next(frames)
            key, version, correlation_id, body = (TOKEN, 0, 0, frame) if client.sends_tokens else parse_request(frame)
        except (MalformedMessage, StopIteration):
            return
        try:
            authenticator.respond(client, (0, key, version, correlation_id, None, body[version > 1 :]), _nothing).send(
                None
            )
        except StopIteration as responses:
            if isinstance(responses.value, (FinalResponse, CloseConnection)):
                return
        else:
            raise AssertionError("the authenticator waits")


if __name__ == "__main__":
    import atheris

    corpus = Path(sys.argv[1])
    corpus.mkdir(parents=True, exist_ok=True)
    for number, conversation in enumerate(CONVERSATIONS):
        (corpus / f"seed-{number}").write_bytes(b"".join(map(framed, conversation)))
    covered = (
        "broker.security.authentication",
        "security.oauth",
        "security.plain",
        "security.scram",
        "transport.frames",
    )
    for each in gc.get_objects():
        if type(each) is FunctionType and str(each.__module__).removeprefix("ottla.") in covered:
            atheris.instrument_func(each)
    atheris.Setup(sys.argv, knock)
    atheris.Fuzz()
