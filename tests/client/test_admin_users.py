"""The request with which the admin client lists SCRAM users."""

from __future__ import annotations

from unittest.mock import AsyncMock

import anyio

from ottla._protocol.messages.describe_user_scram_credentials import DescribeUserScramCredentialsResponse
from ottla.client._admin.access import AccessClient


def test_all_users_are_requested_by_an_empty_list_as_in_the_java_client() -> None:
    network = AsyncMock()
    network.send_any.return_value = DescribeUserScramCredentialsResponse()
    assert anyio.run(AccessClient(network).users) == {}
    assert network.send_any.await_args.args[1].users == ()
