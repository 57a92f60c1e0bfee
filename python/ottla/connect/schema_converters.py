"""Converters that store schemas in a registry: Avro, JSON Schema and Protobuf, in Confluent's wire format."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache, partial
from typing import Annotated, Any, ClassVar, Final, TypeVar

from ottla._columns.cells import Budget
from ottla._columns.extension import extended
from ottla._columns.sizes import size_check
from ottla._columns.widening import widened
from ottla._common.extras import MissingExtra
from ottla._common.fast_json import loads
from ottla._config.definition import ConfigError
from ottla._http.credentials import Credentials
from ottla._schemas.formats.codec import FORMAT_NAMES, Codec
from ottla._schemas.registry.client import run
from ottla._schemas.registry.core import Operation, Registry, RequestRejected, url_problem
from ottla._schemas.registry.framing import SchemaId, split_id, with_id
from ottla._schemas.registry.history import Histories
from ottla._schemas.registry.lookup import CACHED_MAX, codec_of
from ottla._schemas.registry.subjects import subject_for
from ottla._schemas.resolution import flattened
from ottla._schemas.types import ANY, Type
from ottla._schemas.values import Mismatch, from_text, same, width_of
from ottla.client.lowlevel import load_client_config
from ottla.connect.api import DataError, Secret, Setting
from ottla.connect.convert.json_values import Style
from ottla.connect.convert.json_writer import writer
from ottla.connect.convert.names import with_allowed_names
from ottla.connect.convert.typed import connect_form, differences
from ottla.connect.paths import local_path
from ottla.connect.pipeline import Poll, ServiceError
from ottla.connect.schema import PerSchema, Schema
from ottla.connect.settings import other_security_keys, texts_of

Write = Callable[[Any], bytes]
Read = Callable[[bytes], tuple[Schema | None, Any]]
T = TypeVar("T")
INFERRED_MAX: Final = 200
"""A schema keeps the undeclared fields of earlier records. Beyond this many, only those of the next record."""
_STORE_TYPES = ("PEM", "PKCS12", "JKS")  # the type is detected from the content


def check_urls(urls: tuple[str, ...]) -> str | None:
    is_http = all(url.lower().startswith(("http://", "https://")) for url in urls)
    return None if is_http else "each URL must begin with http:// or https://"


@dataclass(frozen=True, kw_only=True)
class RegistryConfig:
    """The registry settings, named as in Confluent's converters."""

    rejected_keys = (
        other_security_keys("use basic.auth.user.info, bearer.auth.* and the stores in schema.registry.ssl.*"),
    )
    needs_registry: ClassVar[bool] = True
    unsupported: ClassVar[Mapping[str, tuple[str, ...]]] = {
        "schema.registry.ssl.truststore.type": _STORE_TYPES,
        "schema.registry.ssl.keystore.type": _STORE_TYPES,
        "schema.registry.ssl.endpoint.identification.algorithm": ("https",),
    }
    schema_registry_url: Annotated[
        tuple[str, ...], Setting("The URLs of the schema registry. By default, the worker's.", check=check_urls)
    ] = ()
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
        if not self.registry()[0] and self.needs_registry:
            text = "schema.registry.url is required: set it here, on the worker, or in the worker's connection file"
            raise ConfigError("schema.registry.url", text)

    def registry(self) -> tuple[Sequence[str], Credentials]:
        """Return the URLs and the credentials, or raise `InvalidConfig`. Blocking.

        The connector's connection supplies the default address. It adds its login only for that address.
        """
        urls = self.schema_registry_url
        own = {name.removeprefix("schema.registry."): text for name, text in texts_of(self).items()}
        has_login = any(name.startswith(("basic.auth.", "bearer.auth.")) for name in own) or "@" in ",".join(urls)
        if (service := load_client_config().registry(",".join(urls))) is None:
            return urls, Credentials(own)
        defaults = {name: text for name, text in service.settings.items() if name.startswith("ssl.") or not has_login}
        return urls if has_login and urls else service.url.split(","), Credentials(defaults | own)


class SchemaConverter:
    """The base of registry converters. A subclass provides the schema's text, and the format's codec does the rest."""

    config_type: ClassVar[type[RegistryConfig]] = RegistryConfig
    schema_type: ClassVar[str] = ""
    """The format. Empty: any."""

    def __init__(self, config: RegistryConfig, *, is_key: bool = False) -> None:
        urls, self._credentials = config.registry()
        self._registry, self.has_registry = Registry(urls), bool(urls)
        self._register = config.auto_register_schemas
        self._subject = partial(subject_for, is_key=is_key)
        self._writers = PerSchema(lambda _: dict[str, Write]())
        """By schema and topic."""
        self._last: tuple[Schema | None, str, Write] = None, "", bytes
        self._local = PerSchema(self._local_codec)
        self._readers: dict[tuple[SchemaId, str], Read] = {}
        self.poll = Poll()
        self.codec = lru_cache(CACHED_MAX)(self._codec)
        """Returns the codec for a schema id, or raises `DataError` or `ServiceError`."""
        self.revised = lru_cache(CACHED_MAX)(self._revised)
        """Like `codec`, for the records of a topic. See `Histories.revised`."""
        self._histories = Histories(self._run, lambda: self._registry, self._usable)

    def to_bytes(self, topic: str, schema: Schema | None, value: Any) -> bytes | None:
        if schema is None:
            if value is None:
                return None
            raise DataError(f"{type(self).__name__} needs a value with a schema")
        last_schema, last_topic, write = self._last
        if schema is not last_schema or topic != last_topic:
            if topic not in (writers := self._writers(schema)):
                writers[topic] = self._registered(self._subject(topic), schema)
            self._last = schema, topic, (write := writers[topic])
        try:
            return write(value)
        except ValueError as error:
            raise DataError(str(error)) from None

    def from_bytes(self, topic: str, data: bytes | None) -> tuple[Schema | None, Any]:
        if data is None:
            return None, None
        try:
            schema_id, payload = split_id(data)
            if (read := self._readers.get((schema_id, topic))) is None:
                if len(self._readers) >= CACHED_MAX:
                    self._readers.clear()
                read = self._readers[schema_id, topic] = self._reader(self.revised(schema_id, topic))
            return read(payload)
        except (ValueError, OverflowError) as error:
            raise DataError(str(error)) from None

    def round_trip(self, schema: Schema | None, value: Any) -> tuple[Schema | None, Any]:
        """Return what `from_bytes` would read from the result of `to_bytes`, without a registry."""
        if schema is None:
            return None, self.to_bytes("", None, value)
        write, read = self._local(schema)
        try:
            return read(write(value))
        except (ValueError, OverflowError) as error:
            raise DataError(str(error)) from None

    def _local_codec(self, schema: Schema) -> tuple[Write, Read]:
        codec = _parsed("(new)", self.schema_type, {"": self._text(schema, None)})
        return self._writer(schema, codec, b""), self._reader(codec)

    def _registered(self, subject: str, schema: Schema) -> Write:
        """Register a schema. A rejection is no fault of one record, so `errors.tolerance` must not skip it."""
        text = self._text(schema, subject)
        codec = _parsed("(new)", self.schema_type, {"": text})
        try:
            schema_id = self._run(self._registry.schema_id(subject, text, self.schema_type, register=self._register))
        except DataError as error:
            changes = list(differences(latest.type, codec.type)) if (latest := self._latest(subject)) else []
            listed = f" ({'; '.join(changes[:20])})" if changes else ""
            raise ServiceError(f"the subject {subject} does not accept the schema{listed}: {error}") from None
        return self._writer(schema, codec, with_id(schema_id, b""))

    def _latest(self, subject: str) -> Codec | None:
        with suppress(DataError):
            return self.codec(self._run(self._registry.latest_id(subject)))
        return None

    def _usable(self, schema_id: SchemaId) -> Codec | None:
        with suppress(DataError):
            return self.codec(schema_id)
        return None

    def _revised(self, schema_id: SchemaId, topic: str) -> Codec:
        codec = self.codec(schema_id)
        try:
            return self._histories.revised(codec, schema_id, self._subject(topic))
        except DataError as error:  # too many versions are no fault of one record
            raise ServiceError(str(error)) from None

    def _codec(self, schema_id: SchemaId) -> Codec:
        unknown = {} if self.poll.unknown is None else self.poll.unknown
        if schema_id not in unknown:
            try:
                return self._load(schema_id)
            except DataError as error:
                unknown[schema_id] = str(error)
        raise DataError(unknown[schema_id])

    def _load(self, schema_id: SchemaId) -> Codec:
        kind = self._run(self._registry.schema_type(schema_id))
        if self.schema_type not in ("", kind):
            found = FORMAT_NAMES.get(kind, kind)
            raise DataError(f"the schema with id {schema_id} is {found}: AutoConverter reads all formats")
        texts = self._run(self._registry.with_references(schema_id, serialized=kind == "PROTOBUF"))
        return _parsed(schema_id, kind, texts)

    def _run(self, operation: Operation[T]) -> T:
        """Run a registry operation. A rejected or unknown schema raises `DataError`, and the rest `ServiceError`."""
        try:
            return run(operation, self._credentials)
        except ValueError as error:
            raise DataError(str(error)) from None
        except (ConnectionError, PermissionError) as error:
            is_login = isinstance(error, RequestRejected) and error.status == 401
            hint = "; check principal.service.*, or the converter's basic.auth.user.info or bearer.auth.*"
            raise ServiceError(f"{error}{hint * is_login}") from None

    def _text(self, schema: Schema, subject: str | None) -> str:
        raise NotImplementedError

    def _writer(self, schema: Schema, codec: Codec, prefix: bytes) -> Write:
        write, (_, rename) = codec.writer(prefix), with_allowed_names(schema)
        return write if rename is same else lambda value: write(rename(value))

    def _reader(self, codec: Any) -> Read:
        decode, is_json = codec.read_exactly, codec.format == "JSON"
        if codec.format == "AVRO":
            decode = type(codec)(codec.texts, branches=True).read
        elif is_json and self.schema_type:  # as in Confluent's converter, only the types are checked
            decode = partial(from_text, type_=ANY) if codec.has_connect_types else loads
        forms: dict[str, _Form] = {}  # Protobuf has several messages

        def read(payload: bytes) -> tuple[Schema | None, Any]:
            value, type_ = decode(payload), codec.type_of(payload)
            form = forms.get(type_.name) or forms.setdefault(type_.name, _Form(flattened(type_), is_json))
            form.spend(value, budget := Budget())
            self.poll.expanded_bytes += budget.spent
            try:
                return form.schema, form.convert(value)
            except Mismatch:
                wider = _type_for(value, form.type, codec, payload)
                if wider == form.type:
                    raise
            # Later records keep the new schema, because a file sink begins a new file at each change.
            form = _Form(wider, is_json)
            converted = form.convert(value)
            forms[type_.name] = form
            return form.schema, converted

        return read


def _type_for(value: Any, known: Type, codec: Codec, payload: bytes) -> Type:
    """Return a type with the further fields and the wider types that a value needs."""
    declared = flattened(codec.type_of(payload))
    if width_of(known) > width_of(declared) + INFERRED_MAX:
        known = declared
    # A column holds Avro's number for a day after 9999, but Connect needs a `date`. A class's reader marks such values.
    wider = widened(known, [codec.reader()(payload) if codec.format == "AVRO" else value])
    if wider is not known:
        codec.read(payload)  # only a record that its schema accepts may change a type
    return extended(wider, [value], undeclared=codec.format == "JSON", nanos=False)


class _Form:
    """The Connect schema of a type, and the functions for the values that a codec reads."""

    def __init__(self, type_: Type, is_json: bool) -> None:
        self.schema, convert = connect_form(type_, is_json=is_json)
        self.type, self.convert, self.spend = type_, convert or same, size_check(type_)


def _parsed(schema_id: SchemaId, kind: str, texts: Mapping[str, str]) -> Codec:
    try:
        return codec_of(schema_id, kind, texts)
    except ValueError as error:
        raise DataError(str(error)) from None
    except MissingExtra as error:
        raise ServiceError(str(error)) from None


class AvroConverter(SchemaConverter):
    """The converter for Avro."""

    schema_type = "AVRO"

    def _text(self, schema: Schema, subject: str | None) -> str:
        from ottla.connect.convert.avro import to_avro

        return json.dumps(to_avro(with_allowed_names(schema)[0]))


@dataclass(frozen=True, kw_only=True)
class JsonSchemaConfig(RegistryConfig):
    object_additional_properties: Annotated[
        bool, Setting("Objects allow other fields. With false, a new optional field is a compatible change.")
    ] = True
    replace_null_with_default: Annotated[bool, Setting("Write a null as the field's default, if it has one.")] = True


class JsonSchemaConverter(SchemaConverter):
    """The converter for JSON with a JSON Schema in the registry."""

    config_type = JsonSchemaConfig
    schema_type = "JSON"

    def __init__(self, config: JsonSchemaConfig, *, is_key: bool = False) -> None:
        super().__init__(config, is_key=is_key)
        self._is_open = config.object_additional_properties
        self._style = Style(keeps_null=not config.replace_null_with_default, rejects_nan=True)

    def _text(self, schema: Schema, subject: str | None) -> str:
        from ottla.connect.convert.json_schema import to_json_schema

        return json.dumps(to_json_schema(schema, is_open=self._is_open))

    def _writer(self, schema: Schema, codec: Codec, prefix: bytes) -> Write:
        return writer(schema, self._style, prefix)


class ProtobufConverter(SchemaConverter):
    """The converter for Protobuf."""

    schema_type = "PROTOBUF"

    def _text(self, schema: Schema, subject: str | None) -> str:
        from ottla.connect.convert.protobuf import to_protobuf

        latest: Any = self._latest(subject) if subject else None
        return to_protobuf(with_allowed_names(schema)[0], latest and latest.message_type((0,)))
