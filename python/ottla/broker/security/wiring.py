"""Wires the security of client listeners: authentication, ACLs, quotas, and their admin APIs."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import TYPE_CHECKING

import trio

from ottla._native import DataPlane
from ottla._protocol.versions import ApiKey
from ottla.broker.metadata.channel import ControllerChannel
from ottla.broker.metadata.runtime import MetadataPublisher, Published
from ottla.broker.network.connection import Connection
from ottla.broker.network.handlers import Handlers
from ottla.broker.observability.metrics import Metrics
from ottla.broker.security.authentication import Authentication, expire_tokens
from ottla.broker.security.client_quotas import ClientQuotas
from ottla.broker.security.listeners import SecuredListener, check_sessions, securities_of
from ottla.broker.security.runtime import AccessControl

if TYPE_CHECKING:
    from ottla.broker.security.tls import ListenerTls


class Security:
    def __init__(
        self,
        handlers: Handlers,
        plane: DataPlane,
        metadata: MetadataPublisher,
        controller: ControllerChannel,
        *,
        on_acls_changed: Callable[[], None],
    ) -> None:
        self._plane, self._metadata, self._controller = plane, metadata, controller
        self._static = metadata.config
        self.access = AccessControl(plane, metadata.config, on_changed=on_acls_changed)
        self.access.newest_configs = lambda: metadata.committed_configs
        self.quotas = ClientQuotas(plane, metadata.config)

        @handlers.register(ApiKey.DESCRIBE_ACLS, ApiKey.CREATE_ACLS, ApiKey.DELETE_ACLS)
        def acl_api() -> object:
            from ottla.broker.security.api import AclApi

            return AclApi(metadata, controller, self.access)

        @handlers.register(ApiKey.DESCRIBE_CLIENT_QUOTAS, ApiKey.ALTER_CLIENT_QUOTAS)
        def quota_api() -> object:
            from ottla.broker.security.quotas_api import QuotaApi

            return QuotaApi(metadata, controller)

        @handlers.register(
            ApiKey.CREATE_DELEGATION_TOKEN,
            ApiKey.RENEW_DELEGATION_TOKEN,
            ApiKey.EXPIRE_DELEGATION_TOKEN,
            ApiKey.DESCRIBE_DELEGATION_TOKEN,
        )
        def token_api() -> object:
            from ottla.broker.security.tokens_api import TokenApi

            return TokenApi(metadata, controller, self.access)

        @handlers.register(
            ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS,
            ApiKey.ALTER_USER_SCRAM_CREDENTIALS,
            ApiKey.SASL_HANDSHAKE,
            ApiKey.SASL_AUTHENTICATE,
        )
        def user_api() -> object:
            from ottla.broker.security.users_api import UserApi

            return UserApi(metadata, controller)

    def on_published(self, published: Published) -> None:
        self.access.on_published(published)
        self.quotas.on_published(published)

    def start(
        self,
        services: trio.Nursery,
        names: Collection[str],
        tls: Mapping[str, ListenerTls],
        connections: Mapping[int, Connection],
        metrics: Metrics,
    ) -> dict[str, SecuredListener]:
        """Start the tasks that renew keys and expire sessions and tokens. Return the listeners with these names."""
        metadata, securities = self._metadata, securities_of(self._static, names)
        auth = Authentication(config=lambda: metadata.broker_config, image=lambda: metadata.image, metrics=metrics)
        for provider in filter(None, map(auth.add_listener, securities)):
            services.start_soon(provider.run)
        if tls:
            from ottla.broker.security.tls import refresh_certificates

            services.start_soon(refresh_certificates, self._plane, tls, auth.config, metrics)
        services.start_soon(expire_tokens, self._controller, self._static, auth.image)
        if any(security.has_sasl for security in securities):
            services.start_soon(check_sessions, connections)
        return {
            each.name: SecuredListener(
                self._plane, each, access=self.access, quotas=self.quotas, authentication=auth, tls=tls.get(each.name)
            )
            for each in securities
        }
