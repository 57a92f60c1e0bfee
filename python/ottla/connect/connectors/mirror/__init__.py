"""Replication of topics and group offsets from another cluster: the MirrorMaker 2 connectors."""
