"""The nodes of a running topology. The DSL creates a prototype of each, and every task runs a copy.

A record passes from node to node as the four arguments of a plain call: key, value, timestamp and headers. The value
that a table emits is a `Change`.
"""
