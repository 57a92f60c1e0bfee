"""The broker: Trio tasks that connect sockets, the native data plane and the sans-I/O state machines."""
