"""Broker connections, and the background thread that runs them."""
