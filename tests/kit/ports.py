"""Ports for servers that cannot pick their own."""

from ottla.testing.cluster import free_ports


def free_port() -> int:
    return free_ports(1)[0]
