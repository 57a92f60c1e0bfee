"""A source applies each security setting of its port or rejects it."""

from __future__ import annotations

import pytest

from ottla._http.security import INSECURE, NAMES
from ottla.connect.connectors.http_push import EndpointConfig
from ottla.connect.connectors.syslog import SyslogConfig
from ottla.connect.settings import keys_of, read_config, rejections, texts_of


@pytest.mark.parametrize("config_type", [EndpointConfig, SyslogConfig])
def test_no_security_setting_is_ignored(config_type: type) -> None:
    names = {*NAMES, "token", "listeners.https.ssl.client.auth"} - {INSECURE, "ottla.allowed.hosts"}
    rejected = {error.name for error in rejections(config_type, dict.fromkeys(names, "x"))}
    assert rejected == names - {key.name for key in keys_of(config_type)}
    assert "ottla.bearer.token" in rejected


def test_required_scopes_reach_the_port() -> None:
    texts = {"oauthbearer.expected.issuer": "http://127.0.0.1:1", "ottla.oauthbearer.required.scopes": "push"}
    config = read_config(EndpointConfig, {"topic": "t", **texts})
    assert texts_of(config)["ottla.oauthbearer.required.scopes"] == "push"


def test_the_type_of_a_store_is_accepted_as_on_other_ports() -> None:
    assert rejections(EndpointConfig, {"ssl.keystore.type": "PKCS12", "ssl.truststore.type": "PEM"}) == []
    assert rejections(SyslogConfig, {"ssl.keystore.type": "PKCS12"}) != []
