"""The Python side of client connections: accepting them, dispatching requests and sending responses."""
