"""Registry errors, with the error codes that clients expect."""

from __future__ import annotations

from typing import Final

CONTENT_TYPE: Final = "application/vnd.schemaregistry.v1+json"


class RegistryError(Exception):
    """A rejected request. The first three digits of `code` are the HTTP status: 40401 is a 404."""

    def __init__(self, code: int, message: str) -> None:
        super().__init__(message)
        self.code = code
        self.message = message

    @property
    def status(self) -> int:
        return self.code if self.code < 1000 else self.code // 100

    @property
    def body(self) -> dict[str, object]:
        return {"error_code": self.code, "message": self.message}


def subject_not_found(subject: str) -> RegistryError:
    return RegistryError(40401, f"Subject '{subject}' not found.")


def version_not_found(version: int) -> RegistryError:
    return RegistryError(40402, f"Version {version} not found.")


def schema_not_found(which: object = None) -> RegistryError:
    return RegistryError(40403, "Schema not found" if which is None else f"Schema {which} not found")


def invalid_schema(message: str) -> RegistryError:
    return RegistryError(42201, message)


def incompatible_schema(messages: list[str]) -> RegistryError:
    return RegistryError(409, "Schema being registered is incompatible with an earlier schema; " + "; ".join(messages))


def not_permitted(message: str) -> RegistryError:
    return RegistryError(42205, message)
