"""SASL mechanisms, principal names, and JAAS."""

from __future__ import annotations

import pytest
import scramp

from ottla._auth.jaas import InvalidLogin, parse_login
from ottla._auth.principals import (
    InvalidRules,
    name_of_certificate,
    name_of_kerberos,
    parse_certificate_rules,
    parse_kerberos_rules,
)
from ottla._auth.scram import (
    MECHANISMS,
    AuthenticationFailed,
    ScramCredential,
    ScramServer,
    credential_of,
    salted_password,
    unknown_credential,
)
from ottla.broker.security.core.plain import PlainServer, users_of
from ottla.broker.security.core.tokens import hmac_of, password_of, token_credential
from tests.kit.scram import ScramClient


def server(mechanism: str, users: dict[str, ScramCredential], *, is_token: bool = False) -> ScramServer:
    def look_up(name: str, requests_token: bool) -> ScramCredential:
        assert requests_token is is_token
        return users.get(name) or unknown_credential(
            mechanism, name, like=ScramCredential(salt=bytes(20), stored_key=b"", server_key=b"secret", iterations=4096)
        )

    return ScramServer(mechanism, look_up, nonce="of-the-server")


def credential(mechanism: str, password: str) -> ScramCredential:
    salted = salted_password(mechanism, password, b"salt of twelve", 4096)
    return credential_of(mechanism, salted, salt=b"salt of twelve", iterations=4096)


def log_in(to: ScramServer, mechanism: str, name: str, password: str) -> None:
    """Log in as another implementation does. May raise AuthenticationFailed."""
    client = scramp.ScramClient([mechanism], name, password)
    client.set_server_first(to.respond(client.get_client_first().encode()).decode())
    client.set_server_final(to.respond(client.get_client_final().encode()).decode())


@pytest.mark.parametrize("mechanism", MECHANISMS)
def test_scram_accepts_the_password_and_proves_the_server_identity(mechanism: str) -> None:
    users = {"a,b=c": credential(mechanism, "päss")}
    right = server(mechanism, users)
    log_in(right, mechanism, "a,b=c", "päss")
    assert right.is_complete
    assert right.name == "a,b=c"
    for name, password in (("a,b=c", "pass"), ("nobody", "päss")):
        wrong = server(mechanism, users)
        with pytest.raises(AuthenticationFailed, match="is wrong, or there is no such user"):
            log_in(wrong, mechanism, name, password)
        assert not wrong.is_complete


@pytest.mark.parametrize("mechanism", MECHANISMS)
def test_our_client_proves_the_password_and_has_the_server_prove_it(mechanism: str) -> None:
    to = server(mechanism, {"a,b": credential(mechanism, "päss")})
    client = ScramClient(mechanism, "a,b", "päss", nonce="x")
    response = to.respond(client.prove(to.respond(client.begin())))
    client.check(response)
    with pytest.raises(AuthenticationFailed):
        client.check(response[:-1])


def test_an_unknown_user_gets_the_same_challenge_each_time() -> None:
    first = b"n,,n=nobody,r=x"
    responses = {server("SCRAM-SHA-256", {}).respond(first) for _ in range(3)}
    assert len(responses) == 1
    assert b",i=4096" in responses.pop()


@pytest.mark.parametrize(
    "message",
    [b"", b"\xff", b"y,,n=a,r=b", b"p=tls-unique,,n=a,r=b", b"n,,n=,r=b", b"n,,n=a", b"n,,n=a,r=b,c", b"n,a=b,n=a,r=b"],
)
def test_scram_rejects_an_invalid_first_message(message: bytes) -> None:
    with pytest.raises(AuthenticationFailed):
        server("SCRAM-SHA-256", {}).respond(message)


@pytest.mark.parametrize("final", [b"", b"c=biws,r=x", b"c=biws,r=xof-the-server,p=AAAA", b"c=eSws,r=x,p=AAAA", b"\0"])
def test_scram_rejects_an_invalid_proof(final: bytes) -> None:
    begun = server("SCRAM-SHA-256", {"a": credential("SCRAM-SHA-256", "b")})
    begun.respond(b"n,,n=a,r=x")
    with pytest.raises(AuthenticationFailed):
        begun.respond(final)


def test_a_delegation_token_is_a_name_and_a_password() -> None:
    password = password_of(hmac_of("id", "secret"))
    users = {"id": token_credential("SCRAM-SHA-512", "id", password, "secret")}
    by_token = server("SCRAM-SHA-512", users, is_token=True)
    client = scramp.ScramClient(["SCRAM-SHA-512"], "id", password)
    first = client.get_client_first()
    by_token.respond(f"{first},tokenauth=true".encode())
    assert by_token.is_token


def test_plain_accepts_name_and_password() -> None:
    users = users_of({"username": "broker", "user_alice": "secret", "user_bob": ""})
    assert users == {"alice": "secret", "bob": ""}
    right = PlainServer(users)
    right.respond(b"\0alice\0secret")
    assert right.is_complete
    for message in (
        b"\0alice\0wrong",
        b"\0carol\0secret",
        b"\0bob\0",
        b"root\0alice\0secret",
        b"alice",
        b"\0\xff\0x",
        b"",
    ):
        wrong = PlainServer(users)
        with pytest.raises(AuthenticationFailed):
            wrong.respond(message)
        assert not wrong.is_complete


def test_jaas_is_read_as_java_writes_it() -> None:
    login = parse_login('a.b.Module required\n  username="a b"  password="q\\"x;y"\n serviceName=kafka user_c=\'d e\';')
    assert login.name == "a.b.Module"
    assert login.options == {"username": "a b", "password": 'q"x;y', "serviceName": "kafka", "user_c": "d e"}


@pytest.mark.parametrize(
    "text",
    [
        "",
        "Module;",
        "Module required",
        'Module required password="secret"',
        "Module required secret;",
        'M required a="secret;',
    ],
)
def test_invalid_jaas_is_rejected_without_echoing_it(text: str) -> None:
    with pytest.raises(InvalidLogin) as rejected:
        parse_login(text)
    assert "secret" not in str(rejected.value)


def test_certificate_names_follow_the_mapping_rules() -> None:
    rules = parse_certificate_rules(
        r"RULE:^CN=(.*?),OU=ServiceUsers.*$/$1/, RULE:^CN=(.*?),OU=(.*?),O=.*$/$1@$2/L,RULE:^.*[Cc][Nn]=([a-z]*)$/$1/U"
    )
    assert name_of_certificate("CN=kafka,OU=ServiceUsers,O=Org", rules) == "kafka"
    assert name_of_certificate("CN=Kafka,OU=SRE,O=Org", rules) == "kafka@sre"
    assert name_of_certificate("O=x,CN=me", rules) == "ME"
    with pytest.raises(InvalidRules, match="no rule"):
        name_of_certificate("O=x", rules)
    assert name_of_certificate("CN=a,O=b", parse_certificate_rules("DEFAULT")) == "CN=a,O=b"
    for text in ("RULE:a/b", "RULE:(/x/", "nonsense"):
        with pytest.raises(InvalidRules):
            parse_certificate_rules(text)


def test_kerberos_names_follow_the_mapping_rules() -> None:
    def short(principal: str, *rules: str) -> str:
        return name_of_kerberos(principal, parse_kerberos_rules(rules), realm="EXAMPLE.COM")

    assert short("alice/host@EXAMPLE.COM") == "alice"
    assert short("App.service@EXAMPLE.COM", "RULE:[1:$1](App\\..*)s/App\\.(.*)/$1/g") == "service"
    assert short("Alice@OTHER", "RULE:[1:$1@$0](.*@OTHER)s/@.*///L") == "alice"
    with pytest.raises(InvalidRules):
        short("alice@OTHER", "DEFAULT")
