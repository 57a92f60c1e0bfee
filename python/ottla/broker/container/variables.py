"""The variables of a container, with a record of those that have had an effect."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Final

from ottla.broker.config.sources import InvalidSetting

PREFIX: Final = "KAFKA_"
BITNAMI_PREFIX: Final = "KAFKA_CFG_"
_WITHOUT_PREFIX: Final = ("CLUSTER_ID", "ALLOW_PLAINTEXT_LISTENER", "JMX_PORT", "EXTRA_ARGS", "BITNAMI_DEBUG")


class Variables:
    """The variables that are meant for Kafka's images.

    Args:
        environment: All variables.
        root: The root of the file system, for the images' fixed paths.

    Attributes:
        values: Those of the images, by name.
        unused: The names that nothing has taken yet.
    """

    def __init__(self, environment: Mapping[str, str], root: Path) -> None:
        self.values = {n: v for n, v in sorted(environment.items()) if n.startswith(PREFIX) or n in _WITHOUT_PREFIX}
        self.unused = set(self.values)
        self.root = root

    def take(self, name: str) -> str:
        """Return a variable, or the contents of the file that `NAME_FILE` names; "" if neither is set."""
        self.unused -= {name, f"{name}_FILE"}
        if path := self.values.get(f"{name}_FILE"):
            return self.read(Path(path), f"{name}_FILE")
        return self.values.get(name, "").strip()

    def read(self, path: Path, variable: str) -> str:
        """Return the text of a file that a variable names, or raise `InvalidSetting`."""
        try:
            return path.read_text().rstrip("\r\n")
        except OSError as error:
            raise InvalidSetting(f"{variable} names {path}, which cannot be read: {error.strerror}") from error
        except ValueError:
            raise InvalidSetting(f"{variable} names {path}, which is not text in UTF-8") from None
