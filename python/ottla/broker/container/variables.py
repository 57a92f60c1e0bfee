"""The variables of a container, with a record of those that have had an effect."""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from ottla.broker.config.sources import InvalidSetting, dotted

PREFIX: Final = "KAFKA_"
BITNAMI_PREFIX: Final = "KAFKA_CFG_"
_WITHOUT_PREFIX: Final = (
    *("CLUSTER_ID", "ALLOW_PLAINTEXT_LISTENER", "JMX_PORT", "EXTRA_ARGS", "BITNAMI_DEBUG"),
    *("NODE_ID", "BROKER_ID", "NODE_ROLE", "ZOOKEEPER_CONNECT", "ADVERTISED_HOST_NAME", "ADVERTISED_PORT"),  # Debezium
    *("HOSTNAME_COMMAND", "PORT_COMMAND", "BROKER_ID_COMMAND", "RACK_COMMAND"),  # Wurstmeister
)


def key_of(name: str) -> str:
    """Return the key that a `KAFKA_*` or `KAFKA_CFG_*` variable spells."""
    return dotted(name.removeprefix(BITNAMI_PREFIX).removeprefix(PREFIX))


def with_variables(message: str, environment: Mapping[str, str]) -> str:
    """Prefix an error message with the variables that set the keys in it."""
    words = set(re.findall(r"[\w.-]*\w", message))
    names = sorted(name for name in environment if name.startswith(PREFIX) and key_of(name) in words)
    return f"{', '.join(names)}: {message}" if names else message


class Variables:
    """The variables that are meant for Kafka's images.

    Args:
        environment: All variables.
        root: The root of the file system, for the images' fixed paths.

    Attributes:
        values: Those of the images, by name.
        unused: The names that nothing has taken yet.
        zookeeper: The name of the variable with ZooKeeper's address, or "".
    """

    def __init__(self, environment: Mapping[str, str], root: Path) -> None:
        self.values = {n: v for n, v in sorted(environment.items()) if n.startswith(PREFIX) or n in _WITHOUT_PREFIX}
        self.unused = set(self.values)
        self.root = root
        self.zookeeper = next((n for n, v in self.values.items() if n.endswith("ZOOKEEPER_CONNECT") and v), "")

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
            text = f"{variable} names {path}, which cannot be read ({error.strerror}): mount it for this user"
            raise InvalidSetting(text) from error
        except ValueError:
            raise InvalidSetting(f"{variable} names {path}, which is not text in UTF-8") from None
