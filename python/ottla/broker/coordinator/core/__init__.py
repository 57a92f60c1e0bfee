"""Sans-I/O building blocks of coordinators: shards, timers, and state that tracks uncommitted changes."""
