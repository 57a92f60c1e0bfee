"""Converters that store schemas in a registry: Avro, JSON Schema and Protobuf, in Confluent's wire format."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Annotated, Any, ClassVar, TypeVar

from ottla._config.definition import ConfigError
from ottla._http.credentials import Credentials
from ottla._schemas.client import run
from ottla._schemas.core import Operation, Registry, RequestRejected, url_problem
from ottla._schemas.framing import split_id, with_id
from ottla._schemas.subjects import subject_for
from ottla.connect.api import DataError, Secret, Setting
from ottla.connect.convert.json_values import decoder, encoder, read_json, write_json
from ottla.connect.convert.names import with_allowed_names
from ottla.connect.paths import local_path
from ottla.connect.pipeline import ServiceError
from ottla.connect.schema import PerSchema, Schema
from ottla.connect.settings import other_security_keys, texts_of

Write = tuple[str, Callable[[Any], bytes]]
Read = Callable[[bytes], tuple[Schema | None, Any]]
T = TypeVar("T")
_STORE_TYPES = ("PEM", "PKCS12", "JKS")  # the type is detected from the content


def check_urls(urls: tuple[str, ...]) -> str | None:
    is_http = all(url.lower().startswith(("http://", "https://")) for url in urls)
    return None if is_http else "each URL must begin with http:// or https://"


@dataclass(frozen=True, kw_only=True)
class RegistryConfig:
    """The registry settings, named as in Confluent's converters."""

    refused = (other_security_keys("use basic.auth.user.info, bearer.auth.* and the stores in schema.registry.ssl.*"),)
    unsupported: ClassVar[Mapping[str, tuple[str, ...]]] = {
        "schema.registry.ssl.truststore.type": _STORE_TYPES,
        "schema.registry.ssl.keystore.type": _STORE_TYPES,
        "schema.registry.ssl.endpoint.identification.algorithm": ("https",),
    }
    schema_registry_url: Annotated[tuple[str, ...], Setting("The URLs of the schema registry.", check=check_urls)]
    auto_register_schemas: Annotated[bool, Setting("Whether new schemas are registered automatically.")] = True
    basic_auth_user_info: Annotated[Secret | None, Setting("`user:password` of the registry.")] = None
    basic_auth_credentials_source: Annotated[str | None, Setting("URL or USER_INFO; it is detected.")] = None
    bearer_auth_credentials_source: Annotated[str | None, Setting("STATIC_TOKEN or OAUTHBEARER; it is detected.")] = (
        None
    )
    bearer_auth_token: Annotated[Secret | None, Setting("A static bearer token.")] = None
    bearer_auth_issuer_endpoint_url: Annotated[str | None, Setting("The OAuth 2 token endpoint.")] = None
    bearer_auth_client_id: Annotated[str | None, Setting("The OAuth client id.")] = None
    bearer_auth_client_secret: Annotated[Secret | None, Setting("The OAuth client secret.")] = None
    bearer_auth_scope: Annotated[str | None, Setting("The scope to request with a token.")] = None
    bearer_auth_logical_cluster: Annotated[str | None, Setting("The registry's id in Confluent Cloud.")] = None
    bearer_auth_identity_pool_id: Annotated[str | None, Setting("The identity pool in Confluent Cloud.")] = None
    schema_registry_ssl_truststore_location: Annotated[
        str | None, Setting("The trusted CAs (PEM, PKCS#12 or JKS). By default, the system's.", paths=local_path)
    ] = None
    schema_registry_ssl_truststore_password: Annotated[Secret | None, Setting("The trust store's password.")] = None
    schema_registry_ssl_keystore_location: Annotated[
        str | None, Setting("The key and certificate for mutual TLS.", paths=local_path)
    ] = None
    schema_registry_ssl_keystore_password: Annotated[Secret | None, Setting("The key store's password.")] = None
    schema_registry_ssl_key_password: Annotated[Secret | None, Setting("The private key's password.")] = None

    def __post_init__(self) -> None:
        for url in self.schema_registry_url:
            if problem := url_problem(url):  # not in `check_urls`, whose error quotes the value
                raise ConfigError("schema.registry.url", f"schema.registry.url is invalid: {problem}")
        self.credentials()

    def credentials(self) -> Credentials:
        """Load the login and the key stores, or raise `InvalidConfig`."""
        return Credentials({name.removeprefix("schema.registry."): text for name, text in texts_of(self).items()})


class SchemaConverter:
    """The base of registry converters. Subclasses provide the schema text, the serializer and the deserializer."""

    config_type: ClassVar[type[RegistryConfig]] = RegistryConfig
    schema_type: ClassVar[str]

    def __init__(self, config: RegistryConfig, *, is_key: bool = False) -> None:
        self._registry, self._credentials = Registry(config.schema_registry_url), config.credentials()
        self._register = config.auto_register_schemas
        self._subject = partial(subject_for, is_key=is_key)
        self._writers: PerSchema[Write] = PerSchema(self._writer)
        self._readers: dict[int, Read] = {}

    def to_bytes(self, topic: str, schema: Schema | None, value: Any) -> bytes | None:
        if schema is None:
            if value is None:
                return None
            raise DataError(f"{type(self).__name__} needs a value with a schema")
        text, write = self._writers(schema)
        schema_id = self._run(
            self._registry.schema_id(self._subject(topic), text, self.schema_type, register=self._register)
        )
        return with_id(schema_id, write(value))

    def from_bytes(self, topic: str, data: bytes | None) -> tuple[Schema | None, Any]:
        if data is None:
            return None, None
        try:
            schema_id, payload = split_id(data)
        except ValueError as error:
            raise DataError(str(error)) from None
        read = self._readers.get(schema_id)
        if read is None:
            read = self._readers[schema_id] = self._reader(schema_id)
        return read(payload)

    def _run(self, operation: Operation[T]) -> T:
        """Run a registry operation. A rejected or unknown schema raises `DataError`, and the rest `ServiceError`."""
        try:
            return run(operation, self._credentials)
        except ValueError as error:
            raise DataError(str(error)) from None
        except (ConnectionError, PermissionError) as error:
            is_login = isinstance(error, RequestRejected) and error.status in (401, 403)
            raise ServiceError(f"{error}{'; check basic.auth.user.info or bearer.auth.*' * is_login}") from None

    def _writer(self, schema: Schema) -> Write:
        raise NotImplementedError

    def _reader(self, schema_id: int) -> Read:
        raise NotImplementedError


class AvroConverter(SchemaConverter):
    """The converter for Avro."""

    schema_type = "AVRO"

    def _writer(self, schema: Schema) -> Write:
        from ottla.connect.convert.avro import avro_writer

        schema, rename = with_allowed_names(schema)
        avro, write = avro_writer(schema)
        return json.dumps(avro), lambda value: write(rename(value))

    def _reader(self, schema_id: int) -> Read:
        from ottla.connect.convert.avro import avro_reader

        *referenced, own = map(json.loads, self._run(self._registry.with_references(schema_id)).values())
        return avro_reader(own, referenced)


@dataclass(frozen=True, kw_only=True)
class JsonSchemaConfig(RegistryConfig):
    object_additional_properties: Annotated[
        bool, Setting("Objects allow other fields. With false, a new optional field is a compatible change.")
    ] = True


class JsonSchemaConverter(SchemaConverter):
    """The converter for JSON with a JSON Schema in the registry."""

    config_type = JsonSchemaConfig
    schema_type = "JSON"

    def __init__(self, config: JsonSchemaConfig, *, is_key: bool = False) -> None:
        super().__init__(config, is_key=is_key)
        self._is_open = config.object_additional_properties

    def _writer(self, schema: Schema) -> Write:
        from ottla.connect.convert.json_schema import to_json_schema

        encode = encoder(schema)
        return json.dumps(to_json_schema(schema, is_open=self._is_open)), lambda value: write_json(encode(value))

    def _reader(self, schema_id: int) -> Read:
        from ottla.connect.convert.json_schema import from_json_schema

        found = json.loads(self._run(self._registry.schema(schema_id)))
        try:
            schema = from_json_schema(found)
        except DataError:  # Connect schemas have no unions and no references
            schema = None
        decode = decoder(schema)
        return lambda data: (schema, decode(read_json(data)))


class ProtobufConverter(SchemaConverter):
    """The converter for Protobuf."""

    schema_type = "PROTOBUF"

    def _writer(self, schema: Schema) -> Write:
        from ottla.connect.convert.protobuf import protobuf_writer

        schema, rename = with_allowed_names(schema)
        text, write = protobuf_writer(schema)
        return text, lambda value: write(rename(value))

    def _reader(self, schema_id: int) -> Read:
        from ottla.connect.convert.protobuf import protobuf_reader

        return protobuf_reader(self._run(self._registry.with_references(schema_id, serialized=True)))
