"""State stores for custom processors. Kafka's `Stores`.

Each function returns a `StoreBuilder` for `Topology.add_state_store` or `StreamsBuilder.add_state_store`.

A store has three layers. `typed` and `windowed` apply serdes and write the changelog. `cache` buffers updates until the
next commit. An `engine` holds the bytes, in `memory` or in `runtime.disk`.
"""

from ottla.streams.stores.builders import (
    StoreBuilder,
    key_value_store,
    lru_store,
    session_store,
    timestamped_key_value_store,
    versioned_key_value_store,
    window_store,
)

__all__ = [
    "StoreBuilder",
    "key_value_store",
    "lru_store",
    "session_store",
    "timestamped_key_value_store",
    "versioned_key_value_store",
    "window_store",
]
