"""The pages of the Python API. mkdocstrings renders their contents from the docstrings."""

from __future__ import annotations

from collections.abc import Iterable
from enum import EnumType
from importlib import import_module
from typing import Final

from ottla import client, errors, streams
from scripts.docs.markup import Pages, join, table
from scripts.docs.pages import UNSEARCHED

_ENUM: Final = """
    options:
      show_if_no_docstring: true
      separate_signature: false
      show_labels: false
      inherited_members: false"""


def _objects(module: str, names: Iterable[str]) -> list[str]:
    """An enum also shows its members, which have no docstrings."""
    return [
        f"::: {module}.{name}" + _ENUM * isinstance(getattr(import_module(module), name), EnumType) for name in names
    ]


def _module(name: str) -> str:
    return f"::: {name}\n    options:\n      show_root_heading: false"


def _take(names: list[str], module: object, *origins: str, first: tuple[str, ...] = ()) -> list[str]:
    """Remove and return `first`, and the names that are defined in these modules."""
    found = [name for name in names if getattr(getattr(module, name), "__module__", "").startswith(origins)]
    taken = list(dict.fromkeys((*first, *found)))
    names[:] = [name for name in names if name not in taken]
    return taken


def pages() -> Pages:
    rest = list(client.__all__)
    producer = _take(rest, client, "ottla.client._producer", first=("Producer", "ProducerRecord", "Delivery"))
    consumer = _take(rest, client, "ottla.client._consumer", first=("Consumer", "ConsumerRecord", "ShareConsumer"))
    admin = _take(rest, client, "ottla.client._admin", "ottla._auth", first=("Admin", "TopicsClient", "NewTopic"))
    others = list(streams.__all__)
    dsl = _take(others, streams, "ottla.streams.dsl", first=("StreamsBuilder", "KStream", "KTable"))
    dsl += _take(others, streams, "ottla.streams.options", "ottla.streams.windows")
    driver = _take(others, streams, "ottla.streams.test_driver", first=("TopologyTestDriver",))
    application = _take(others, streams, "", first=("Streams", "Topology"))
    own = {name for name, one in vars(errors).items() if getattr(one, "__module__", "") == errors.__name__}
    exceptions = ["KafkaError", *sorted(name for name in own - {"KafkaError", "ErrorCode"} if name[0] != "_")]
    testing = [
        "ottla.embedded",
        *(f"ottla.testing.pytest_plugin.ottla_{name}" for name in ("broker", "topic", "registry")),
        "ottla.testing.broker",
        "ottla.testing.embedded_broker.Clock",
        "ottla.testing.embedded_cluster.EmbeddedCluster",
        *(f"ottla.testing.{name}" for name in ("faults.Faults", "faults.Fault", "inspector", "cluster")),
    ]
    contents = {
        "producer": ("Producer", "ottla.client", _objects("ottla.client", producer)),
        "consumer": ("Consumer", "ottla.client", _objects("ottla.client", consumer)),
        "admin": ("Admin", "ottla.client", _objects("ottla.client", admin)),
        "types": ("Client types", "ottla.client", _objects("ottla.client", rest)),
        "sync": ("Blocking clients", "ottla.client.sync", [_module("ottla.client.sync")]),
        "serializers": ("Serializers", "ottla.client.serializers", [_module("ottla.client.serializers")]),
        "lowlevel": ("Low-level client", "ottla.client.lowlevel", [_module("ottla.client.lowlevel")]),
        "errors": ("Errors", "ottla.errors", _objects("ottla.errors", [*exceptions, "ErrorCode"])),
        "scan": ("Topics as tables", "ottla", ["::: ottla.scan", "::: ottla.sql.scan.Scan"]),
        "testing": ("Embedded brokers", "ottla.testing", [f"::: {name}" for name in testing]),
        "streams-dsl": ("Streams DSL", "ottla.streams", _objects("ottla.streams", dsl)),
        "streams": ("Streams applications", "ottla.streams", _objects("ottla.streams", application)),
        "streams-testing": ("Streams test driver", "ottla.streams", _objects("ottla.streams", driver)),
        "connect": ("Connector API", "ottla.connect.api", [_module("ottla.connect.api")]),
    }
    rows = [(f"[{title}]({name}.md)", f"`{module}`") for name, (title, module, _) in contents.items()]
    about = "Names that are not listed here are private, and may change in any release."
    yield "python/index.md", join("# Python API", about, table(("Page", "Import from"), rows))
    for name, (title, module, blocks) in contents.items():
        # The blocking clients repeat the text of the others.
        yield f"python/{name}.md", UNSEARCHED * (name == "sync") + join(f"# {title}", f"From `{module}`.", *blocks)
