"""Worker settings, named as in Kafka's `connect-distributed.properties` and `connect-standalone.properties`."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Final

from ottla._config.client_file import CONNECT_PREFIX, REGISTRY_PREFIX
from ottla._config.providers import PROVIDERS
from ottla._config.reader import below
from ottla._http.credentials import USER_INFO
from ottla._http.security import BASIC_EXTENSION
from ottla.client.lowlevel import CONSUMER, PRODUCER, Table, is_confidential, security_settings
from ottla.connect.access import ALLOWED_PATHS, Access, is_below
from ottla.connect.connection import FROM_FILE, REGISTRY_URL, SECURITY, TRUST, own_secrets
from ottla.connect.host_logins import check_tickets
from ottla.connect.settings import MECHANISM, PASSWORD, USER, ConfigError, InvalidConfig, Setting, read_config

KEY_CONVERTER: Final = "org.apache.kafka.connect.storage.StringConverter"
IS_FALLBACK: Final = "ottla.converter.is.fallback"
"""After `key.` or `value.`: marks a converter that the worker's settings do not name."""
OFFSETS_TOPIC: Final = "offsets.storage.topic"
TASKS_MAX: Final = "ottla.connector.tasks.max"
REPLAY_TIMEOUT: Final = "ottla.replay.timeout.ms"
_PROTECTION: Final = re.compile(r"security\.|sasl\.mechanism|.*\.url$|ssl\.(ca|truststore|endpoint)\.|enable\.ssl\.")
"""The client settings that decide who can read a SASL credential."""
_SASL_CREDENTIAL: Final = re.compile(
    r"sasl\.(jaas\.config|username|password|oauthbearer\.client\.|kerberos\.(key|pri))"
)
VALUE_CONVERTER: Final = "org.apache.kafka.connect.json.JsonConverter"


@dataclass(frozen=True, kw_only=True)
class WorkerConfig:
    """The settings that the worker itself reads. Other keys are for converters, config providers and clients."""

    bootstrap_servers: Annotated[str, Setting("The addresses of the brokers.")] = "localhost:9092"
    group_id: Annotated[str | None, Setting("Workers with the same ID form a Connect cluster.")] = None
    config_storage_topic: Annotated[str, Setting("The topic for configurations.")] = "connect-configs"
    config_storage_replication_factor: Annotated[int, Setting("The topic's replication factor.")] = 3
    offset_storage_topic: Annotated[str, Setting("The topic for offsets of sources.")] = "connect-offsets"
    offset_storage_replication_factor: Annotated[int, Setting("The topic's replication factor.")] = 3
    offset_storage_partitions: Annotated[int, Setting("The topic's partition count.")] = 25
    status_storage_topic: Annotated[str, Setting("The topic for statuses.")] = "connect-status"
    status_storage_replication_factor: Annotated[int, Setting("The topic's replication factor.")] = 3
    status_storage_partitions: Annotated[int, Setting("The topic's partition count.")] = 5
    offset_storage_file_filename: Annotated[str | None, Setting("The offsets file in standalone mode.")] = None
    listeners: Annotated[tuple[str, ...], Setting("The REST API's listeners.")] = ("http://:8083",)
    rest_advertised_host_name: Annotated[str | None, Setting("The host advertised to other workers.")] = None
    rest_advertised_listener: Annotated[
        str | None, Setting("The protocol of the listener for other workers.", choices=("http", "https"), any_case=True)
    ] = None
    rest_advertised_port: Annotated[int | None, Setting("The port advertised to other workers.")] = None
    offset_flush_interval_ms: Annotated[int, Setting("How often offsets are committed.", minimum=1)] = 60_000
    task_shutdown_graceful_timeout_ms: Annotated[int, Setting("How long a task may take to stop.")] = 5_000
    topic_creation_enable: Annotated[bool, Setting("Whether sources may create their topics.")] = True
    topic_tracking_enable: Annotated[bool, Setting("Whether active topics are tracked.")] = True
    topic_tracking_allow_reset: Annotated[bool, Setting("Whether active topics may be reset.")] = True
    exactly_once_source_support: Annotated[
        str,
        Setting(
            "Whether sources write records and offsets in transactions.",
            choices=("DISABLED", "PREPARING", "ENABLED"),
            any_case=True,
        ),
    ] = "disabled"
    session_timeout_ms: Annotated[int, Setting("The time without heartbeats until a worker is removed.")] = 10_000
    heartbeat_interval_ms: Annotated[int, Setting("The time between heartbeats.")] = 3_000
    rebalance_timeout_ms: Annotated[int, Setting("How long workers may take to join again.")] = 60_000
    connector_client_config_override_policy: Annotated[
        str, Setting("Which client settings a connector may change: All, Allowlist, Principal or None.")
    ] = "All"
    connector_client_config_override_allowlist: Annotated[
        tuple[str, ...], Setting("The settings that Allowlist permits.")
    ] = ()
    plugin_path: Annotated[tuple[str, ...], Setting("Folders with the modules that connectors may name.")] = ()
    allowed_paths: Annotated[
        tuple[str, ...],
        Setting("Folders in which connectors created over REST may read and write.", name=ALLOWED_PATHS),
    ] = ()
    project_path: Annotated[
        str, Setting("For `ottla dev`: a folder with both plugins and connectors' files.", name="ottla.project.path")
    ] = ""
    allowed_hosts: Annotated[
        tuple[str, ...], Setting("More DNS names under which clients reach the REST API.", name="ottla.allowed.hosts")
    ] = ()
    insecure: Annotated[
        bool, Setting("Whether ports that other hosts can reach may have no login.", name="ottla.insecure")
    ] = False
    rest_extension_classes: Annotated[str, Setting("Only Kafka's BasicAuthSecurityRestExtension is supported.")] = ""
    task_restarts_max: Annotated[
        int,
        Setting("Maximum consecutive automatic restarts of a failed task; 0: none.", name="ottla.task.restarts.max"),
    ] = 10
    task_restart_delay_ms: Annotated[
        int, Setting("The initial restart delay; it doubles.", name="ottla.task.restart.delay.ms", minimum=1)
    ] = 1_000
    connector_tasks_max: Annotated[
        int, Setting("The highest tasks.max of a connector. Each task is a process.", name=TASKS_MAX, minimum=1)
    ] = 100
    replay_timeout_ms: Annotated[
        int, Setting("How long a replay of dead letters over REST may take.", name=REPLAY_TIMEOUT, minimum=1)
    ] = 300_000

    def __post_init__(self) -> None:
        # Most extensions add authentication: ignoring one would leave the API open.
        if self.rest_extension_classes not in ("", BASIC_EXTENSION):
            text = f"rest.extension.classes supports only {BASIC_EXTENSION}: remove the others, which need a JVM"
            raise ConfigError("rest.extension.classes", text)
        if self.is_exactly_once and self.group_id is None:
            text = "exactly.once.source.support needs offsets in a topic: use `ottla connect worker` with a group.id"
            raise ConfigError("exactly.once.source.support", text)

    def allows_override(self, name: str) -> bool:
        """Return whether a connector may override this client setting (KIP-458). An unknown policy allows nothing."""
        policy = self.connector_client_config_override_policy.rpartition(".")[2]
        allowed = {
            "All": (name,),
            "Allowlist": self.connector_client_config_override_allowlist,
            "Principal": ("security.protocol", "sasl.jaas.config", "sasl.mechanism"),
        }
        return name in allowed.get(policy.removesuffix("ConnectorClientConfigOverridePolicy"), ())

    def connector_offsets_topic(self, connector: Mapping[str, str]) -> str | None:
        """Return a source's offsets topic, or None if it uses the worker's.

        Raises:
            ConfigError: It is the worker's config or status topic.
        """
        topic = connector.get(OFFSETS_TOPIC, "").strip()
        if topic in (self.config_storage_topic, self.status_storage_topic):
            text = f"{OFFSETS_TOPIC} is {topic}, which holds the worker's configurations or statuses: use another topic"
            raise ConfigError(OFFSETS_TOPIC, text)
        return None if topic in ("", self.offset_storage_topic) else topic

    def check_topics(self, connector: Mapping[str, str], *, is_sink: bool) -> None:
        """Raise `ConfigError` if a connector names the config topic, or would write to the status topic.

        The config topic has all connectors' passwords, and a record there changes a connector without any check.
        """
        if self.group_id is None:
            return
        for name in ("topics" if is_sink else "topic", "errors.deadletterqueue.topic.name"):
            own = {self.config_storage_topic} | (set() if name == "topics" else {self.status_storage_topic})
            if found := own & _entries(connector.get(name, "")):
                text = f"{name} has {min(found)}, which holds the configurations or statuses of all connectors"
                raise ConfigError(name, f"{text}: use another topic")

    def check_task_count(self, count: int) -> None:
        """Raise `ConfigError` if a connector may not have this many tasks."""
        if count > self.connector_tasks_max:
            text = f"{count} tasks exceed the worker's {TASKS_MAX} of {self.connector_tasks_max}"
            raise ConfigError("tasks.max", f"{text}: lower tasks.max, or raise that limit")

    @property
    def is_exactly_once(self) -> bool:
        return self.exactly_once_source_support.lower() == "enabled"


class Worker:
    """A worker's settings, both parsed and as strings."""

    def __init__(self, texts: Mapping[str, str], written: Mapping[str, str] | None = None) -> None:
        """Parse the settings, or raise `InvalidConfig`. `written` has them with unresolved provider references."""
        self.written = written or {}
        own = dict(texts)
        own |= {f"{part}.{IS_FALLBACK}": "true" for part in ("key", "value") if f"{part}.converter" not in own}
        own.setdefault("key.converter", KEY_CONVERTER)
        if "value.converter" not in own:
            own |= {"value.converter": VALUE_CONVERTER, "value.converter.schemas.enable": "false"}
        self.texts: Mapping[str, str] = own
        self.config = read_config(WorkerConfig, own)

    def access(self, files: Sequence[Path] = (), password_files: Sequence[str] = ()) -> Access:
        """Return the permissions of connectors that are created over REST.

        Args:
            files: The configuration files on the command line.
            password_files: The password files of the REST API.

        Raises:
            InvalidConfig: `ottla.allowed.paths` and `plugin.path` overlap.
        """
        allowed = [os.path.realpath(path) for path in self.config.allowed_paths if path]
        plugins = [os.path.realpath(path) for path in self.config.plugin_path if path]
        for folder in allowed:
            for other in plugins:
                if is_below(folder, [other]) or is_below(other, [folder]):
                    text = f"{ALLOWED_PATHS} has {folder} and plugin.path has {other}, so a sink could write code"
                    raise InvalidConfig([ConfigError(ALLOWED_PATHS, f"{text}: use folders that do not overlap")])
        secret_files, secrets = own_secrets(self.texts, self.written, password_files)
        own = [*files, self.config.offset_storage_file_filename, *secret_files]
        folders = [*(file.parent for file in files), Path.cwd()] if files else []
        project = self.config.project_path and os.path.realpath(self.config.project_path)
        return Access(
            allowed_paths=allowed,
            plugin_path=[*plugins, *filter(None, [project])],
            project=project,
            operator_folders=list(dict.fromkeys(map(os.path.realpath, folders))),
            worker_files=sorted({form(file) for file in own if file for form in (os.path.abspath, os.path.realpath)}),
            password_files=password_files,
            worker_secrets=secrets,
            is_insecure=self.config.insecure,
            providers=sorted(_entries(self.texts.get(PROVIDERS, "")) - {""}),
        )

    def own_settings(self, table: Table = CONSUMER, prefix: str = "consumer.") -> dict[str, str]:
        """Return the settings of the worker's own clients, which use its internal topics and its group."""
        tuning = {name: text for name, text in below(prefix, self.texts).items() if not _is_security(name)}
        found = tuning | self._own_login() | {"bootstrap.servers": self.config.bootstrap_servers}
        return {name: text for name, text in found.items() if name in table or name == "bootstrap.servers"}

    def producer_settings(self, connector: Mapping[str, str], *, is_operator: bool = False) -> dict[str, str]:
        """Return the settings of a connector's producer. See `consumer_settings`."""
        return self._connector_settings(PRODUCER, "producer.", connector, is_operator)

    def consumer_settings(self, connector: Mapping[str, str], *, is_operator: bool = False) -> dict[str, str]:
        """Return the settings of a connector's consumer: the worker's `consumer.*`, then `consumer.override.*`.

        As in Kafka, a connector does not get the worker's own login, unless it is one of the operator's. Its
        `principal.service.*` replaces the login in `consumer.*`. Credentials are left out if the connector overrides
        where they would go. Unlike in Kafka, the default is `read_committed`, because a target cannot take back the
        records of an aborted transaction.
        """
        found = self._connector_settings(CONSUMER, "consumer.", connector, is_operator)
        return {"isolation.level": "read_committed"} | found

    def _connector_settings(
        self, table: Table, prefix: str, connector: Mapping[str, str], is_operator: bool
    ) -> dict[str, str]:
        def known(texts: Mapping[str, str]) -> dict[str, str]:
            return {name: text for name, text in texts.items() if name in table or name == "bootstrap.servers"}

        found = known(self._own_login() if is_operator else {}) | {"bootstrap.servers": self.config.bootstrap_servers}
        found |= known(below(prefix, self.texts))
        overrides = known(below(prefix + "override.", connector))
        if connector.get(USER) and connector.get(PASSWORD) and not any(map(_SASL_CREDENTIAL.match, overrides)):
            found = self._with_principal(found, connector)
        changed = [name for name, text in overrides.items() if text != found.get(name)]
        is_other_cluster = any(
            _is_address(table, name) and not _entries(overrides[name]) <= _entries(found["bootstrap.servers"])
            for name in changed
        )
        if is_other_cluster:
            found = {name: text for name, text in found.items() if not _is_security(name)}
        elif any(map(_PROTECTION.match, changed)):
            found = {name: text for name, text in found.items() if not _SASL_CREDENTIAL.match(name)}
        # Without any security setting, a client would log in with the worker's OTTLA_CLIENT_CONFIG.
        no_login = {"security.protocol": "PLAINTEXT"} if is_other_cluster or not is_operator else {}
        return no_login | found | overrides

    def _with_principal(self, settings: dict[str, str], connector: Mapping[str, str]) -> dict[str, str]:
        """Add a connector's login, and the worker's protocol and trust store, if the brokers have logins."""
        own = {name: text for name, text in self._own_login().items() if name.startswith(("security.", *TRUST))}
        found = settings if "security.protocol" in settings else own | settings
        if not found.get("security.protocol", "").strip().upper().startswith("SASL"):
            return settings
        return {name: text for name, text in found.items() if not name.startswith("sasl.")} | {
            "sasl.mechanism": connector.get(MECHANISM) or "SCRAM-SHA-512",
            "sasl.username": connector[USER],
            "sasl.password": connector[PASSWORD],
        }

    def _own_login(self) -> dict[str, str]:
        """Return the top-level security settings, or else those of the connection file.

        Without TLS to the brokers, `ssl.*` is only for an HTTPS listener.
        """
        has_https = any(listener.lower().startswith("https:") for listener in self.config.listeners)
        is_for_rest = has_https and not self.texts.get("security.protocol", "").strip().upper().endswith("SSL")
        prefixes = tuple(prefix for prefix in SECURITY if prefix != "ssl." or not is_for_rest)
        own = {name: text for name, text in self.texts.items() if name.startswith(prefixes)}
        return own or {name: text for name, text in below(FROM_FILE, self.texts).items() if _is_security(name)}

    def login_settings(self, connector: Mapping[str, str], *, is_operator: bool = False) -> dict[str, str]:
        """Return the address and the login of a connector's producer or, if that has no login, of its consumer."""
        found = self.producer_settings(connector, is_operator=is_operator)
        if found.get("security.protocol", "").upper() == "PLAINTEXT":
            found = self.consumer_settings(connector, is_operator=is_operator)
        return {name: text for name, text in found.items() if _is_security(name) or name == "bootstrap.servers"}

    def connection(self, connector: Mapping[str, str] | None, *, is_operator: bool = False) -> dict[str, str]:
        """Return what a connector's code gets in place of the connection file. With None, that has only addresses.

        Every connector gets the registry's address and trust store. Only the operator's get the worker's login to it.
        The login of `producer.*` goes there only if the worker itself logs in to the registry as a user of the cluster.
        """
        file = below(FROM_FILE, self.texts)
        found = {"bootstrap.servers": self.config.bootstrap_servers}
        found |= {} if connector is None else self.login_settings(connector, is_operator=is_operator)
        if is_operator:
            found |= {name: text for name, text in file.items() if name.startswith((REGISTRY_PREFIX, CONNECT_PREFIX))}
        if not file.get(REGISTRY_URL) or (is_operator and not (connector or {}).get(USER)):
            return found
        registry = below(REGISTRY_PREFIX, file)
        url = re.sub(r"(?<=://)[^,]*@", "", registry["url"])
        user, password = (connector or {}).get(USER), (connector or {}).get(PASSWORD)
        own = security_settings(self._own_login())
        if not user and registry.get(USER_INFO) == f"{own.get('sasl_username')}:{own.get('sasl_password')}":
            login = security_settings(found)
            user, password = login.get("sasl_username"), login.get("sasl_password")
        if user and password and is_confidential(url):
            registry[USER_INFO] = f"{user}:{password}"
        elif is_operator:
            return found
        else:
            registry.pop(USER_INFO, None)
        kept = {name: text for name, text in registry.items() if name.startswith((*TRUST, USER_INFO))}
        found = {name: text for name, text in found.items() if not name.startswith(REGISTRY_PREFIX)}
        return found | {REGISTRY_PREFIX + name: text for name, text in kept.items()} | {REGISTRY_URL: url}

    def check_logins(self, connector: Mapping[str, str], *, is_sink: bool, is_operator: bool = False) -> None:
        """Raise `ConfigError` if a connector's login is incomplete, or a client that it needs has none."""
        if bool(connector.get(USER)) != bool(connector.get(PASSWORD)):
            raise ConfigError(PASSWORD if connector.get(USER) else USER, f"{USER} and {PASSWORD} are needed together")
        if connector.get(USER) and not self.config.allows_override("sasl.jaas.config"):
            raise ConfigError(USER, f"the worker's connector.client.config.override.policy does not allow {USER}")
        for client, settings in (("producer", self.producer_settings), ("consumer", self.consumer_settings)):
            own, shared = ({k: v for k, v in settings(one).items() if _is_login(k)} for one in (connector, {}))
            if own != shared and not is_operator:
                check_tickets(own, f"{client}.override.")
        if is_sink:
            self.check_login("consumer", self.consumer_settings(connector, is_operator=is_operator))
        if not is_sink or connector.get("errors.deadletterqueue.topic.name"):
            self.check_login("producer", self.producer_settings(connector, is_operator=is_operator))

    def check_login(self, client: str, settings: Mapping[str, str]) -> None:
        """Raise `ConfigError` if a connector's `producer` or `consumer` would use plaintext on the secured brokers.

        The client's own error would recommend settings that do not apply to connectors.
        """
        if settings.get("security.protocol", "").upper() != "PLAINTEXT":
            return
        if not _entries(settings["bootstrap.servers"]) <= _entries(self.config.bootstrap_servers):
            return
        if (protocol := self._own_login().get("security.protocol", "PLAINTEXT").strip().upper()) != "PLAINTEXT":
            own = f"add {USER} and {PASSWORD} to the connector, or " * protocol.startswith("SASL")
            raise ConfigError(
                USER,
                f"the brokers need {protocol}, and a connector never uses the worker's own login: {own}set "
                f"{client}.security.protocol and the {client}.sasl.* or {client}.ssl.* settings on the worker, or "
                f"{client}.override.* on the connector",
            )

    def converter_settings(self) -> dict[str, str]:
        """Return what `make_parts` needs: the converters' settings, and the names of a distributed worker's topics."""
        found, config = (
            {k: v for k, v in self.texts.items() if k.split(".")[0] in ("key", "value", "header")},
            self.config,
        )
        if config.group_id is not None:
            found["config.storage.topic"] = config.config_storage_topic
            found["offset.storage.topic"] = config.offset_storage_topic
            found["status.storage.topic"] = config.status_storage_topic
        return found


def _is_security(name: str) -> bool:
    return name.startswith(SECURITY)


def _is_login(name: str) -> bool:
    return _is_security(name) or name in ("bootstrap.servers", "metadata.broker.list")


def _is_address(table: Table, name: str) -> bool:
    return "bootstrap.servers" in (name, table[name].name if name in table else None)


def _entries(text: str) -> set[str]:
    return {entry.strip() for entry in text.split(",")}
