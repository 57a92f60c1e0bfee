"""The console's login against a broker with ACLs. tests/compat/test_console_browser.py has the browser."""

from __future__ import annotations

import base64
import hashlib
import json
import re
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, ClassVar
from urllib.parse import parse_qsl

import httpx
import pytest
import trio
from joserfc import jwt
from joserfc.jwk import ECKey, KeySet

from ottla._auth.jaas import OAUTH_MODULE
from ottla._auth.tls import client_context
from ottla._common.table_marks import TableMark
from ottla._config.properties import format_properties, parse_properties
from ottla.broker.security.secured import secure
from ottla.client import Acl, AclOperation, AclResource, NewTopic, OffsetAndMetadata, TopicPartition
from ottla.client._environment import security_settings
from ottla.client.sync import Admin, Producer
from ottla.console.oidc import Provider
from ottla.console.pages import cluster, connectors, groups, messages, schemas, security, sql, streams, topics
from ottla.console.settings import settings_of
from ottla.errors import KafkaError
from ottla.testing.broker import BrokerProcess
from tests.kit.console import serving
from tests.kit.waiting import wait_until

FORM = {"hx-request": "true"}
KEY = ECKey.generate_key("P-256", {"kid": "one"})
PASSWORD = "pässword & more"
SERVICE_LOGIN = f"Basic {base64.b64encode(b'console:secret').decode()}"


class Services(BaseHTTPRequestHandler):
    """An identity provider, a Connect worker and a registry. A code is `USER:AUDIENCE:CHALLENGE`."""

    requests: ClassVar[list[str]] = []

    def do_GET(self) -> None:
        url = f"http://{self.headers['Host']}"
        if self.path == "/.well-known/openid-configuration":
            self.respond(200, {"issuer": url, "authorization_endpoint": f"{url}/in", "token_endpoint": f"{url}/token"})
            return
        self.requests.append(f"{self.command} {self.path}")
        subjects = ["open-value", "payroll-value", "com.example.Record"]
        is_known = self.headers["Authorization"] == SERVICE_LOGIN and "Cookie" not in self.headers
        if is_known and self.path.endswith("/versions/latest"):
            self.respond(404, {"error_code": 40401})
            return
        self.respond(200 if is_known else 401, subjects if self.path == "/subjects" else {})

    def do_PUT(self) -> None:
        self.do_GET()

    def do_POST(self) -> None:
        form = dict(parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
        user, audience, challenge = (form.get("code") or form["refresh_token"]).split(":")
        if self.headers["Authorization"] != SERVICE_LOGIN or challenge != challenge_of(form.get("code_verifier", "")):
            self.respond(400, {"error": "invalid_grant"})
            return
        claims = {"iss": f"http://{self.headers['Host']}", "sub": user, "aud": audience, "exp": int(time.time()) + 3600}
        token = jwt.encode({"alg": "ES256", "kid": "one"}, claims, KEY)
        refresh = f"refreshed:{audience}:{challenge_of('') if user != 'refreshed' else 'used'}"
        lifetime_s = -1 if audience == "expired" else 3600
        self.respond(200, {"access_token": token, "expires_in": lifetime_s, "refresh_token": refresh})

    def respond(self, status: int, body: object) -> None:
        self.send_response(status)
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())

    def log_message(self, *_: Any) -> None:
        """Log nothing."""


def challenge_of(verifier: str) -> str:
    return base64.urlsafe_b64encode(hashlib.sha256(verifier.encode()).digest()).decode().rstrip("=")


@dataclass
class Site:
    url: str
    services: str
    ca: Path
    admin: Admin
    admin_password: str
    log: Path

    @contextmanager
    def browser(self, user: str | None = None) -> Iterator[httpx.Client]:
        with httpx.Client(base_url=self.url, verify=client_context(self.ca), timeout=90) as client:
            if user is not None:
                form = {"user": user, "password": self.admin_password if user == "admin" else PASSWORD}
                wait_until(lambda: client.post("/login", data=form, headers=FORM).is_success, timeout_s=120)
            yield client


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """Ann may read the topic `open`. Ops may describe the cluster and its configuration. `payroll` is secret."""
    directory = tmp_path_factory.mktemp("login")
    with ExitStack() as stack:
        server = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Services))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        stack.callback(server.shutdown)
        services, keys = f"http://127.0.0.1:{server.server_port}", directory / "keys.json"
        keys.write_text(json.dumps(KeySet([KEY]).as_dict(private=False)))
        settings, client_file = secure({"log.dirs": str(directory / "data"), "listeners": "PLAINTEXT://127.0.0.1:0"})
        settings |= {
            "sasl.enabled.mechanisms": settings["sasl.enabled.mechanisms"] + ",OAUTHBEARER",
            "listener.name.sasl_ssl.oauthbearer.sasl.jaas.config": f"{OAUTH_MODULE} required;",
            "sasl.oauthbearer.jwks.endpoint.url": keys.as_uri(),
            "sasl.oauthbearer.expected.issuer": services,
            "sasl.oauthbearer.expected.audience": "kafka",
            "connection.failed.authentication.delay.ms": "0",
        }
        broker = stack.enter_context(BrokerProcess(directory / "data", settings=settings))
        client_file.write_text(f"{client_file.read_text()}bootstrap.servers={broker.bootstrap_servers}\n")
        login = security_settings(parse_properties(client_file.read_text()))
        admin = stack.enter_context(Admin(broker.bootstrap_servers, **login))
        admin.topics.create([NewTopic(name=name, partitions=1) for name in ("open", "payroll")])
        with Producer(broker.bootstrap_servers, **login) as producer:
            producer.send("open", b"greeting")
            producer.send("payroll", b"salary")
        table = OffsetAndMetadata(0, metadata=TableMark("s3://lake/payroll").encode())
        admin.groups.set_offsets("tables-1", {TopicPartition("payroll", 0): table})
        admin.access.set_password("ann", PASSWORD, mechanism="SCRAM-SHA-256")
        admin.access.set_password("ops", PASSWORD)
        admin.access.create_acls(
            [
                Acl(resource=AclResource.TOPIC, name="open", principal="User:ann", operation=AclOperation.READ),
                *(
                    Acl(resource=AclResource.CLUSTER, name="kafka-cluster", principal="User:ops", operation=operation)
                    for operation in (AclOperation.DESCRIBE, AclOperation.DESCRIBE_CONFIGS)
                ),
            ]
        )
        config = {
            "ssl.keystore.location": settings["ssl.keystore.location"],
            "oidc.issuer": services,
            "oidc.client.id": "console",
            "oidc.client.secret": "secret",
            "connect.url": services,
            "connect.basic.auth.user.info": "console:secret",
            "schema.registry.url": f"{services}/",
            "schema.registry.basic.auth.user.info": "console:secret",
        }
        (file := directory / "console.properties").write_text(format_properties(config))
        with pytest.MonkeyPatch.context() as patched:
            patched.setenv("OTTLA_CLIENT_CONFIG", str(client_file))  # this file has the administrator's password
            url = stack.enter_context(
                serving("console", "-b", broker.bootstrap_servers, "--login", "--config", str(file))
            )
        password = str(login["sasl_password"])
        yield Site(url, services, client_file.with_name("ca.pem"), admin, password, broker.output_path)


def send(browser: httpx.Client, path: str, form: dict[str, str] | None = None) -> httpx.Response:
    """Get a page or post a form. Retry when the console times out on a busy host."""

    def once() -> httpx.Response | None:
        response = browser.get(path) if form is None else browser.post(path, data=form, headers=FORM)
        return None if response.status_code in (503, 504) else response

    response = wait_until(once)
    assert response is not None
    return response


def test_no_page_is_served_without_a_session(site: Site) -> None:
    modules = (cluster, connectors, groups, messages, schemas, security, sql, streams, topics)
    with site.browser() as unknown_member:
        unknown_member.cookies.set(f"__Host-ottla-session-{httpx.URL(site.url).port}", "guessed")
        for method, path in (route.split() for module in modules for route in module.ROUTES):
            response = unknown_member.request(method, re.sub(r"\{\w+\}", "0", path), headers=FORM)
            assert (response.status_code, response.content) == (401, b""), path
        assert unknown_member.get("/topics?q=a").headers["location"] == "/login?next=%2Ftopics%3Fq%3Da"
        assert "127.0.0.1:" not in unknown_member.get("/login").text


def test_the_cookie_is_protected_and_ends_at_logout(site: Site) -> None:
    form = {"user": "ann", "password": PASSWORD, "next": "//other.test"}
    with site.browser() as ann:
        assert ann.post("/login", data=form).status_code == 403, "a plain form, which any site can send"
        assert ann.post("/login", data=form, headers=FORM | {"origin": "https://other.test"}).status_code == 403
        response = send(ann, "/login", form)
        cookie, *attributes = response.headers["set-cookie"].split("; ")
        assert (cookie[:7], set(attributes)) == ("__Host-", {"HttpOnly", "Path=/", "SameSite=lax", "Secure"})
        assert response.headers["hx-redirect"] == "/"
        assert ann.post("/logout", headers=FORM | {"sec-fetch-site": "same-site"}).status_code == 403
        download = send(ann, "/topics/open/messages?download")
        assert ("greeting" in download.text, download.headers["cache-control"]) == (True, "no-store")
        send(ann, "/logout", {})
        assert ann.get("/", headers={"cookie": cookie}).status_code == 303


def test_acls_decide_what_each_session_sees_and_does(site: Site) -> None:
    with site.browser("admin") as admin, site.browser("ann") as ann:
        wait_until(lambda: "payroll" in send(admin, "/topics").text and "/topics/open" in send(ann, "/topics").text)
        assert "salary" in send(admin, "/topics/payroll/messages").text
        wait_until(lambda: "s3://lake/payroll" in send(admin, "/tables").text)
        for path in (
            "/",
            "/topics",
            "/groups",
            "/queues",
            "/tables",
            "/sql",
            "/brokers",
            "/find?q=pay",
            "/security",
            "/schemas",
            "/transactions",
        ):
            page = send(ann, path)
            assert (page.status_code, re.findall("payroll|User:ops|/data", page.text)) == (200, []), path
        assert "salary" not in send(ann, "/topics/payroll/messages").text
        assert "greeting" in send(ann, "/topics/open/messages").text
        acl = {"user": "ann", "resource": "cluster", "operation": "all", "permission": "allow"}
        for path, form in [
            ("/topics/open/messages", {"value": "forged"}),
            ("/topics/open/messages/0/0", {}),
            ("/topics", {"name": "hers"}),
            ("/security/acls", acl),
            ("/security/users", {"user": "ops", "password": "x", "mechanism": "SCRAM-SHA-512"}),
            ("/security/quotas", {"user": "ops", "quota": "producer_byte_rate", "limit": "1"}),
        ]:
            assert send(ann, path, form).status_code == 403, path
        assert send(admin, "/topics/open/messages", {"value": "second"}).is_success
    assert not re.search("denied principal=User:ann.*(QUORUM|LOG_DIRS|REASSIGNMENTS)", site.log.read_text())


@pytest.mark.slow
def test_sql_reads_with_the_credentials_of_the_session(site: Site) -> None:
    def run(browser: httpx.Client, query: str) -> str:
        return browser.get("/sql", params={"query": query}, headers=FORM | {"hx-trigger": "sql"}, timeout=300).text

    with site.browser("admin") as admin, site.browser("ann") as ann:
        wait_until(lambda: "salary" in run(admin, "from payroll"), timeout_s=300)
        wait_until(lambda: "greeting" in run(ann, "from open"), timeout_s=300)
        wait_until(lambda: "there is no topic payroll" in run(ann, "from payroll"), timeout_s=300)


def test_connect_and_the_registry_are_no_way_around_acls(site: Site) -> None:
    with site.browser("ann") as ann, site.browser("ops") as ops, site.browser("admin") as admin:
        Services.requests.clear()
        for method, path in (re.sub(r"\{\w+\}", "pause", route).split() for route in connectors.ROUTES):
            assert send(ann, path, {} if method == "POST" else None).status_code == 403, path
            assert method == "GET" or send(ops, path, {}).status_code == 403, path
        assert send(ann, "/schemas/payroll-value").status_code == 403
        assert send(ann, "/schemas?register=payroll-value").status_code == 403
        assert {send(user, "/schemas", {"subject": "open-value"}).status_code for user in (ann, ops)} == {403}
        assert set(Services.requests) <= {"GET /"}  # which tells whether a service has the cluster's logins
        assert send(ops, "/connectors").is_success
        assert send(admin, "/connectors/one/pause", {}).is_success
        assert "PUT /connectors/one/pause" in Services.requests
        assert re.findall('href="/schemas/([^"]+)', send(ann, "/schemas").text) == ["open-value"]
        assert len(re.findall('href="/schemas/([^"]+)', send(ops, "/schemas").text)) == 3


def test_only_listed_streams_instances_get_the_consoles_login(site: Site) -> None:
    address = site.services.removeprefix("http://")
    for listed, status in ((site.services, 200), ("http://app.test:7070", 401)):
        given = {"streams.urls": listed, "streams.basic.auth.user.info": "console:secret"}
        options = settings_of(given, address="127.0.0.1", read_only=False, has_passwords=False, cluster={}).options
        assert (address in options.streams) == (status == 200)
        assert trio.run(options.services.request, site.services, "GET", "/status", None).status_code == status


def test_a_new_password_replaces_all_old_ones_and_a_deletion_is_exact(site: Site) -> None:
    site.admin.access.set_password("bob", "old", mechanism="SCRAM-SHA-256")
    wait_until(lambda: "bob" in site.admin.access.users())
    with site.browser("admin") as admin, site.browser() as bob:
        send(admin, "/security/users", {"user": "bob", "password": "new", "mechanism": "SCRAM-SHA-512"})
        wait_until(lambda: len(site.admin.access.users()["bob"]) == 2)
        assert send(bob, "/login", {"user": "bob", "password": "old"}).status_code in (401, 429)
        every_acl = "resource=any&pattern=any&operation=any&permission=any&principal=User:ann&host=*&name=open"
        assert send(admin, f"/security/acls/delete?{every_acl}", {}).status_code == 400
        useless = {"user": "bob", "resource": "group", "name": "g", "pattern": "literal", "permission": "allow"}
        assert "are all, read," in send(admin, "/security/acls", useless | {"operation": "write"}).text


def test_failed_logins_are_limited_and_reveal_no_users(site: Site) -> None:
    site.admin.access.set_password("carl", PASSWORD)
    with site.browser() as eve:
        unknown, wrong = (send(eve, "/login", {"user": user, "password": "guess"}) for user in ("nobody", "carl"))
        assert (unknown.status_code, unknown.text) == (wrong.status_code, wrong.text)
        assert wrong.text == "The user or the password is wrong."
        wait_until(lambda: send(eve, "/login", {"user": "carl", "password": "guess"}).status_code == 429, timeout_s=120)
        assert not eve.cookies


def test_an_oidc_login_is_bound_to_its_browser_and_checked_by_the_broker(site: Site) -> None:
    def callback(browser: httpx.Client, code: str) -> str:
        query = httpx.URL(send(browser, "/login/oidc?next=/topics").headers["location"]).params
        assert query["redirect_uri"] == f"{site.url}/login/callback"
        return f"/login/callback?state={query['state']}&code={code}:{query['code_challenge']}"

    with site.browser() as ann, site.browser() as other:
        assert send(other, callback(other, "admin:another-service")).status_code == 401
        address = callback(ann, "ann:kafka")
        assert send(other, address).status_code == 400
        assert send(other, "/").status_code == 303
        assert send(ann, address).headers["location"] == "/topics"
        assert ">ann<" in (page := send(ann, "/topics/open/messages").text)
        assert "greeting" in page
        assert send(ann, "/connectors").status_code == 403


def test_an_expiring_token_is_refreshed_until_the_provider_rejects_it(site: Site) -> None:
    provider = Provider(site.services, client_id="console", client_secret="secret", scope="openid", context=None)
    tokens = provider.redeem(f"ann:expired:{challenge_of('verifier')}", redirect_uri=site.url, verifier="verifier")
    assert tokens.subject == "ann"
    assert tokens()
    assert tokens.subject == "refreshed"
    with pytest.raises(KafkaError, match="invalid_grant"):
        tokens()
