"""The client's side of SASL, by the examples of the RFCs."""

from __future__ import annotations

import pytest

from ottla._auth import sasl
from ottla.errors import ErrorCode, KafkaError

# RFC 7677, section 3
NONCE = "rOprNGfwEbeRWgbNEkqO"
SERVER_FIRST = b"r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096"
CLIENT_FINAL = (
    b"c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="
)
SERVER_FINAL = b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="


def scram() -> sasl.Exchange:
    return sasl.scram("SCRAM-SHA-256", "user", "pencil", nonce=NONCE)


def test_scram_as_in_the_standard() -> None:
    exchange = scram()
    assert next(exchange) == b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO"
    assert exchange.send(SERVER_FIRST) == CLIENT_FINAL
    with pytest.raises(StopIteration):
        exchange.send(SERVER_FINAL)


def test_names_may_have_commas() -> None:
    assert next(sasl.scram("SCRAM-SHA-256", "a,b=c", "", nonce="n")) == b"n,,n=a=2Cb=3Dc,r=n"
    assert next(sasl.scram("SCRAM-SHA-256", "id", "", nonce="n", is_token=True)) == b"n,,n=id,r=n,tokenauth=true"


@pytest.mark.parametrize(
    ("responses", "message"),
    [
        ([b"r=other,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096"], "belongs to another exchange"),
        ([f"r={NONCE},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096".encode()], "belongs to another exchange"),
        ([f"r={NONCE}x,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=2000000000".encode()], "requests 2000000000 iterations"),
        ([b"\xff"], "cannot be read"),
        ([SERVER_FIRST, b"e=unknown-user"], "unknown-user"),
        ([SERVER_FIRST, b"v=AAAA"], "does not know the password"),
        ([SERVER_FIRST, b"v=?"], "does not know the password"),
    ],
)
def test_a_broker_that_violates_scram_is_rejected(responses: list[bytes], message: str) -> None:
    exchange = scram()
    next(exchange)
    for response in responses[:-1]:
        exchange.send(response)
    with pytest.raises(KafkaError, match=message) as caught:
        exchange.send(responses[-1])
    assert caught.value.code is ErrorCode.SASL_AUTHENTICATION_FAILED


def test_a_rejected_token_is_acknowledged_first() -> None:
    exchange = sasl.oauthbearer("abc", {"logicalCluster": "lkc-1"})
    assert next(exchange) == b"n,,\x01auth=Bearer abc\x01logicalCluster=lkc-1\x01\x01"
    assert exchange.send(b'{"status":"invalid_token"}') == b"\x01"
    with pytest.raises(KafkaError, match="invalid_token"):
        exchange.send(b"")
