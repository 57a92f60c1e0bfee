"""State: what tables, windows and joins remember.

Three layers. `engine` says what keeps bytes (in `memory` here, on disk elsewhere); `cache` holds back updates until
the next commit; `typed` is what processors see: keys and values, through serdes, with a changelog record for each
write.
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
