"""Connections between the nodes of a cluster, and the SASL logins that nodes and clients share."""
